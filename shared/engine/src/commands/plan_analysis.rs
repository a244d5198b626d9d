//! Finds steps that are certain to fail, and likely mistakes, in a valid plan.
//!
//! Findings never reject a submission, because an operator may still complete the task.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use standfast_domain::plan::faults::sort;
use standfast_domain::plan::read::timer_faults;
use standfast_domain::plan::{
    ChildrenInput, DeadlineAction, Fault, LiteralInput, OnFailure, Plan, StepPlan, graph,
};
use standfast_domain::state::record::EffectClass;
use standfast_domain::time::Time;
use standfast_expressions::{
    Analyzer, ConditionAnalysis, Expression, ExpressionError, KnownValues, Template, has_templates,
};

use crate::commands::submission::{HandlerCatalog, fault_at};
use crate::runtime::resolve::{
    EACH_FIELDS, EFFECT_FIELDS, FAILURE_FIELDS, SECRET_HANDLERS, STATUS_WORDS, secret_names,
};

/// The findings of a plan analysis, sorted by JSON pointer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanAnalysis {
    /// Errors that occur in every run and prevent the task from completing.
    pub faults: Vec<Fault>,
    /// Likely mistakes that may be intended, unreachable or tolerated.
    pub warnings: Vec<Fault>,
}

/// Analyzes a plan. It may be submitted with a different `input`, so an error that depends on the
/// current input values is only a warning.
pub fn analyze_plan(plan: &Plan, handlers: &dyn HandlerCatalog, now: Time) -> PlanAnalysis {
    let present = analyze(plan, &plan.input, handlers, false, "");
    let PlanAnalysis { mut faults, mut warnings } = analyze(plan, &plan.input, handlers, true, "");
    warnings.extend(present.warnings);
    warnings.extend(plan.typo_warnings());
    // Errors in a child task's plan are warnings, because the parent step may tolerate its failure.
    for (at, child) in plan.with_nested().into_iter().skip(1) {
        let found = analyze(child, &Value::Object(Map::new()), handlers, true, &at);
        warnings.extend(found.faults.into_iter().chain(found.warnings));
    }
    for fault in present.faults {
        if !faults.contains(&fault) && !warnings.contains(&fault) {
            let message = format!("{} (with the present `input`)", fault.message);
            warnings.push(Fault { message, ..fault });
        }
    }
    if let Some(fault) = plan.passed_deadline(now) {
        let is_paused = plan.deadline.is_some_and(|it| it.then == DeadlineAction::Pause);
        if is_paused { &mut warnings } else { &mut faults }.push(fault);
    }
    for found in [&mut faults, &mut warnings] {
        sort(found);
        found.dedup();
    }
    warnings.retain(|warning| !faults.contains(warning));
    PlanAnalysis { faults, warnings }
}

/// Analyzes the plan at the JSON pointer `base`. `input_may_change` is true if the task may run
/// with other input values.
fn analyze(
    plan: &Plan,
    input: &Value,
    handlers: &dyn HandlerCatalog,
    input_may_change: bool,
    base: &str,
) -> PlanAnalysis {
    let analyzer = Analyzer::new(KnownValues {
        input,
        input_may_change,
        statuses: &STATUS_WORDS,
        failure: &FAILURE_FIELDS,
        effect: &EFFECT_FIELDS,
        each: &EACH_FIELDS,
    });
    let mut analysis = StepAnalyzer { handlers, analyzer, found: PlanAnalysis::default() };
    let reached = graph::unconditional(&plan.steps);
    for ((n, step), reached) in plan.steps.iter().enumerate().zip(reached) {
        let is_decisive = reached && step.on_failure != Some(OnFailure::Continue);
        analysis.step(step, &format!("{base}/steps/{n}"), is_decisive);
    }
    for (n, step) in plan.finally.iter().enumerate() {
        // The task's outcome is decided before `finally` steps run.
        analysis.step(step, &format!("{base}/finally/{n}"), false);
    }
    if let Some(text) = &plan.complete_when {
        analysis.complete_when(text, &format!("{base}/complete_when"));
    }
    if let Some(output) = &plan.output {
        analysis.templates(output, &format!("{base}/output"), true);
    }
    analysis.found
}

/// Finds a template that evaluates, but probably not to what its author meant.
fn template_warning(handler: &str, with: &Value, place: &str) -> Option<Fault> {
    if !SECRET_HANDLERS.contains(&handler) {
        let name = secret_names(with).pop_first()?;
        let message = format!(
            "`secrets.{name}` is passed on as text: only `exec` and `http` steps substitute \
             secrets, and only those in their own `with`"
        );
        return Some(fault_at(place, message));
    }
    let url = Template::parse(with.get("url")?.as_str()?).ok()??;
    let message = "a value in the query is not encoded, so `&` or `#` in it would change the \
                   request; move it to `query`, or wrap it in `urlEncode(…)`";
    url.has_unencoded_query_value().then(|| fault_at(format!("{place}/url"), message))
}

struct StepAnalyzer<'a> {
    handlers: &'a dyn HandlerCatalog,
    analyzer: Analyzer<'a>,
    found: PlanAnalysis,
}

impl StepAnalyzer<'_> {
    /// Analyzes a step. `is_decisive` is true if its failure prevents the task from completing.
    fn step(&mut self, step: &StepPlan, place: &str, is_decisive: bool) {
        if let Some(Ok(condition)) = step.condition.as_deref().map(Expression::parse) {
            let ConditionAnalysis { fault, warnings, .. } = self.analyzer.condition(&condition);
            let place = format!("{place}/if");
            self.add(is_decisive, fault.map(|fault| fault_at(&place, fault.message)));
            self.add(false, warnings.into_iter().map(|found| fault_at(&place, found.message)));
        }
        let is_decisive = is_decisive && step.condition.is_none();
        let handler = step.uses.as_str();
        self.input(handler, &step.with, &step.literal, &format!("{place}/with"), is_decisive);
        if let Some(check) = step.effect.as_ref().and_then(|effect| effect.check.as_ref()) {
            let place = format!("{place}/effect/check/with");
            self.input(check.uses.as_str(), &check.with, &LiteralInput::None, &place, is_decisive);
        }
        if let Some(labels) = step.effect_templates() {
            self.templates(&labels, &format!("{place}/effect"), is_decisive);
        }
        if let Some(undo) = &step.undo {
            let place = format!("{place}/undo");
            self.input(
                undo.uses.as_str(),
                &undo.with,
                &LiteralInput::None,
                &format!("{place}/with"),
                false,
            );
            if step.effect.is_none() && self.changes_nothing(handler, &step.with) {
                let message =
                    "`undo` requires an `effect`; declare the step's side effect or remove `undo`";
                self.add(false, [fault_at(place, message)]);
            }
        }
    }

    /// Returns true if a built-in handler has no side effect by default for this input.
    fn changes_nothing(&self, handler: &str, with: &Value) -> bool {
        let is_built_in = self.handlers.check(handler, with).is_some();
        is_built_in && self.handlers.effect_class(handler, with) == Ok(EffectClass::None)
    }

    /// Analyzes the templates in a value. Returns examples of what it may evaluate to.
    fn templates(&mut self, value: &Value, place: &str, is_decisive: bool) -> Vec<Value> {
        if !has_templates(value) {
            return Vec::new();
        }
        let analysis = self.analyzer.input(value, place);
        let located = |(place, found): (String, ExpressionError)| fault_at(place, found.message);
        self.add(is_decisive, analysis.faults.into_iter().map(located));
        self.add(false, analysis.warnings.into_iter().map(located));
        analysis.examples
    }

    /// Analyzes an input, and has its handler validate it with example values for the templates.
    fn input(
        &mut self,
        handler: &str,
        with: &Value,
        literal: &LiteralInput,
        place: &str,
        is_decisive: bool,
    ) {
        let templates = literal.templates(with);
        self.add(false, template_warning(handler, &templates, place));
        let examples = self.templates(&templates, place, is_decisive).into_iter();
        // An error that every example has does not depend on the values of the templates.
        let mut examples = examples.map(|it| self.check(handler, &literal.merge(with, it)));
        let Some(mut wrong) = examples.next() else { return };
        examples.for_each(|other| wrong.retain(|fault| other.contains(fault)));
        let wrong = wrong.into_iter();
        self.add(is_decisive, wrong.map(|(at, message)| fault_at(format!("{place}{at}"), message)));
    }

    fn check(&self, handler: &str, with: &Value) -> BTreeSet<(String, String)> {
        if handler == "timer" {
            let faults = timer_faults(with).into_iter();
            return faults.map(|fault| (fault.pointer, fault.message)).collect();
        }
        if handler == "task" {
            let fault = ChildrenInput::fault(with).into_iter();
            return fault.map(|fault| (fault.pointer, fault.message)).collect();
        }
        self.handlers.check(handler, with).unwrap_or_default().into_iter().collect()
    }

    fn complete_when(&mut self, text: &str, place: &str) {
        let Ok(condition) = Expression::parse(text) else { return };
        let analysis = self.analyzer.condition(&condition);
        let located = |found: ExpressionError| fault_at(place, found.message);
        self.add(true, analysis.fault.map(located));
        self.add(analysis.is_never_true, analysis.warnings.into_iter().map(located));
    }

    fn add(&mut self, is_fault: bool, found: impl IntoIterator<Item = Fault>) {
        let list = if is_fault { &mut self.found.faults } else { &mut self.found.warnings };
        list.extend(found);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_unencoded_query_values_get_a_warning() {
        for (url, warns) in [
            ("https://a.example/?q=${{ input.q }}", true),
            ("${{ input.base }}?a=${{ urlEncode(input.a) }}&b=${{ input.b }}", true),
            ("https://a.example/?q=${{ urlEncode(input.q) }}&n=${{ int(input.n) }}", false),
            ("${{ input.a ? input.b : input.c }}/${{ input.path }}?q=1", false),
        ] {
            let warning = template_warning("http", &json!({ "url": url }), "/with");
            assert_eq!(warning.map(|it| it.pointer).as_deref(), warns.then_some("/with/url"));
        }
    }

    #[test]
    fn a_secret_that_nothing_substitutes_gets_a_warning() {
        let with = json!({ "input": { "key": "${{ secrets.KEY }}" } });
        assert!(template_warning("task", &with, "").is_some());
        assert_eq!(template_warning("exec", &with, ""), None);
    }
}
