//! Suspends and resumes step timers when a task is paused.
//!
//! A timer that is due during a pause cannot be rescheduled, because the pause has no known end. It
//! is recorded and rescheduled on resume, so the cost is independent of the pause's length.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::record::{Gate, Key, Record, StepState, StepStatus};
use crate::state::view::View;
use crate::time::Time;

/// Sets the deadline for a worker to start a step.
pub(super) fn start_by(view: &mut View, step: &StepId, at: Time) -> Result<(), DecideError> {
    view.edit_step(step, |state| state.start_by = Some(at))
}

pub(super) fn postponed(
    view: &mut View,
    step: &StepId,
    recheck_at: Time,
) -> Result<(), DecideError> {
    view.edit_step(step, |state| {
        state.recheck_at = Some(recheck_at);
        state.timer_suspended = false;
    })
}

/// Clears the pause adjustments of a step whose timer is replaced or removed.
pub(super) fn reset(state: &mut StepState) {
    state.recheck_at = None;
    state.timer_suspended = false;
}

/// Records a timer that became due during a pause, to reschedule it on resume.
pub(super) fn suspended(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    let number = view.header()?.suspended_timers + 1;
    view.create(Key::SuspendedTimer(number), Record::Names(vec![step.clone()]));
    view.edit_header(|header| header.suspended_timers = number)?;
    view.edit_step(step, |state| state.timer_suspended = true)
}

/// Reschedules the suspended timers after the first `left`. Skips steps whose status has changed.
pub(super) fn resumed(view: &mut View, left: u32, now: Time) -> Result<(), DecideError> {
    let numbers = left + 1..=view.header()?.suspended_timers;
    view.require(numbers.clone().map(Key::SuspendedTimer))?;
    let mut steps = Vec::new();
    for number in numbers {
        steps.extend_from_slice(view.names(&Key::SuspendedTimer(number))?);
        view.put(Key::SuspendedTimer(number), None)?;
    }
    view.require(steps.iter().cloned().map(Key::Definition))?;
    view.require(steps.iter().cloned().map(Key::Step))?;
    let gate = view.gate()?;
    for step in &steps {
        if !view.step(step)?.timer_suspended {
            continue;
        }
        let queue_time = view.definition(step)?.plan.timeout.queue;
        view.edit_step(step, |state| {
            state.timer_suspended = false;
            state.recheck_at = due(state, &gate, now);
            let released_at = gate.released_at.unwrap_or(now);
            let start_by = queue_time.map(|most| released_at.after(most));
            state.start_by = state.start_by.and(start_by);
        })?;
    }
    view.edit_header(|header| header.suspended_timers = left)
}

/// Returns when a step's timer is due, including the pauses since it started.
fn due(state: &StepState, gate: &Gate, now: Time) -> Option<Time> {
    match &state.status {
        StepStatus::Held { hold } => gate.hold_ends_at(hold, now),
        StepStatus::Ready { .. } | StepStatus::Retrying { .. } => state.total_deadline(gate, now),
        StepStatus::Pending
        | StepStatus::Succeeded { .. }
        | StepStatus::Failed { .. }
        | StepStatus::Skipped { .. } => None,
    }
}
