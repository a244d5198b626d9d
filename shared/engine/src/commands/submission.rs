//! Validates a plan's grammar, expressions, references and handlers, and returns a [`Submission`]
//! or all errors.

mod added_steps;
mod announced;
mod arguments;
pub(crate) mod flow;
mod size;
mod upstream;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use standfast_domain::arguments::to_input;
use standfast_domain::canonical::digest_hex;
use standfast_domain::ids::{HandlerName, Principal, StepId};
use standfast_domain::plan::{
    ChildrenPlan, EffectPlan, Fault, LiteralInput, Plan, StepPlan, UndoPlan, Uses, read,
};
use standfast_domain::rules::permissions::Identity;
use standfast_domain::rules::{AddedStepInfo, Submission};
use standfast_domain::state::ceiling::Ceiling;
use standfast_domain::state::record::EffectClass;
use standfast_domain::time::Span;
use standfast_expressions::json_schema::schema_fault;
use standfast_expressions::{Expression, References, find_faults_and_references};

pub use self::added_steps::{AddedStepsContext, prepare_added_steps, prepare_call};
pub(crate) use self::announced::AnyInput;
pub use self::announced::{Announced, AnnouncedHandlers};
pub(crate) use self::arguments::InputSchema;
use self::arguments::conform_plan;
pub use self::size::check_size;
use self::upstream::UpstreamIndex;
use crate::commands::trace_context;
use crate::runtime::resolve::reads_only_args;

/// How long a finished task is retained, unless the plan or the operator overrides it.
pub const RETENTION_DEFAULT: Span = Span::from_secs(30 * 24 * 60 * 60);

/// Describes the built-in handlers for plan validation.
pub trait HandlerCatalog: Send + Sync {
    /// Validates a step's `with` against a built-in handler, skipping values that contain
    /// templates. Returns errors with pointers relative to `with`, or `None` if the handler is not
    /// built in.
    fn check(&self, handler: &str, with: &Value) -> Option<Vec<(String, String)>>;

    /// Returns the handler's default side effect class, or an error if the plan must declare one.
    /// Custom handlers declare their own side effects, so their class is `none`.
    fn effect_class(&self, handler: &str, with: &Value) -> Result<EffectClass, String>;

    /// Validates a receipt that an operator supplies for a side effect, because later steps read it
    /// as the step's output. The error says what was expected. Receipts of custom handlers are not
    /// checked.
    fn check_receipt(&self, _handler: &str, _receipt: &Value) -> Result<(), String> {
        Ok(())
    }
}

/// A submitted plan and its request metadata.
#[derive(Clone, Debug)]
pub struct SubmissionInput {
    /// The unvalidated plan.
    pub body: Value,
    /// The plan file's directory, if the submitter may specify one.
    pub plan_dir: Option<String>,
    pub by: Principal,
    /// The idempotency key from a header or message ID. It must match the plan's own key, if any.
    pub key: Option<String>,
    /// The W3C trace context. A malformed one is ignored, as the standard requires.
    pub traceparent: Option<String>,
}

/// Parses and validates a plan, and reports all errors at once.
pub fn prepare_submission(
    submitted: SubmissionInput,
    retention: Span,
    handlers: &dyn HandlerCatalog,
    announced: &dyn Announced,
) -> Result<Submission, Vec<Fault>> {
    let has_handler = |name: &str| announced.has_handler(name);
    let body = to_input(&submitted.body, announced.definitions(), has_handler)?;
    let draft = read::read_with(&body, announced.definitions());
    let mut faults = draft.faults;
    let mut plan = draft.plan;
    if announced.checks_input() {
        faults.extend(conform_plan(&mut plan, &submitted.body, announced.definitions()));
    }
    let sha256 = body_digest(submitted.body, submitted.plan_dir.as_deref());
    let plan_dir = submitted.plan_dir.is_some();
    let check = PlanChecker {
        handlers,
        announced,
        plan_dir,
        has_each: false,
        added_by: None,
        is_call: false,
        wait_for_handlers: plan.wait_for_handlers,
    };
    let expressions = check.plan(&mut plan, "", &mut faults);
    flow::evaluate_keys(&mut plan, None, &mut faults);
    let key = reconcile_keys(submitted.key, plan.idempotency_key.clone(), &mut faults);
    if !faults.is_empty() {
        faults.sort();
        faults.dedup();
        return Err(faults);
    }
    Ok(Submission {
        plan,
        sha256,
        plan_dir: submitted.plan_dir,
        submitted_by: submitted.by,
        parent: None,
        ceiling: Ceiling::default(),
        idempotency_key: key,
        retention,
        templated: expressions.templated,
        named_in_if: expressions.named_in_if,
        traceparent: submitted.traceparent.as_deref().and_then(trace_context::read),
        inherited: None,
        outgoing: BTreeMap::new(),
        result_to: None,
        prewritten: false,
    })
}

/// Ignores `encoding`, so that a start can be repeated under the same key after an SDK upgrade.
fn body_digest(mut body: Value, dir: Option<&str>) -> String {
    if let Value::Object(fields) = &mut body {
        fields.remove("encoding");
    }
    digest_hex(&json!({ "plan": body, "dir": dir }))
}

/// Why a plan was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanRejection {
    /// All errors, sorted by JSON pointer.
    pub faults: Vec<Fault>,
    /// True if the plan is valid, but exceeds the submitter's permissions.
    pub forbidden: bool,
}

/// Parses and validates a plan, and checks it against the submitter's permissions. Reports all
/// errors at once.
pub fn prepare_authorized(
    who: &Identity,
    submitted: SubmissionInput,
    retention: Span,
    handlers: &dyn HandlerCatalog,
    announced: &dyn Announced,
) -> Result<Submission, PlanRejection> {
    let body = submitted.body.clone();
    match prepare_submission(submitted, retention, handlers, announced) {
        Ok(submission) => {
            let faults = who.plan_violations(&submission.plan);
            match faults.is_empty() {
                true => Ok(Submission { ceiling: (*who.ceiling).clone(), ..submission }),
                false => Err(plan_rejection(faults, true)),
            }
        }
        Err(mut faults) => {
            faults.extend(who.plan_violations(&read::read(&body).plan));
            Err(plan_rejection(faults, false))
        }
    }
}

fn plan_rejection(mut faults: Vec<Fault>, forbidden: bool) -> PlanRejection {
    faults.sort();
    faults.dedup();
    PlanRejection { faults, forbidden }
}

fn reconcile_keys(
    outer: Option<String>,
    inner: Option<String>,
    faults: &mut Vec<Fault>,
) -> Option<String> {
    if let (Some(outer), Some(inner)) = (&outer, &inner)
        && outer != inner
    {
        let message = "differs from the idempotency key of the request or message";
        faults.push(fault_at("/idempotency_key", message));
    }
    let key = outer.or(inner);
    if let Some(key) = &key
        && (key.is_empty() || key.len() > read::IDEMPOTENCY_KEY_BYTES_MAX)
    {
        let most = read::IDEMPOTENCY_KEY_BYTES_MAX;
        let message = format!("expected 1 to {most} bytes, found {}", key.len());
        faults.push(fault_at("/idempotency_key", message));
    }
    key
}

pub(crate) fn fault_at(pointer: impl Into<String>, message: impl Into<String>) -> Fault {
    Fault { pointer: pointer.into(), message: message.into() }
}

/// Prepares an input for [`HandlerCatalog`], which skips strings that contain `${{`. Literal
/// strings are final and must be checked, so that sequence is broken up in them.
pub fn checkable_input<'a>(input: &'a Value, literal: &LiteralInput) -> Cow<'a, Value> {
    fn split_template_markers(value: &mut Value) {
        match value {
            Value::String(text) => *text = text.replace("${{", "${ {"),
            Value::Array(items) => items.iter_mut().for_each(split_template_markers),
            Value::Object(fields) => fields.values_mut().for_each(split_template_markers),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    if literal.is_none() || !standfast_expressions::has_templates(input) {
        return Cow::Borrowed(input);
    }
    let mut plain = input.clone();
    split_template_markers(&mut plain);
    Cow::Owned(literal.merge(&plain, literal.templates(input).into_owned()))
}

struct PlanChecker<'a> {
    handlers: &'a dyn HandlerCatalog,
    announced: &'a dyn Announced,
    plan_dir: bool,
    /// True in the plan of child tasks that are created from a list.
    has_each: bool,
    added_by: Option<StepId>,
    is_call: bool,
    wait_for_handlers: bool,
}

/// Which steps have templates, and which steps each condition refers to.
#[derive(Default)]
struct PlanExpressions {
    templated: BTreeSet<StepId>,
    named_in_if: BTreeMap<StepId, BTreeSet<StepId>>,
}

impl PlanChecker<'_> {
    /// Validates a plan and its nested child task plans. `base` is its JSON pointer.
    fn plan(&self, plan: &mut Plan, base: &str, faults: &mut Vec<Fault>) -> PlanExpressions {
        let lists = [format!("{base}/steps"), format!("{base}/finally")];
        let steps = self.steps(&plan.steps, &lists[0], faults);
        let finally = self.finally(plan, &lists[1], faults);
        for (steps, base) in [&mut plan.steps, &mut plan.finally].into_iter().zip(&lists) {
            for (n, step) in steps.iter_mut().enumerate() {
                self.complete(step, &plan.approve, &format!("{base}/{n}"), faults);
            }
        }
        self.complete_when(plan, format!("{base}/complete_when"), faults);
        self.output(plan, &format!("{base}/output"), faults);
        let mut found = PlanExpressions::default();
        let all = plan.steps.iter().zip(steps).chain(plan.finally.iter().zip(finally));
        for (step, addition) in all {
            if addition.templated {
                found.templated.insert(step.id.clone());
            }
            if !addition.named_in_if.is_empty() {
                found.named_in_if.insert(step.id.clone(), addition.named_in_if);
            }
        }
        found
    }

    /// Fills in a step's default effect classes and the approval that `approve` requires, and
    /// validates its effects and child tasks.
    fn complete(
        &self,
        step: &mut StepPlan,
        approve: &BTreeSet<EffectClass>,
        base: &str,
        faults: &mut Vec<Fault>,
    ) {
        if let Some(undo) = &mut step.undo {
            let place = format!("{base}/undo/effect");
            self.effect(&undo.uses, &undo.with, &mut undo.effect, &place, faults);
        }
        if let Uses::Handler(handler) = &step.uses {
            let input = checkable_input(&step.with, &step.literal);
            self.effect(handler, &input, &mut step.effect, &format!("{base}/effect"), faults);
        }
        step.require_approval(approve);
        if step.approval.is_none() {
            step.defaults.clear();
        }
        let has_each = step.with.get("each").is_some();
        let Uses::Task(children) = &mut step.uses else { return };
        children.plan.wait_for_handlers |= self.wait_for_handlers;
        let wait_for_handlers = children.plan.wait_for_handlers;
        let check =
            PlanChecker { has_each, added_by: None, is_call: false, wait_for_handlers, ..*self };
        let ChildrenPlan { plan, templated, named_in_if, .. } = &mut **children;
        let found = check.plan(plan, &format!("{base}/with/plan"), faults);
        (*templated, *named_in_if) = (found.templated, found.named_in_if);
    }

    fn complete_when(&self, plan: &Plan, place: String, faults: &mut Vec<Fault>) {
        let Some(text) = &plan.complete_when else { return };
        let all: BTreeSet<&str> = plan.steps.iter().map(|step| step.id.as_str()).collect();
        // The calls of a function do not exist yet.
        let has_function = plan.steps.iter().any(|step| step.function);
        let known = |step: &str| {
            (has_function || all.contains(step)).then_some(()).ok_or("is not a step of the plan")
        };
        match Expression::parse(text) {
            Ok(expression) => self.references(expression.references(), &place, known, faults),
            Err(fault) => faults.push(fault_at(place, fault.message)),
        }
    }

    fn output(&self, plan: &Plan, place: &str, faults: &mut Vec<Fault>) {
        let Some(output) = &plan.output else { return };
        let all: BTreeSet<&str> = plan.steps.iter().map(|step| step.id.as_str()).collect();
        let known = |step: &str| all.contains(step).then_some(()).ok_or("is not in `steps`");
        let references = self.input(output, place, &known, faults);
        if references.effect {
            faults.push(fault_at(place, "`effect` is only available in an `undo`"));
        }
        if !references.secrets.is_empty() {
            faults.push(fault_at(place, "a result is stored, so it cannot contain secrets"));
        }
    }

    fn finally(&self, plan: &Plan, base: &str, faults: &mut Vec<Fault>) -> Vec<AddedStepInfo> {
        let main: BTreeSet<&str> = plan.steps.iter().map(|step| step.id.as_str()).collect();
        let index = UpstreamIndex::new(&plan.finally);
        let each = plan.finally.iter().enumerate();
        each.map(|(n, step)| {
            let reachable = |name: &str| {
                let known = main.contains(name) || index.reaches(step, name);
                known.then_some(()).ok_or("is neither a step of the plan nor upstream")
            };
            self.step(step, &format!("{base}/{n}"), &reachable, faults)
        })
        .collect()
    }

    fn steps(&self, steps: &[StepPlan], base: &str, faults: &mut Vec<Fault>) -> Vec<AddedStepInfo> {
        let index = UpstreamIndex::new(steps);
        let each = steps.iter().enumerate();
        each.map(|(n, step)| {
            let reachable = |name: &str| {
                let by = self.added_by.as_ref();
                let outside = by.is_some_and(|by| {
                    by.as_str() == name
                        || step.needs.iter().any(|need| {
                            need.as_str() == name && !index.needs.contains_key(need.as_str())
                        })
                });
                let known = outside || index.reaches(step, name);
                known.then_some(()).ok_or("is not upstream: add it to `needs`")
            };
            self.step(step, &format!("{base}/{n}"), &reachable, faults)
        })
        .collect()
    }

    fn step(
        &self,
        step: &StepPlan,
        base: &str,
        reachable: &dyn Fn(&str) -> Result<(), &'static str>,
        faults: &mut Vec<Fault>,
    ) -> AddedStepInfo {
        let mut addition = AddedStepInfo::default();
        if let Some(text) = &step.condition {
            let place = format!("{base}/if");
            match Expression::parse(text) {
                Ok(expression) => {
                    let references = expression.references();
                    self.references(references, &place, reachable, faults);
                    let named = references.steps.iter().filter_map(|n| StepId::new(n).ok());
                    addition.named_in_if = named.collect();
                    addition.templated = true;
                }
                Err(fault) => faults.push(fault_at(place, fault.message)),
            }
        }
        let check = step.effect.as_ref().and_then(|effect| effect.check.as_ref());
        let check = check.map(|check| (&check.with, format!("{base}/effect/check/with")));
        let templates = step.templates();
        if let Some(labels) = step.effect_templates() {
            addition.templated = true;
            self.description(&labels, &format!("{base}/effect"), reachable, faults);
        }
        for (input, place) in [(&*templates, format!("{base}/with"))].into_iter().chain(check) {
            addition.templated |= standfast_expressions::has_templates(input);
            let references = self.input(input, &place, reachable, faults);
            if references.effect {
                faults.push(fault_at(&place, "`effect` is only available in an `undo`"));
            }
        }
        if let Some(request) =
            step.approval_request().filter(|_| addition.templated || !self.is_call)
        {
            let place =
                format!("{base}/{}", if step.approval.is_some() { "approval" } else { "with" });
            addition.templated |= standfast_expressions::has_templates(&request.card);
            self.description(&request.card, &place, reachable, faults);
        }
        if let (Uses::Input(_), Some(schema)) = (&step.uses, step.with.get("schema"))
            && !templates.get("schema").is_some_and(standfast_expressions::has_templates)
        {
            let place = format!("{base}{}", step.literal.locate("/schema"));
            faults.extend(schema_fault(schema).map(|message| fault_at(place, message)));
        }
        for text in step.approval.iter().flat_map(|request| &request.conditions) {
            let problem = match Expression::parse(text) {
                Ok(condition) if reads_only_args(&condition) => continue,
                Ok(_) => {
                    "a condition can only read the step's input, as in `args.cents`".to_owned()
                }
                Err(fault) => fault.message,
            };
            faults.push(fault_at(format!("{base}/approval/if"), problem));
        }
        flow::check_limits(step, base, faults);
        if let Some(undo) = &step.undo {
            self.undo(step, undo, &format!("{base}/undo"), reachable, faults);
        }
        if let Uses::Handler(handler) = &step.uses {
            self.handler(handler.as_str(), &step.with, &step.literal, base, faults);
        }
        addition
    }

    /// Validates the templates of an input and their references, and returns the references.
    fn input(
        &self,
        input: &Value,
        place: &str,
        reachable: &dyn Fn(&str) -> Result<(), &'static str>,
        faults: &mut Vec<Fault>,
    ) -> References {
        let (references, found) = find_faults_and_references(input, place);
        faults.extend(found.into_iter().map(|(pointer, fault)| fault_at(pointer, fault.message)));
        self.references(&references, place, reachable, faults);
        references
    }

    /// Validates what a step shows to people. It may read the step's input as `args`.
    fn description(
        &self,
        shown: &Value,
        place: &str,
        reachable: &dyn Fn(&str) -> Result<(), &'static str>,
        faults: &mut Vec<Fault>,
    ) {
        let (mut references, found) = find_faults_and_references(shown, place);
        faults.extend(found.into_iter().map(|(pointer, fault)| fault_at(pointer, fault.message)));
        references.locals.remove("args");
        self.references(&references, place, reachable, faults);
        if references.effect {
            faults.push(fault_at(place, "`effect` is only available in an `undo`"));
        }
    }

    /// Validates an undo. It runs after its step, so its input may also refer to that step.
    fn undo(
        &self,
        step: &StepPlan,
        undo: &UndoPlan,
        place: &str,
        reachable: &dyn Fn(&str) -> Result<(), &'static str>,
        faults: &mut Vec<Fault>,
    ) {
        let reachable = |name: &str| match name == step.id.as_str() {
            true => Ok(()),
            false => reachable(name),
        };
        let check = undo.effect.as_ref().and_then(|effect| effect.check.as_ref());
        let check = check.map(|check| (&check.with, format!("{place}/effect/check/with")));
        let labels = undo.effect.as_ref().and_then(EffectPlan::templates);
        let effect = labels.iter().map(|labels| (labels, format!("{place}/effect"))).chain(check);
        for (input, place) in [(&undo.with, format!("{place}/with"))].into_iter().chain(effect) {
            self.input(input, &place, &reachable, faults);
        }
        self.handler(undo.uses.as_str(), &undo.with, &LiteralInput::None, place, faults);
    }

    fn effect(
        &self,
        handler: &HandlerName,
        with: &Value,
        effect: &mut Option<EffectPlan>,
        place: &str,
        faults: &mut Vec<Fault>,
    ) {
        if let Some(effect) = effect {
            let built_in = self.handlers.check(handler.as_str(), with).is_some();
            return self.check_plan(effect, built_in, place, faults);
        }
        match self.handlers.effect_class(handler.as_str(), with) {
            Ok(EffectClass::None) => {}
            Ok(class) => {
                *effect = Some(EffectPlan::new(class));
            }
            Err(why) => faults.push(fault_at(place, why)),
        }
    }

    /// Validates an effect's `check`. Only built-in handlers take one, because they cannot check
    /// their own side effects. It must use a built-in handler too, and have no side effect.
    fn check_plan(
        &self,
        effect: &EffectPlan,
        built_in: bool,
        place: &str,
        faults: &mut Vec<Fault>,
    ) {
        let Some(check) = &effect.check else {
            if built_in && effect.class == EffectClass::Checkable {
                faults.push(fault_at(place, "a `checkable` effect needs a `check`"));
            }
            return;
        };
        let place = format!("{place}/check");
        if !built_in {
            faults.push(fault_at(
                place,
                "`check` is only supported for built-in handlers; custom handlers check their \
                 own side effects",
            ));
            return;
        }
        let name = check.uses.as_str();
        match self.handlers.check(name, &check.with) {
            Some(found) => faults.extend(
                found.into_iter().map(|(at_, why)| fault_at(format!("{place}/with{at_}"), why)),
            ),
            None => {
                let message = format!("expected `exec` or `http`, found `{name}`");
                faults.push(fault_at(format!("{place}/uses"), message));
                return;
            }
        }
        if self.handlers.effect_class(name, &check.with) != Ok(EffectClass::None) {
            faults.push(fault_at(place, "a check must not change anything: use GET or HEAD"));
        }
    }

    fn handler(
        &self,
        name: &str,
        with: &Value,
        literal: &LiteralInput,
        base: &str,
        faults: &mut Vec<Fault>,
    ) {
        match self.handlers.check(name, &checkable_input(with, literal)) {
            Some(found) => faults.extend(found.into_iter().map(|(pointer, message)| {
                fault_at(format!("{base}{}", literal.locate(&pointer)), message)
            })),
            None if self.wait_for_handlers || self.announced.has_handler(name) => {}
            None => {
                let message = format!(
                    "unknown handler `{name}`: it is not built in (`exec`, `http`, `timer`) and \
                     no worker has registered it; start a worker with this handler, or set \
                     `wait_for_handlers: true` in the plan"
                );
                faults.push(fault_at(format!("{base}/uses"), message));
            }
        }
    }

    fn references(
        &self,
        references: &References,
        place: &str,
        reachable: impl Fn(&str) -> Result<(), &'static str>,
        faults: &mut Vec<Fault>,
    ) {
        let files = references.artifacts.iter().filter_map(|name| name.split_once('/'));
        let steps = references.steps.iter().map(String::as_str).chain(files.map(|(step, _)| step));
        for step in steps.collect::<BTreeSet<&str>>() {
            if let Err(why) = reachable(step) {
                faults.push(fault_at(place, format!("step `{step}` {why}")));
            }
        }
        for name in &references.locals {
            faults.push(fault_at(place, format!("`{name}` is not available here")));
        }
        if references.each && !self.has_each {
            let message = "`each` is only available in child tasks that are created from a list";
            faults.push(fault_at(place, message));
        }
        if references.plan_dir && !self.plan_dir {
            let message = "`plan.dir` is only available when `standfast run` or `standfast \
                submit` sends a plan file to an API on a loopback address";
            faults.push(fault_at(place, message));
        }
    }
}
