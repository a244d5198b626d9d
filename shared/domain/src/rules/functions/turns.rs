//! The calls with which a turn reads and changes its conversation, and how a turn stops.

use serde_json::{Value, json};

use super::sdk::invalid;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::{BusyPolicy, EffectClass};
use crate::rules::decision::{Decision, step_keys};
use crate::rules::stop;
use crate::state::event::{Change, LineageChange};
use crate::state::record::{Call, Definition, Key, Phase, StepStatus, StopMode, TurnCall};
use crate::state::view::View;

/// Returns the output of a new recorded value. `has_read` is true once another call of the same
/// request has read messages.
pub(super) fn output(
    view: &View,
    function: &Definition,
    call: &mut Call,
    sent: &Value,
    has_read: &mut bool,
) -> Result<Value, DecideError> {
    let Some(kind) = &mut call.turn else { return Ok(sent.clone()) };
    let (Some(turn), flow) = (view.header()?.turn(), &view.meta()?.flow) else {
        return Err(invalid(
            "a conversation cannot be started like a task; send it a message".to_owned(),
        ));
    };
    Ok(match kind {
        TurnCall::State => {
            let steers = flow.conversation.as_ref().is_some_and(|it| it.busy == BusyPolicy::Steer);
            json!({ "key": flow.key, "turn": turn.number, "steers": steers })
        }
        TurnCall::Messages { after, through } => {
            // A rewind of one read then withdraws all later ones, so no message is skipped.
            let has_seen_last = match turn.last_read() {
                Some((last, _)) => view.step(last)?.position.is_some_and(|it| it < call.seen),
                None => true,
            };
            if *after == turn.cursor()
                && has_seen_last
                && !function.finally
                && !std::mem::replace(has_read, true)
            {
                return Ok(sent.clone());
            }
            *through = *after;
            json!([])
        }
        TurnCall::Save => sent.clone(),
    })
}

/// Returns true for a turn that has neither saved its state nor given up on that.
pub(crate) fn has_yet_to_save(view: &View) -> Result<bool, DecideError> {
    Ok(view.header()?.turn().is_some_and(|it| !it.is_unsaved && it.call(TurnCall::Save).is_none()))
}

/// Returns the function of a turn that an operator has completed, unless it has a cleanup step. Its
/// code has not returned, so only that step can save the state.
pub(super) fn completed_manually(view: &View) -> Result<Option<&StepId>, DecideError> {
    if !has_yet_to_save(view)? {
        return Ok(None);
    }
    let function = &view.names(&Key::Order(0))?[0];
    let state = view.step(function)?;
    let cleanup = Key::Definition(function.cleanup_step(state.round));
    let needs_cleanup = matches!(state.status, StepStatus::Succeeded { .. })
        && view.function(function)?.cleanup.is_some()
        && view.get(&cleanup)?.is_none();
    Ok(needs_cleanup.then_some(function))
}

/// Returns the stop that has waited for the code to receive its message.
pub(super) fn deferred_stop(view: &View) -> Result<Vec<Change>, DecideError> {
    match view.header()?.turn().and_then(|turn| turn.pending_stop.clone()) {
        Some(reason) => {
            Ok(stop::decide(view, Some(reason).filter(|it| !it.is_empty()), StopMode::Halt)?
                .changes)
        }
        None => Ok(Vec::new()),
    }
}

/// Cancels a turn, but neither before its code has received the message, which it may add to the
/// state, nor in the middle of a side effect, whose outcome would be uncertain. Idempotent.
pub(crate) fn stop(view: &View, reason: &str, may_defer: bool) -> Result<Decision, DecideError> {
    let header = view.header()?;
    let Some(turn) = header.turn().filter(|_| header.phase == Phase::Main) else {
        return Ok(Decision::unchanged());
    };
    let is_held = header.task_holds + header.blocked + header.waiting > 0;
    if may_defer && !is_held && turn.call(TurnCall::State).is_none() {
        let deferred = LineageChange::TurnStopDeferred { reason: reason.to_owned() };
        return Ok(Vec::from_iter(turn.pending_stop.is_none().then(|| deferred.into())).into());
    }
    let open = &view.function(&view.names(&Key::Order(0))?[0])?.open;
    view.require(open.iter().flat_map(step_keys))?;
    let mut may_send = header.children_open > 0;
    for call in open {
        let has_effect = view.definition(call)?.plan.effect_class() != EffectClass::None
            || view.step(call)?.effects > 0;
        may_send |= has_effect && view.claim(call)?.is_some();
    }
    let mode = if may_send { StopMode::Drain } else { StopMode::Halt };
    stop::decide(view, (!reason.is_empty()).then(|| reason.to_owned()), mode)
}
