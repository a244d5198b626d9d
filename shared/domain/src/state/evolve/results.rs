//! Tracks which of a task's results applies, and who receives it.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::queries::results::{result_queues, step_states};
use crate::state::event::SetResult;
use crate::state::record::{Key, RESULT_QUEUES_MAX, Record, ResultQueue};
use crate::state::view::View;

pub(super) fn set(view: &mut View, set: &SetResult) -> Result<(), DecideError> {
    if let Some(step) = &set.step {
        view.edit_step(step, |state| state.result = set.number)?;
    }
    view.edit_header(|header| (header.results, header.result) = (set.number, set.number))
}

/// Withdraws the result that a step had set, because the step runs again.
pub(super) fn withdraw(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    if view.step(step)?.result == view.header()?.result {
        view.edit_header(|header| header.result = 0)?;
    }
    view.edit_step(step, |state| state.result = 0)
}

/// Chooses the latest remaining result of a completed task. This reads all steps, but only if the
/// last result was withdrawn or inherited.
pub(super) fn choose(view: &mut View) -> Result<(), DecideError> {
    let header = view.header()?;
    if header.results == 0 || header.result > 0 {
        return Ok(());
    }
    let latest = step_states(view)?.iter().map(|(_, state)| state.result).max().unwrap_or(0);
    view.edit_header(|header| header.result = latest)
}

pub(super) fn requested(view: &mut View, queue: &ResultQueue) -> Result<(), DecideError> {
    let mut queues = result_queues(view)?.to_vec();
    queues.retain(|other| other != queue);
    queues.push(queue.clone());
    queues.drain(..queues.len().saturating_sub(RESULT_QUEUES_MAX));
    view.put(Key::ResultQueues, Some(Record::ResultQueues(queues)))?;
    view.edit_header(|header| header.has_result_queues = true)
}
