//! Lets a new build use a recorded result for other arguments, if the code has declared that it
//! may: the call asks a model, or only its `editable` parameters have changed.

use serde_json::Value;

use super::mismatch;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::event::{Change, JournalChange};
use crate::state::record::{Claim, Definition};
use crate::state::view::View;

/// A recorded call that the code has made with other arguments.
#[derive(Clone, Debug, PartialEq)]
pub struct ChangedCall {
    pub step: StepId,
    /// A model's whole request may change.
    pub is_model_call: bool,
    /// The parameters that may change.
    pub editable: Vec<String>,
    /// The new arguments of all other parameters.
    pub args: Value,
}

/// Notes the calls whose results are kept, or returns the mismatch that prevents it.
pub(super) fn keep_results(
    view: &View,
    function: &Definition,
    claim: &Claim,
    changed: &[ChangedCall],
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require_steps(changed.iter().map(|call| &call.step))?;
    let mut calls = Vec::new();
    for call in changed {
        let id = &call.step;
        let recorded = mismatch::own_call(view, function, id)?;
        if recorded.build == claim.build || !view.may_keep_result(id)? {
            return mismatch::missing(view, function, claim, id, None, given);
        }
        if let Some(old) = differing_arguments(view, call)? {
            return mismatch::not_editable(view, function, claim, id, &old, &call.args, given);
        }
        calls.extend((!view.step(id)?.has_changed).then(|| id.clone()));
    }
    let (step, build) = (function.plan.id.clone(), claim.build.clone());
    let kept = (!calls.is_empty()).then_some(JournalChange::ResultsKept { step, build, calls });
    Ok(Vec::from_iter(kept.map(Change::JournalChanged)).into())
}

/// Returns the recorded arguments that are not editable, unless the change is limited to the rest.
fn differing_arguments(view: &View, call: &ChangedCall) -> Result<Option<Value>, DecideError> {
    let recorded = view.definition(&call.step)?;
    if call.is_model_call || recorded.needs_rewrite() {
        return Ok(None);
    }
    let mut old = view.defined_input(recorded)?.into_owned();
    if let Some(fields) = old.as_object_mut() {
        fields.retain(|name, _| !call.editable.contains(name));
    }
    Ok((call.editable.is_empty() || old != call.args).then_some(old))
}
