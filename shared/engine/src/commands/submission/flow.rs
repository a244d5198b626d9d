//! Validates the templates of limits, and evaluates the keys of a task.

use serde_json::Value;
use standfast_domain::plan::flow::evaluated_key;
use standfast_domain::plan::{Fault, Plan, StepPlan};
use standfast_expressions::{
    EvaluationContext, References, find_faults_and_references, has_templates, resolve_data,
};

use super::fault_at;

/// Checks that a step's limits and `once` read only what is known when it is claimed.
pub(super) fn check_limits(step: &StepPlan, base: &str, errors: &mut Vec<Fault>) {
    let limits = step.limits.iter().map(|it| (it.terms.kind().as_str(), it.templates()));
    for (field, template) in limits.chain(step.once().map(|it| ("once", it.key.as_str().into()))) {
        let readable = "`args` (the step's input), `input` and `each`";
        check_template(&template, &format!("{base}/{field}"), "args", readable, errors);
    }
}

/// Checks a template that may read `local`, but no data of a task's steps.
pub(crate) fn check_template(
    template: &Value,
    at: &str,
    local: &str,
    readable: &str,
    errors: &mut Vec<Fault>,
) {
    let (references, found) = find_faults_and_references(template, at);
    errors.extend(found.into_iter().map(|(pointer, error)| fault_at(pointer, error.message)));
    check_references(&references, at, local, readable, errors);
}

pub(crate) fn check_references(
    references: &References,
    at: &str,
    local: &str,
    readable: &str,
    errors: &mut Vec<Fault>,
) {
    let References { steps, artifacts, secrets, locals, .. } = references;
    let reads_task = local != "args" && (references.input || references.each);
    let reads_run = references.failure || references.effect || references.plan_dir;
    if reads_task
        || reads_run
        || steps.len() + artifacts.len() + secrets.len() > 0
        || locals.iter().any(|name| *name != local)
    {
        errors.push(fault_at(at, format!("expressions here can only read {readable}")));
    }
}

/// Evaluates a task's fairness, singleton and debounce keys. `item` is a child task's part of a
/// list.
pub(crate) fn evaluate_keys(plan: &mut Plan, item: Option<&Value>, errors: &mut Vec<Fault>) {
    plan.set_arguments_key(item);
    for (at, key) in plan.flow.keys_mut() {
        let (template, before) = (Value::from(key.as_str()), errors.len());
        check_template(&template, at, "args", "`input`", errors);
        if errors.len() > before || !has_templates(&template) {
            continue;
        }
        let (input, local) = (plan.input.clone(), Some(("args", plan.input.clone())));
        let context = EvaluationContext { input, local, ..EvaluationContext::default() };
        let evaluated = resolve_data(&template, &context, at).map_err(|(_, error)| error.message);
        match evaluated.and_then(|value| evaluated_key(&value)) {
            Ok(evaluated) => *key = evaluated,
            Err(message) => errors.push(fault_at(at, message)),
        }
    }
}
