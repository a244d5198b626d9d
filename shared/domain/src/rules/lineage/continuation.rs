//! Continue-as-new, from the side of the task that ends.
//!
//! ```text
//! call ──▶ requested ──(the function returns)──▶ sealed ──(the successor exists)──▶ ended
//! ```
//!
//! The successor is created from the sealed task, whose state can no longer change. Commands that
//! arrive after the seal belong to the successor, so none falls between the two tasks.

use serde_json::json;

use crate::error::{CommandRejection, DecideError};
use crate::ids::TaskId;
use crate::rules::decision::Decision;
use crate::rules::effects::undo;
use crate::rules::steps::transitions;
use crate::rules::successor_id::successor_id;
use crate::state::event::{Change, LineageChange, TreeChange};
use crate::state::record::{
    ContinuationStage, Definition, Header, Payload, Phase, StepState, StopMode, TaskOutcome,
};
use crate::state::view::View;

/// Completes the call that asks for a successor with the successor's ID.
pub(crate) fn request(
    view: &View,
    definition: &Definition,
    state: &StepState,
) -> Result<Decision, DecideError> {
    let step = definition.plan.id.clone();
    let task = successor_id(view, &step)?;
    let results = json!([{ "task": task, "status": "started" }]);
    let output =
        json!({ "total": 1, "completed": 0, "failed": 0, "cancelled": 0, "results": results });
    let mut decision = transitions::succeeded(definition, state, Payload::Inline(output));
    decision.changes.insert(0, LineageChange::ContinuationRequested { step, task }.into());
    Ok(decision)
}

/// Returns the decision that precedes the end of a task which completes with a successor.
pub(crate) fn before_end(header: &Header, ending: TaskOutcome) -> Option<Decision> {
    match (header.lineage().continuation.as_ref()?.stage, ending) {
        (ContinuationStage::Requested, TaskOutcome::Completed) => {
            Some(Change::from(LineageChange::Sealed).into())
        }
        (ContinuationStage::Sealed, _) => Some(Decision::unchanged()),
        (ContinuationStage::Requested | ContinuationStage::Started, _) => None,
    }
}

/// Rejects a command that belongs to the task's successor.
pub(crate) fn require_latest(view: &View) -> Result<(), DecideError> {
    match view.header()?.continued() {
        Some(successor) => Err(CommandRejection::Continued(successor.task.clone()).into()),
        None => Ok(()),
    }
}

/// Returns the earlier generation that a cancellation with `undo` is waiting for. The latest one
/// undoes its own effects first, and then those of each earlier one.
pub fn awaited_generation(view: &View) -> Result<Option<TaskId>, DecideError> {
    let header = view.header()?;
    let is_own_done = matches!(header.phase, Phase::Undoing { .. })
        && header.undo_open == 0
        && view.next_to_undo()?.is_none()
        && undo::awaited_children(view)?.is_none();
    let next = header.lineage().chain.as_ref().and_then(|chain| chain.awaited());
    Ok(if is_own_done && has_generations_to_undo(view)? { next } else { None })
}

pub(crate) fn has_generations_to_undo(view: &View) -> Result<bool, DecideError> {
    let header = view.header()?;
    Ok(header.lineage().chain.as_ref().is_some_and(|chain| chain.awaited().is_some())
        && header.is_current_generation()
        && view.gate()?.stop.is_some_and(|stop| stop.mode == StopMode::Undo))
}

pub(super) fn undo_generation(view: &View) -> Result<Decision, DecideError> {
    let header = view.header()?;
    let is_current = header.continued().is_none() && header.lineage().superseded.is_none();
    if !header.state.is_final() || is_current || view.gate()?.reopened_for_undo {
        return Ok(Decision::unchanged());
    }
    let reason = "its continuation was cancelled with `undo`".to_owned();
    Ok(Change::TreeChanged(TreeChange::ReopenedForUndo { reason }).into())
}
