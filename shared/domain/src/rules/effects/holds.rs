//! The holds that keep a step from repeating an effect.

use serde_json::Value;

use super::repeats::{self, NewEffect};
use super::superseded;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::rules::decision::digest;
use crate::rules::steps::transitions::current_input;
use crate::state::hold::{HeldEffect, Hold, HoldReason};
use crate::state::record::{Definition, Effect, EffectClass, EffectStatus, MAIN_EFFECT, StepState};
use crate::state::view::View;
use crate::time::Time;

pub(crate) fn changed_hold(
    view: &View,
    step: &StepId,
    name: &str,
    effect: &Effect,
    sha256: String,
    now: Time,
) -> Hold {
    let how = match effect.is_manual {
        true => "was completed by an operator",
        false if sha256 == effect.sent_sha256() => "was already sent",
        false => "was already sent with a different request",
    };
    let message = format!("effect `{name}` {how} and will not be resent automatically");
    let key = effect.key(view.task(), step, name);
    let effect =
        HeldEffect { name: name.to_owned(), key, request_sha256: Some(sha256), requests: None };
    Hold { effect: Some(effect), ..Hold::new(HoldReason::EffectChanged, message, now) }
}

/// Returns a hold if a step that is about to rerun would send a different request from one that has
/// happened, or may have.
pub(crate) fn changed_at_release(
    view: &View,
    definition: &Definition,
    state: &StepState,
    sent: &Value,
    now: Time,
) -> Result<Option<Hold>, DecideError> {
    let step = &definition.plan.id;
    let (class, has_ledger) = (definition.plan.effect_class(), view.header()?.has_ledger());
    if (state.effects == 0 && !has_ledger) || class == EffectClass::None {
        return Ok(None);
    }
    let effects = view.effects(step)?;
    let sha256 = digest(&*definition.request(sent));
    let new = NewEffect { step: definition, name: MAIN_EFFECT, class, request_sha256: &sha256 };
    let repeat = repeats::hold_repeat(view, state, new, now)?;
    if repeat.is_some() {
        return Ok(repeat);
    }
    let Some(effect) = effects.get(MAIN_EFFECT) else { return Ok(None) };
    if !effect.is_manual
        && !repeats::is_changed_request(definition, MAIN_EFFECT, effect, &sha256)
        && !superseded::may_have_changed(view, definition, MAIN_EFFECT, effect)?
    {
        return Ok(None);
    }
    Ok(match &effect.status {
        EffectStatus::Confirmed { .. } => {
            Some(changed_hold(view, step, MAIN_EFFECT, effect, sha256, now))
        }
        EffectStatus::InFlight | EffectStatus::Uncertain { .. } => {
            Some(uncertain(view, step, MAIN_EFFECT, effect, now))
        }
        EffectStatus::NotApplied { .. } => None,
    })
}

/// Repeats [`changed_at_release`] for an idempotent step, which records no intent. An answer or an
/// amendment may have made it ready without a release.
pub(crate) fn changed_at_claim(
    view: &View,
    definition: &Definition,
    state: &StepState,
    now: Time,
) -> Result<Option<Hold>, DecideError> {
    let (has_ledger, plan) = (view.header()?.has_ledger(), &definition.plan);
    if !has_ledger || plan.effect_class() != EffectClass::Idempotent || plan.function {
        return Ok(None);
    }
    changed_at_release(view, definition, state, &current_input(view, definition, state)?, now)
}

/// Returns the hold for a step that would end with an unresolved effect.
pub(crate) fn uncertain_hold(
    view: &View,
    step: &StepId,
    state: &StepState,
    now: Time,
) -> Result<Option<Hold>, DecideError> {
    if state.effects_unresolved == 0 {
        return Ok(None);
    }
    let effects = view.effects(step)?;
    let unresolved = effects.iter().find(|(_, effect)| effect.is_unresolved());
    Ok(unresolved.map(|(name, effect)| uncertain(view, step, name, effect, now)))
}

pub(crate) fn uncertain(
    view: &View,
    step: &StepId,
    name: &str,
    effect: &Effect,
    now: Time,
) -> Hold {
    let key = effect.key(view.task(), step, name);
    let what = effect.says.clone().unwrap_or_else(|| format!("effect `{name}`"));
    let message = format!(
        "{what}: recorded at {} by worker {}, but no response was stored. It may have happened \
         and will not be resent automatically. Check the target system for key {key}",
        effect.intended_at.rfc3339(),
        effect.worker,
    );
    let held = HeldEffect { name: name.to_owned(), key, request_sha256: None, requests: None };
    Hold { effect: Some(held), ..Hold::new(HoldReason::UncertainEffect, message, now) }
}

/// Returns the time until which an uncertain request may still arrive, unless the worker has seen
/// the end of its handler: that raised an error, or its process exited. A built-in request that
/// timed out may still arrive.
pub fn in_flight_until(step: &Definition, state: &StepState, effect: &Effect) -> Option<Time> {
    let is_process = step.plan.uses.as_str() == "exec";
    let failure = state.failure.as_ref().filter(|failure| failure.attempt == effect.attempt);
    let is_reported = state.last.as_ref().is_some_and(|last| last.taken_from.is_none());
    let has_ended = is_reported
        && effect.origin.is_none()
        && !effect.is_running
        && failure.is_some_and(|failure| is_process || failure.error.is_some());
    (!has_ended).then_some(effect.settled_by)
}

/// Describes the unresolved effects of an ended task as holds, one for each step. They block
/// nothing, but an operator has yet to find out what happened.
pub fn holds_after_end(view: &View) -> Result<Vec<(StepId, Hold)>, DecideError> {
    let Some(since) = view.header()?.unresolved_since() else { return Ok(Vec::new()) };
    let steps = Vec::from_iter(view.definitions()?.into_iter().map(|it| &it.plan.id));
    view.require_steps(steps.iter().copied())?;
    let mut holds = Vec::new();
    for step in steps {
        let hold = uncertain_hold(view, step, &*view.step(step)?, since)?;
        holds.extend(hold.map(|hold| (step.clone(), hold)));
    }
    Ok(holds)
}
