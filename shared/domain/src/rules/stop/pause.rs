//! Pauses and resumes a task. Both are idempotent.
//!
//! Running attempts continue, but no new ones start. Relative deadlines, total timeouts and
//! relative waits are suspended.

use crate::error::{CommandRejection, DecideError};
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::stop;
use crate::state::event::Change;
use crate::state::evolve::header_follow_up;
use crate::state::hold::{Answer, Hold, HoldReason};
use crate::state::outcome::truncate;
use crate::state::record::{Key, Phase};
use crate::state::view::{FollowUp, View};

/// The maximum number of timers that one commit reschedules. Each one writes its step's state and
/// removes a record.
const TIMERS_RESUMED_MAX: u32 = 100;

pub(crate) fn pause(
    view: &View,
    reason: Option<&str>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    require_live(view)?;
    let own = |hold: &Hold| hold.reason == HoldReason::Paused && hold.by.is_none();
    if view.gate()?.holds.iter().any(own) {
        return Ok(Decision::unchanged());
    }
    let why = reason.map_or_else(String::new, |reason| format!(": {}", truncate_reason(reason)));
    let message = format!("paused by {}{why}", given.actor);
    Ok(Change::TaskHeld { hold: Hold::new(HoldReason::Paused, message, given.now) }.into())
}

/// Ends all pauses of the task, whatever caused them. A step whose failure caused a pause stays
/// held until it is answered.
pub(crate) fn resume(view: &View, reason: Option<&str>) -> Result<Decision, DecideError> {
    require_live(view)?;
    let mut holds = view.gate()?.holds;
    holds.retain(|hold| hold.reason == HoldReason::Paused);
    if holds.is_empty() {
        return Ok(Decision::unchanged());
    }
    let reason_held = HoldReason::Paused;
    let note = reason.map(truncate_reason);
    let answered =
        Change::HoldAnswered { step: None, reason: reason_held, answer: Answer::Retry, note };
    let released =
        holds.into_iter().map(|hold| Change::TaskReleased { reason: hold.reason, by: hold.by });
    Ok(std::iter::once(answered).chain(released).collect::<Vec<_>>().into())
}

/// Reschedules one batch of the timers that came due during a pause.
pub(crate) fn resume_timers(view: &View) -> Result<Decision, DecideError> {
    let header = view.header()?;
    if header_follow_up(header) != Some(FollowUp::ResumeTimers) {
        return Ok(Decision::unchanged());
    }
    let left = header.suspended_timers.saturating_sub(TIMERS_RESUMED_MAX);
    let numbers = left + 1..=header.suspended_timers;
    view.require(numbers.clone().map(Key::SuspendedTimer))?;
    for number in numbers {
        // A step that has since been claimed no longer has a queue timeout.
        view.require(view.names(&Key::SuspendedTimer(number))?.iter().cloned().map(Key::Claim))?;
    }
    Ok(Change::TimersResumed { left }.into())
}

fn truncate_reason(text: &str) -> String {
    truncate(text, stop::NOTE_BYTES_MAX)
}

/// Rejects a task that is ending or has ended.
pub(crate) fn require_live(view: &View) -> Result<(), DecideError> {
    view.require([Key::Header, Key::Gate])?;
    let header = view.header()?;
    match header.phase {
        Phase::Main => Ok(()),
        Phase::Closing { .. } | Phase::Undoing { .. } | Phase::Finally { .. } => {
            Err(CommandRejection::TaskEnding(header.state).into())
        }
        Phase::Ended { .. } => Err(CommandRejection::TaskEnded(header.state).into()),
    }
}
