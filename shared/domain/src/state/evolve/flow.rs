//! Applies the changes of flow control.

use crate::error::DecideError;
use crate::flow::{LimitKind, Rank, TaskPermit};
use crate::ids::StepId;
use crate::state::event::Throttling;
use crate::state::view::View;
use crate::time::Time;

/// Sets the rank of a step that becomes ready.
pub(super) fn set_rank(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    let task = &view.header()?.rank;
    let priority = view.definition(step)?.plan.priority.unwrap_or(task.priority);
    let rank = Rank { priority, ..task.clone() };
    if rank.is_default() && view.step(step)?.flow.is_none() {
        return Ok(());
    }
    view.edit_step(step, |state| state.flow.get_or_insert_default().rank = rank)
}

pub(super) fn limits_passed(view: &mut View, permit: &TaskPermit) -> Result<(), DecideError> {
    view.edit_header(|header| {
        header.permits.retain(|other| other.step != permit.step);
        header.permits.push(permit.clone());
    })
}

/// Ends the permit of a function that is one of several steps, because the others may need it.
pub(super) fn step_settled(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    view.edit_header(|header| header.permits.retain(|it| it.is_whole_task || it.step != *step))
}

pub(super) fn throttled(view: &mut View, event: &Throttling) -> Result<(), DecideError> {
    // Two functions whose keys have changed could otherwise wait for each other's slot.
    if event.limit.as_ref().is_some_and(|limit| limit.kind == LimitKind::Concurrency) {
        view.edit_header(|header| header.permits.retain(|it| it.step != event.step))?;
    }
    view.edit_step(&event.step, |state| {
        state.flow.get_or_insert_default().throttled_by.clone_from(&event.limit);
    })
}

/// Returns a step to its queue, or to its function if only that can run it.
pub(super) fn resumed(view: &mut View, at: Time, event: &Throttling) -> Result<(), DecideError> {
    unthrottled(view, event)?;
    super::functions::call_ready(view, &event.step, at)
}

fn unthrottled(view: &mut View, event: &Throttling) -> Result<(), DecideError> {
    view.edit_step(&event.step, |state| {
        let flow = state.flow.get_or_insert_default();
        flow.turn += 1;
        flow.throttled_by = None;
        flow.resumed_by.clone_from(&event.limit);
    })
}

/// Ends the wait of a step that is no longer ready, and with it the permits of that wait.
pub(super) fn leave_queue(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    let state = view.step(step)?;
    if state.flow.as_ref().is_none_or(|it| it.throttled_by.is_none() && it.resumed_by.is_none()) {
        return Ok(());
    }
    unthrottled(view, &Throttling { step: step.clone(), limit: None })
}
