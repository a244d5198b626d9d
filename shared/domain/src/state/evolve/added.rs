//! Applies the changes that add, withdraw, revise and repeat steps.

use super::{decrement, effects, enter_status, functions, lineage, reopen, superseded};
use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::record::{
    AddedStepsReset, Key, Record, SkipReason, StepState, StepStatus, StepVersion,
};
use crate::state::view::{FollowUp, View};
use crate::time::Time;

pub(super) fn steps_added(view: &mut View, steps: &[(StepId, u32)]) -> Result<(), DecideError> {
    view.require_steps(steps.iter().map(|(step, _)| step))?;
    let count = u32::try_from(steps.len()).expect("fewer than the limit of steps");
    let after_stop = view.gate()?.stop.is_some();
    let is_cleanup = steps.iter().any(|(step, _)| step.is_cleanup());
    view.edit_header(|header| {
        let (all, open) = match is_cleanup {
            true => (&mut header.cleanups, &mut header.finally_open),
            false => (&mut header.steps, &mut header.open),
        };
        *all += count;
        *open += count;
        header.order_chunks += 1;
    })?;
    for (step, remaining) in steps {
        // A replay finds the latest definition in the store, and must start with the original.
        if let Some(mut original) = view.former_versions(step)?.pop().cloned() {
            original.definition = original.definition.as_added().into_owned();
            define(view, &original)?;
        }
        let state = StepState { after_stop, ..StepState::pending(*remaining) };
        view.put(Key::Step(step.clone()), Some(Record::Step(state)))?;
        functions::cleanup_added(view, step)?;
        count_as_open(view, step)?;
        if *remaining == 0 {
            view.follow_ups.push_back(FollowUp::Release(step.clone()));
        }
    }
    Ok(())
}

fn define(view: &mut View, version: &StepVersion) -> Result<(), DecideError> {
    version.records().into_iter().try_for_each(|(key, record)| view.put(key, Some(record)))
}

fn count_as_open(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    superseded::children_replaced(view, step)?;
    functions::call_added(view, step)?;
    if view.definition(step)?.plan.is_sensitive() {
        lineage::mark_sensitive(view)?;
    }
    let Some(waiter) = view.definition(step)?.waiter().cloned() else { return Ok(()) };
    if let Some(by) = &view.definition(step)?.added_by {
        let guards = view.step(by)?.upstream_guards.clone();
        view.edit_step(step, |state| state.add_upstream_guards(&guards))?;
    }
    let is_guard = view.definition(step)?.guards_waiter;
    view.edit_header(|header| header.has_added_guards |= is_guard)?;
    view.edit_step(&waiter, |state| {
        state.added_open += 1;
        state.added_guards.retain(|guard| guard != step);
        state.added_guards.extend(is_guard.then(|| step.clone()));
    })
}

/// Replaces the definitions of withdrawn steps. Input and approvals given for the old ones lapse.
pub(super) fn revised(view: &mut View, at: Time, round: u32) -> Result<(), DecideError> {
    let Some(Record::Revision(revision)) = view.get(&Key::Revision(round))? else { return Ok(()) };
    for version in revision.after.clone() {
        let plan = &version.definition.plan;
        let is_same_handler = view.definition(&plan.id)?.plan.uses.as_str() == plan.uses.as_str();
        if !is_same_handler && view.step(&plan.id)?.effects > 0 {
            effects::retire(view, &plan.id, at)?;
        }
        define(view, &version)?;
        view.edit_step(&plan.id, |state| {
            state.inputs_given = state.last_modified_input();
            (state.ask, state.amended) = (None, None);
        })?;
    }
    view.edit_header(|header| header.revised = round)
}

/// Reopens steps that an outcome adds again.
pub(super) fn repeated(
    view: &mut View,
    round: u32,
    steps: &[(StepId, u32)],
) -> Result<(), DecideError> {
    view.require_steps(steps.iter().map(|(step, _)| step))?;
    for (step, remaining) in steps {
        let state = view.step(step)?;
        let (was_notified, was_withdrawn) = (state.dependents_notified, state.is_withdrawn());
        reopen(view, step, round, *remaining)?;
        view.edit_step(step, |state| {
            state.need_skipped = false;
            state.dependents_notified = false;
            match was_withdrawn {
                true => state.notified_chunks = 0,
                false => state.attempt += 1,
            }
        })?;
        if was_notified {
            count_as_open(view, step)?;
        }
    }
    view.edit_header(|header| header.round = round)
}

/// Applies a rewind to added steps. The steps to withdraw have just been reopened.
pub(super) fn reset(view: &mut View, at: Time, reset: &AddedStepsReset) -> Result<(), DecideError> {
    view.require_steps(reset.added_open.iter().map(|(step, _)| step))?;
    reset.withdrawn.iter().try_for_each(|step| withdraw(view, at, step))?;
    for (step, open) in &reset.added_open {
        view.edit_step(step, |state| {
            state.added_open = *open;
            (state.dependents_notified, state.notified_chunks) = (false, 0);
            state.notifying_chunk = None;
        })?;
    }
    for (step, need) in &reset.awaits {
        view.edit_step(step, |state| state.awaits.push(need.clone()))?;
        view.edit_step(need, |state| {
            state.awaited_by.retain(|other| other != step);
            state.awaited_by.push(step.clone());
        })?;
    }
    Ok(())
}

/// Frees the ID of an open step.
pub(super) fn withdraw(view: &mut View, at: Time, step: &StepId) -> Result<(), DecideError> {
    enter_status(view, step, StepStatus::Skipped { at, reason: SkipReason::Withdrawn })?;
    view.edit_header(|header| decrement(&mut header.open))?;
    view.edit_step(step, |state| {
        (state.remaining, state.added_open) = (0, 0);
        (state.dependents_notified, state.notified_chunks) = (true, 1);
        state.awaited_by.clear();
    })
}

/// Notifies the added steps that await a step which has just settled.
pub(super) fn notify_awaiting(view: &mut View, need: &StepId) -> Result<(), DecideError> {
    let awaiting = view.step(need)?.awaited_by.clone();
    view.require_steps(&awaiting)?;
    for step in awaiting {
        if view.step(&step)?.awaits.contains(need) {
            view.edit_step(&step, |state| {
                state.awaits.retain(|other| other != need);
                decrement(&mut state.remaining);
            })?;
            view.follow_ups.push_back(FollowUp::Release(step));
        }
    }
    view.edit_step(need, |state| state.awaited_by.clear())
}
