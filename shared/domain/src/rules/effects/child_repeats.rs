//! Holds a repeat of the effects of a child task or turn that has not returned.
//!
//! A child task can pay, and then fail or time out. Its caller receives no receipt, so the same
//! request afterwards may be a retry or a new one. The caller therefore lists the effects of that
//! task's successful calls as [retry keys](RetryKey) that need a decision. A turn that
//! ends early may likewise have paid without noting it in the conversation's state.

use super::requests::args_digest;
use super::shared_keys::{exported, held};
use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::event::LineageChange;
use crate::state::record::{
    CallEnd, ChildPosition, Header, Key, MAIN_EFFECT, Phase, RetryKey, StepGroup, StepStatus,
    TaskState, TurnCall,
};
use crate::state::view::View;

/// Returns true if a function gets no result from an ended child task. If its own task is ending
/// instead, the caller of that one lists the effects of all descendants.
pub fn may_repeat_child(parent: &View, call: &StepId, child: &Header) -> Result<bool, DecideError> {
    let is_discarded = CallEnd::of(&*parent.step(call)?).cancellation.is_some();
    let is_running = parent.header()?.phase == Phase::Main;
    Ok(is_discarded || (is_running && child.state != TaskState::Completed))
}

/// Returns true for an ended turn whose cleanup has saved the state, wherever its code had got to.
/// A turn that has saved nothing has its effects in the ledger instead.
pub fn may_repeat_turn(turn: &Header) -> bool {
    let save = turn.turn().and_then(|it| it.call(TurnCall::Save));
    turn.state.is_final()
        && turn.effects + turn.children > 0
        && save.is_some_and(StepId::is_cleanup)
}

/// Returns true for an ended turn whose state may lack the tasks that it has started.
pub fn may_repeat_starts(turn: &Header) -> bool {
    may_repeat_turn(turn) || (turn.state.is_final() && turn.turn().is_some_and(|it| it.is_unsaved))
}

/// Lists the keys of successful calls in or below such a turn, for the next one to inherit.
pub(crate) fn list_in_turn(
    turn: &View,
    round: u32,
    keys: &[RetryKey],
) -> Result<Option<LineageChange>, DecideError> {
    if turn.header()?.round != round || !may_repeat_starts(turn.header()?) {
        return Ok(None);
    }
    list_once(turn, keys)
}

/// Lists keys, except those that the task has listed before.
pub(crate) fn list_once(
    view: &View,
    keys: &[RetryKey],
) -> Result<Option<LineageChange>, DecideError> {
    let new = view.unlisted(keys)?;
    Ok((!new.is_empty()).then_some(LineageChange::KeysListed { keys: new }))
}

/// Returns the child task of a call that its function has cancelled or abandoned.
pub fn discarded_child(parent: &View, call: &StepId) -> Result<Option<ChildPosition>, DecideError> {
    parent.require_steps([call])?;
    let is_discarded = parent
        .step(call)
        .is_ok_and(|it| it.children.is_some() && CallEnd::of(&it).cancellation.is_some());
    if !is_discarded {
        return Ok(None);
    }
    let start = parent.child_outcomes(call, 0)?.start(0);
    Ok(Some(ChildPosition { step: call.clone(), index: 0, start }))
}

/// Returns the keys of an ended task's successful calls.
pub fn keys_of_successful_calls(task: &View) -> Result<Vec<RetryKey>, DecideError> {
    let mut calls = task.definitions()?;
    calls.retain(|it| it.call.is_some() && it.step_group() == StepGroup::Main);
    // Other calls leave their keys to any retry.
    calls.retain(|it| {
        task.step(&it.plan.id).is_ok_and(|state| {
            matches!(state.status, StepStatus::Succeeded { .. })
                && state.effects > 0
                && CallEnd::of(&state).cancellation.is_none()
        })
    });
    task.require(calls.iter().map(|it| Key::Effects(it.plan.id.clone())))?;
    let mut keys = Vec::new();
    for call in calls {
        let (step, effects) = (&call.plan.id, task.effects(&call.plan.id)?);
        let args_sha256 = args_digest(task, call, &*task.step(step)?)?;
        for mut entry in task.work_of(std::slice::from_ref(step))?.effects {
            if entry.receipt.is_some() && !effects[&entry.name].is_undone() {
                entry.args_sha256 = args_sha256.clone().filter(|_| entry.name == MAIN_EFFECT);
                let key = RetryKey::of_entry(&entry, task.task(), task.header()?.changed_at);
                keys.push(RetryKey { has_succeeded: true, ..held(key) });
            }
        }
    }
    exported(task, keys)
}
