//! Cancels a task, so that no more planned steps start. Running attempts are interrupted unless the
//! mode is `drain`. Confirmed effects are kept unless it is `undo`.
//!
//! Repeating a request with the same or a weaker mode has no effect. A stronger mode is accepted
//! only while attempts are still running.

pub(crate) mod advance;
pub(crate) mod pause;

use crate::error::{CommandRejection, DecideError};
use crate::queries::stop_plan::{self, StopPlanBasis};
use crate::rules::decision::Decision;
use crate::state::event::Change;
use crate::state::outcome::truncate;
use crate::state::record::{Key, Phase, StopMode, TaskOutcome};
use crate::state::view::View;

/// The maximum size of a user-supplied reason or note.
pub const NOTE_BYTES_MAX: usize = 1024;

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
) -> Result<Decision, DecideError> {
    let mut decision = decide(view, reason, mode)?;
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
