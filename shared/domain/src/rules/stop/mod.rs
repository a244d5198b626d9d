//! Cancels a task, so that no more planned steps start. Running attempts are interrupted unless the
//! mode is `drain`. Confirmed effects are kept unless it is `undo`.
//!
//! Repeating a request with the same or a weaker mode has no effect. A stronger mode is accepted
//! only while attempts are still running, except that `undo` reopens a task that has ended.

pub(crate) mod advance;
pub(crate) mod pause;

use crate::error::{CommandRejection, DecideError};
use crate::ids::Principal;
use crate::queries::stop_plan::{self, StopPlanBasis};
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::event::{Change, TreeChange};
use crate::state::outcome::truncate;
use crate::state::record::{Key, Phase, Record, StopMode, TaskOutcome};
use crate::state::view::View;

/// The maximum size of a user-supplied reason or note.
pub const NOTE_BYTES_MAX: usize = 1024;

/// Handles a request to cancel a task, or to undo one that has ended.
pub(super) fn requested(
    view: &View,
    reason: Option<String>,
    mode: StopMode,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate])?;
    // A parent's cancellation reopens its child tasks itself, in the order of their effects.
    let is_cascade = view.header()?.is_child && given.actor == Principal::system();
    if mode != StopMode::Undo || is_cascade || !stop_plan::can_undo_ended(view)? {
        return decide(view, reason, mode);
    }
    require_unused_result(view)?;
    let reason = reason.unwrap_or_else(|| "undone after it had ended".to_owned());
    let reason = truncate(&reason, NOTE_BYTES_MAX);
    Ok(Change::TreeChanged(TreeChange::ReopenedForUndo { reason }).into())
}

/// Rejects the undo of a completed child task whose parent may still act on its result.
fn require_unused_result(view: &View) -> Result<(), DecideError> {
    let header = view.header()?;
    let is_completed = matches!(header.phase, Phase::Ended { ending: TaskOutcome::Completed, .. });
    let link = view.meta()?.parent.as_ref().filter(|_| header.is_child && is_completed);
    let Some(parent) = link.map(|link| link.parent()) else { return Ok(()) };
    let gate = view.get(&Key::AncestorGate(parent.clone()))?;
    if matches!(gate, Some(Record::Gate(gate)) if gate.closed) {
        return Ok(());
    }
    Err(CommandRejection::UndoRefused(format!(
        "its parent relies on its result; run `standfast cancel {parent} --mode undo` instead"
    ))
    .into())
}

pub(super) fn decide(
    view: &View,
    reason: Option<String>,
    mode: StopMode,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate])?;
    let header = view.header()?;
    let reason = reason.map(|reason| truncate(&reason, NOTE_BYTES_MAX));
    let known = view.gate()?.stop.map(|stop| stop.mode);
    let stronger = known.is_some_and(|known| mode > known);
    match header.phase {
        Phase::Main | Phase::Closing { ending: TaskOutcome::Failed } => {
            Ok(Change::StopRequested { reason, mode, plan_sha256: None }.into())
        }
        Phase::Closing { ending: TaskOutcome::Cancelled } if stronger => {
            Ok(Change::StopStrengthened { reason, mode, plan_sha256: None }.into())
        }
        Phase::Closing { ending: TaskOutcome::Cancelled | TaskOutcome::Completed } => {
            Ok(Decision::unchanged())
        }
        // The outcome is decided and only cleanup is running, so there is nothing to cancel.
        Phase::Finally { ending: ending @ (TaskOutcome::Completed | TaskOutcome::Failed) } => {
            Err(CommandRejection::OutcomeDecided(ending).into())
        }
        Phase::Undoing { .. } | Phase::Finally { ending: TaskOutcome::Cancelled } => match stronger
        {
            true => Err(CommandRejection::OutcomeDecided(TaskOutcome::Cancelled).into()),
            false => Ok(Decision::unchanged()),
        },
        Phase::Ended { ending: TaskOutcome::Cancelled, .. } if !stronger => {
            Ok(Decision::unchanged())
        }
        Phase::Ended { .. } => Err(CommandRejection::TaskEnded(header.state).into()),
    }
}

/// Cancels a task, or strengthens its cancellation, only if the stop plan's basis is unchanged. A
/// task that was already cancelled in an equal or stronger mode is unaffected, whatever the basis.
pub(super) fn as_planned(
    view: &View,
    reason: Option<String>,
    mode: StopMode,
    basis: &StopPlanBasis,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let mut decision = requested(view, reason, mode, given)?;
    if !decision.changes.is_empty() && !stop_plan::is_current(view, basis)? {
        return Err(CommandRejection::StopPlanOutdated.into());
    }
    for change in &mut decision.changes {
        if let Change::StopRequested { plan_sha256, .. }
        | Change::StopStrengthened { plan_sha256, .. } = change
        {
            *plan_sha256 = Some(basis.digest.clone());
        }
    }
    Ok(decision)
}
