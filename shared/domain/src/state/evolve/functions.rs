//! Maintains the journals of functions, and wakes suspended functions.
//!
//! A call is journaled, and its function woken, by the same event that settles it. No wake-up can
//! be lost between two commits.

use super::{added, builds, enter_status, leave_status, published, timers};
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::Uses;
use crate::state::event::JournalChange;
use crate::state::record::TurnCall;
use crate::state::record::{CallKind, FunctionState, JOURNAL_CHUNK, Key, Record, StepStatus};
use crate::state::view::{FollowUp, View};
use crate::time::Time;

fn edit(
    view: &mut View,
    function: &StepId,
    edit: impl FnOnce(&mut FunctionState),
) -> Result<(), DecideError> {
    view.edit_step(function, |state| edit(state.function.get_or_insert_default()))
}

/// Lists a new or repeated step as open, if it is a call.
pub(super) fn call_added(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    let definition = view.definition(step)?;
    let (Some(function), Some(call)) = (definition.added_by.clone(), &definition.call) else {
        return Ok(());
    };
    let (is_inline, runtime) = (call.kind.is_in_process(), call.runtime);
    let (cleanup, build, pins) = (call.cleanup.clone(), call.build.clone(), call.pins);
    let start = call.start.clone();
    view.edit_step(step, |state| state.failure = None)?;
    edit(view, &function, |function| {
        if function.is_empty() {
            (function.build, function.is_pinned, function.offered_to) = (build, pins, None);
            function.start = start.or(function.start.take());
        }
        function.open.push(step.clone());
        function.inline.extend(is_inline.then(|| step.clone()));
        function.runtime = runtime;
        function.cleanup = cleanup.or(function.cleanup.take());
    })?;
    update_needs_cleanup(view, &function)
}

/// Lists a function in the header while an end of its task would have to run its cleanup.
///
/// Without cleanup steps, that only reports the calls in its `finally` blocks, which is pointless
/// once it has failed. The exception is a turn, whose cleanup saves the conversation's state.
pub(super) fn update_needs_cleanup(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    let (state, function) = (view.step(step)?, view.function(step)?);
    if function.cleanup.is_none() || step.is_cleanup() {
        return Ok(());
    }
    let is_needed = match state.status {
        StepStatus::Succeeded { .. } => false,
        _ => !state.is_settled() || function.has_cleanup_steps() || view.header()?.turn().is_some(),
    };
    view.edit_header(|header| match is_needed {
        true if header.needs_cleanup.contains(step) => {}
        true => header.needs_cleanup.push(step.clone()),
        false => header.needs_cleanup.retain(|other| other != step),
    })
}

/// Starts the journal of a cleanup step as a copy of its function's.
pub(super) fn cleanup_added(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    let Some(target) = step.cleanup_target() else { return Ok(()) };
    let FunctionState { length, tail, runtime, start, cleanup, .. } =
        view.function(&target)?.clone();
    let replayed = length;
    let journal =
        FunctionState { length, tail, runtime, start, cleanup, replayed, ..Default::default() };
    // SDKs assume that attempt 1 has no journal.
    view.edit_step(step, |state| (state.attempt, state.function) = (2, Some(Box::new(journal))))?;
    view.edit_header(|header| header.needs_cleanup.retain(|other| *other != target))
}

/// Wakes the function of a call that no other worker can run.
pub(super) fn call_ready(view: &mut View, step: &StepId, at: Time) -> Result<(), DecideError> {
    let definition = view.definition(step)?;
    match definition.called_by().filter(|_| definition.is_in_process()).cloned() {
        Some(function) => wake(view, &function, at),
        None => Ok(()),
    }
}

/// Notes that an operator supplied an output in place of a called handler.
pub(super) fn call_answered(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    let definition = view.definition(step)?;
    let is_manual =
        matches!(definition.plan.uses, Uses::Handler(_)) && !definition.is_call(CallKind::Value);
    match definition.called_by().filter(|_| is_manual).cloned() {
        Some(function) => edit(view, &function, |function| function.has_manual_output = true),
        None => Ok(()),
    }
}

/// Journals a settled step, if it is a call.
pub(super) fn call_settled(view: &mut View, step: &StepId, at: Time) -> Result<(), DecideError> {
    let Some(function) = view.definition(step)?.called_by().cloned() else { return Ok(()) };
    let position = view.function(&function)?.length;
    view.edit_step(step, |state| state.position = Some(position))?;
    append(view, &function, step)?;
    published::call_settled(view, &function, step)?;
    if view.definition(step)?.awaited_callback().is_some() {
        view.edit_step(step, |state| {
            if let StepStatus::Succeeded { .. } = state.status {
                state.called_back = Some((state.round, at));
            }
        })?;
    }
    match view.definition(step)?.turn_call() {
        Some(TurnCall::Messages { after, through }) if after == through => {}
        Some(call) => view.edit_turn(|turn| turn.calls.push((step.clone(), call)))?,
        None => {}
    }
    let has_fired = view.definition(step)?.plan.uses == Uses::Timer
        && matches!(view.step(step)?.status, StepStatus::Succeeded { .. });
    view.edit_step(&function, |state| {
        // Retries count from the last progress.
        state.charged = 0;
        state.first_ready_at = state.first_ready_at.and(Some(at));
        let function = state.function.get_or_insert_default();
        if has_fired && !function.runtime.is_default() {
            function.fired_timer = Some(position);
        }
        function.open.retain(|open| open != step);
        function.inline.retain(|open| open != step);
    })?;
    let state = view.step(&function)?;
    if state.status == StepStatus::Pending && state.remaining == 0 {
        // A fork is restoring the journal, and SDKs assume that attempt 1 has none.
        view.edit_step(&function, |state| state.attempt = state.attempt.max(2))?;
        view.follow_ups.push_back(FollowUp::Release(function.clone()));
    }
    wake(view, &function, at)
}

fn append(view: &mut View, step: &StepId, call: &StepId) -> Result<(), DecideError> {
    let mut full = None;
    edit(view, step, |function| {
        function.tail.push(call.clone());
        if function.tail.len() == JOURNAL_CHUNK as usize {
            full = Some((function.length / JOURNAL_CHUNK, std::mem::take(&mut function.tail)));
        }
        function.length += 1;
    })?;
    let Some((chunk, calls)) = full else { return Ok(()) };
    view.put(Key::Journal(step.clone(), chunk), Some(Record::Names(calls)))
}

/// Makes a function wait for its calls. Its attempt has ended.
pub(super) fn suspend(view: &mut View, step: &StepId, at: Time) -> Result<(), DecideError> {
    leave_status(view, step, at)?;
    enter_status(view, step, StepStatus::Pending)?;
    view.edit_step(step, |state| {
        timers::reset(state);
        state.attempt += 1;
        (state.remaining, state.start_by, state.failure) = (1, None, None);
        let function = state.function.get_or_insert_default();
        (function.is_suspended, function.fired_timer, function.offered_to) = (true, None, None);
        if !function.runtime.is_default() {
            function.delivered = function.length;
        }
    })
}

fn wake(view: &mut View, step: &StepId, at: Time) -> Result<(), DecideError> {
    if !view.step(step)?.is_suspended()
        || !view.header()?.phase.allows(view.definition(step)?.step_group())
    {
        return Ok(());
    }
    let plan = &view.definition(step)?.plan;
    let (queue, start_by) = (plan.queue.clone(), plan.timeout.queue.map(|span| at.after(span)));
    enter_status(view, step, StepStatus::Ready { since: at, queue })?;
    view.edit_step(step, |state| (state.remaining, state.start_by) = (0, start_by))?;
    edit(view, step, |function| function.is_suspended = false)
}

pub(super) fn journal_changed(
    view: &mut View,
    at: Time,
    change: &JournalChange,
) -> Result<(), DecideError> {
    match change {
        JournalChange::Cut { step, length, kept, open, awaited } => {
            awaited.iter().try_for_each(|it| view.edit_step(it, |it| it.cancellation = None))?;
            let tail = view.journal(step, length - length % JOURNAL_CHUNK..*length)?;
            let tail = tail.into_iter().cloned().collect();
            edit(view, step, |function| {
                (function.length, function.tail, function.open) = (*length, tail, open.clone());
                function.inline.retain(|call| open.contains(call));
                function.kept_until = function.kept_until.min(*length);
                builds::clear_incompatible(function);
                (function.delivered, function.fired_timer) =
                    (function.delivered.min(*length), None);
            })?;
            kept.iter().try_for_each(|call| append(view, step, call))?;
            published::journal_cut(view)
        }
        JournalChange::Mismatch { step, call, incompatibility } => edit(view, step, |function| {
            function.mismatch = Some(call.clone());
            incompatibility.iter().for_each(|found| builds::add_incompatible(function, found));
        }),
        JournalChange::Repeated { step, progress } => {
            edit(view, step, |function| builds::add_repeated(function, progress))
        }
        JournalChange::Adopted { step, build } => edit(view, step, |function| {
            (function.build, function.repeated, function.offered_to) = (build.clone(), None, None);
        }),
        JournalChange::Offered { step, build } => {
            edit(view, step, |function| function.offered_to.clone_from(build))
        }
        JournalChange::ResultsKept { calls, .. } => {
            calls.iter().try_for_each(|call| view.edit_step(call, |state| state.has_changed = true))
        }
        JournalChange::Retried { step } => edit(view, step, |function| {
            function.is_pinned = false;
            builds::clear_incompatible(function);
        }),
        JournalChange::Kept { step } => {
            if let Some(call) = view.function(step)?.mismatch.clone() {
                view.edit_step(&call, |state| state.is_kept = true)?;
            }
            edit(view, step, |function| {
                function.kept_until = function.length;
                builds::clear_incompatible(function);
            })
        }
        JournalChange::Woken { step } => wake(view, step, at),
        JournalChange::Withdrawn { step, call } => {
            leave_status(view, call, at)?;
            added::withdraw(view, at, call)?;
            if let Some(waiter) = view.definition(call)?.waiter().cloned() {
                view.edit_step(&waiter, |state| super::decrement(&mut state.added_open))?;
            }
            edit(view, step, |function| {
                function.open.retain(|open| open != call);
                function.inline.retain(|open| open != call);
            })
        }
        JournalChange::Cancelled { step, call } | JournalChange::Abandoned { step, call } => {
            let number = view.function(step)?.cancellations + 1;
            view.edit_step(call, |state| state.cancellation = Some((state.round, number)))?;
            edit(view, step, |function| function.cancellations = number)
        }
    }
}

/// Records the task's last named checkpoint, and its next action if a function gave it one.
pub(super) fn checkpoint_passed(
    view: &mut View,
    step: &StepId,
    name: &str,
) -> Result<(), DecideError> {
    let next_action = view.definition(step)?.call.as_ref().and_then(|it| it.next_action.clone());
    view.edit_header(|header| {
        header.checkpoint = Some(name.to_owned());
        header.next_action = next_action;
    })
}
