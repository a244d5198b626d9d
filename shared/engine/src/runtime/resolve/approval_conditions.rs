//! Evaluates the `if` of a step's approval.

use serde_json::Value;
use standfast_domain::error::DecideError;
use standfast_domain::ids::StepId;
use standfast_domain::state::view::View;
use standfast_expressions::{EvaluationContext, Expression};

use super::call_description::arguments;

/// Returns true if a step's approval has conditions, and each is false for its input. A condition
/// that cannot be evaluated asks the approvers. `resolved` is the input, if it had templates.
pub(super) fn are_false(
    view: &View,
    step: &StepId,
    resolved: Option<&Value>,
) -> Result<bool, DecideError> {
    let definition = view.definition(step)?;
    let approval = definition.plan.approval.as_ref();
    let Some(approval) = approval.filter(|it| !it.conditions.is_empty()) else { return Ok(false) };
    let args = match resolved {
        Some(input) => arguments(&definition.plan, input),
        None => arguments(&definition.plan, &*view.defined_input(definition)?),
    };
    let context = EvaluationContext { local: Some(("args", args)), ..EvaluationContext::default() };
    Ok(approval.conditions.iter().all(|text| {
        Expression::parse(text)
            .is_ok_and(|it| reads_only_args(&it) && matches!(it.evaluate_bool(&context), Ok(false)))
    }))
}

/// An approval covers the step's input, so nothing else may decide whether it is needed.
pub(crate) fn reads_only_args(condition: &Expression) -> bool {
    let mut others = condition.references().clone();
    others.locals.remove("args");
    others.local_fields.clear();
    others == standfast_expressions::References::default()
}
