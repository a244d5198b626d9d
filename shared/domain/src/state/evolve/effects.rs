//! Updates a step's side effects and their counts.

use super::ledger;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::event::{Change, Event, IntentRecord, KeyReused, RepeatDecided};
use crate::state::ledger::{EarlierEffect, Role};
use crate::state::record::{
    Confirmation, Effect, EffectCounts, EffectStatus, Effects, Key, MAIN_EFFECT, NotAppliedReason,
    Record, StepStatus, UndoOf,
};
use crate::state::view::View;
use crate::time::Time;

/// Records the intent to send a side effect.
pub(super) fn effect_intended(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::EffectIntended { step, name, generation, intent, window, request_timeout } =
        &event.change
    else {
        return Ok(());
    };
    let send_before = event.at.after(*window);
    let times = [send_before, send_before.after(*request_timeout)];
    let intended_after_stop = view.gate()?.stop.is_some();
    let effect = intended(event.at, *generation, intent, times);
    let repeated = view.effects(step)?.get(name).is_some_and(Effect::is_open);
    put(view, step, name, Effect { repeated, intended_after_stop, ..effect })?;
    ledger::held(view, step, name, Role::Sent, event.at)
}

/// Applies an event that records the outcome of an effect.
pub(super) fn outcome(view: &mut View, event: &Event) -> Result<(), DecideError> {
    match &event.change {
        Change::RepeatDecided(decided) => repeat_decided(view, event.at, decided),
        Change::EffectUncertain { .. } => effect_uncertain(view, event),
        Change::EffectConfirmed { .. } => effect_confirmed(view, event),
        Change::EffectNotApplied { .. } => effect_not_applied(view, event),
        Change::ReceiptReused { .. } => receipt_reused(view, event),
        Change::EffectReopened { .. } => effect_reopened(view, event),
        _ => Ok(()),
    }
}

/// Records an uncertain effect: the attempt whose claim was the intent ended without reporting it.
pub(super) fn effect_uncertain(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::EffectUncertain { step, generation, intent } = &event.change else {
        return Ok(());
    };
    let at = event.at;
    let effect = intended(at, *generation, intent, [at, at]);
    let status = EffectStatus::Uncertain { since: at };
    put(view, step, MAIN_EFFECT, Effect { status, ..effect })?;
    ledger::held(view, step, MAIN_EFFECT, Role::Sent, at)
}

pub(super) fn effect_confirmed(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::EffectConfirmed { step, name, generation, receipt_sha256, output_round, intent } =
        &event.change
    else {
        return Ok(());
    };
    let at = event.at;
    if let Some(intent) = intent {
        let effect = intended(at, *generation, intent, [at, at]);
        put(view, step, name, effect)?;
    }
    let (generation, output_round) = (*generation, *output_round);
    let new = Confirmation {
        step: step.clone(),
        name: name.clone(),
        generation,
        at,
        output_round,
        previous: 0,
        revised: view.definition(step)?.revised,
        inherited_key: take_over(view, step, name)?,
        late_undo_turn: None,
    };
    let confirmation = confirmed(view, new)?;
    edit(view, step, name, |effect| {
        let receipt_sha256 = receipt_sha256.clone();
        effect.status = EffectStatus::Confirmed { at, receipt_sha256, output_round, confirmation };
        if effect.origin.is_some() {
            effect.inherited = effect.generation;
        } else if effect.is_manual {
            effect.inherited += 1;
        }
    })?;
    match intent {
        Some(_) => ledger::held(view, step, name, Role::Sent, at),
        None => ledger::confirmed(view, step, name, at),
    }
}

/// Makes an orphaned effect this task's own. Returns its key, or that of a retried call.
fn take_over(view: &mut View, step: &StepId, name: &str) -> Result<Option<String>, DecideError> {
    let is_orphaned = |it: &Effect| it.is_orphaned && it.origin.is_some() && !it.is_manual;
    let Some(effect) = view.effects(step)?.remove(name) else { return Ok(None) };
    if !is_orphaned(&effect) {
        return Ok(if effect.is_confirmed() { None } else { effect.reused_key });
    }
    let key = Some(effect.key(view.task(), step, name));
    edit(view, step, name, |effect| {
        (effect.origin, effect.is_orphaned, effect.reused_key) = (None, false, key.clone());
    })?;
    Ok(key)
}

pub(super) fn effect_not_applied(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::EffectNotApplied { step, name, how, .. } = &event.change else {
        return Ok(());
    };
    ledger::not_sent(view, step, name)?;
    let (at, how) = (event.at, *how);
    edit(view, step, name, |effect| match effect.is_confirmed() {
        true => next_generation(effect, at, how),
        false => effect.status = EffectStatus::NotApplied { at, how },
    })
}

/// Makes a confirmed effect one that has yet to be sent, under a new key.
fn next_generation(effect: &mut Effect, at: Time, how: NotAppliedReason) {
    effect.generation += 1;
    effect.use_own_key();
    effect.status = EffectStatus::NotApplied { at, how };
}

/// Reuses an effect's receipt for a different request.
pub(super) fn receipt_reused(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::ReceiptReused { step, name, request_sha256, sent_request } = &event.change else {
        return Ok(());
    };
    edit(view, step, name, |effect| {
        effect.request_sha256.clone_from(request_sha256);
        if sent_request.is_some() {
            effect.sent_request.clone_from(sent_request);
        }
    })?;
    ledger::held(view, step, name, Role::Took, event.at)
}

/// Starts a new generation of a confirmed effect, so that it can be sent again under a new key.
pub(super) fn effect_reopened(view: &mut View, event: &Event) -> Result<(), DecideError> {
    let Change::EffectReopened { step, name, generation, is_ruled_out, is_set_aside } =
        &event.change
    else {
        return Ok(());
    };
    if *is_ruled_out {
        return edit(view, step, name, Effect::use_own_key);
    }
    let (at, generation) = (event.at, *generation);
    if let Some(earlier) = view.effects(step)?.get(name).filter(|_| !is_set_aside) {
        let key = earlier.key(view.task(), step, name);
        let request_sha256 = match &view.step(step)?.status {
            StepStatus::Held { hold } => {
                hold.effect.as_ref().and_then(|it| it.request_sha256.clone())
            }
            _ => None,
        };
        ledger::sent_also(view, step, name, &request_sha256.unwrap_or_default(), &key, at)?;
        if view.header()?.has_superseded {
            view.edit_step(step, |state| state.allowed_repeats.push(name.clone()))?;
        }
    }
    edit(view, step, name, |effect| {
        effect.generation = generation;
        effect.use_own_key();
        effect.status = EffectStatus::NotApplied { at, how: NotAppliedReason::NotSent };
    })
}

/// Marks a confirmed effect as undone, so that its step sends it again under a new key.
pub(super) fn effect_undone(view: &mut View, of: &UndoOf, at: Time) -> Result<(), DecideError> {
    edit(view, &of.step, &of.name, |effect| {
        if effect.is_confirmed() && effect.generation == of.generation {
            next_generation(effect, at, NotAppliedReason::Undone);
        }
    })
}

/// Starts a new generation of a step's confirmed effects, because its ID now calls another
/// handler, which must not get their receipts. They remain in the ledger.
pub(super) fn retire(view: &mut View, step: &StepId, at: Time) -> Result<(), DecideError> {
    update(view, step, |effects| {
        for effect in effects.values_mut().filter(|effect| effect.is_confirmed()) {
            next_generation(effect, at, NotAppliedReason::NotSent);
        }
    })
}

/// Lets a step take the receipt of an earlier effect, or send its own besides that.
fn repeat_decided(view: &mut View, at: Time, event: &RepeatDecided) -> Result<(), DecideError> {
    let RepeatDecided { step, name, earlier, .. } = event;
    let Some(receipt_sha256) = &event.receipt_sha256 else {
        ledger::sent_also(view, step, name, &event.request_sha256, &earlier.key, at)?;
        return view.edit_step(step, |state| state.allowed_repeats.push(name.clone()));
    };
    if earlier.is_local() && event.takes_key && event.remains.is_none() && earlier.step != *step {
        give_up_receipt(view, earlier, at)?;
    }
    adopt(view, at, event, receipt_sha256)?;
    ledger::held(view, step, name, Role::Took, at)
}

/// Starts a new generation of a withdrawn step's effect, because another step has its receipt.
fn give_up_receipt(view: &mut View, earlier: &EarlierEffect, at: Time) -> Result<(), DecideError> {
    let EarlierEffect { step, name, .. } = earlier;
    view.require_steps([step])?;
    if !view.step(step).is_ok_and(|state| state.is_withdrawn()) {
        return Ok(());
    }
    let task = view.task().clone();
    edit(view, step, name, |effect| {
        let is_same = match earlier.stored.is_copied {
            true => effect.key(&task, step, name) == earlier.key,
            false => effect.generation == earlier.generation,
        };
        if effect.is_confirmed() && is_same {
            next_generation(effect, at, NotAppliedReason::NotSent);
        }
    })
}

/// Starts a new generation of an uncertain effect that another call has taken over.
pub(super) fn transfer_key(
    view: &mut View,
    step: &StepId,
    name: &str,
    at: Time,
) -> Result<(), DecideError> {
    if !view.effects(step)?.get(name).is_some_and(Effect::is_open) {
        return Ok(());
    }
    edit(view, step, name, |effect| {
        next_generation(effect, at, NotAppliedReason::Moved);
        effect.inherited += 1;
        // A late report of its attempt does not apply to the new generation.
        effect.attempt = 0;
        (effect.repeated, effect.is_running, effect.is_orphaned) = (false, false, false);
    })
}

/// Records an uncertain effect that an earlier call has sent under its key.
pub(super) fn take_key(view: &mut View, event: &KeyReused, at: Time) -> Result<(), DecideError> {
    update(view, &event.step, |effects| {
        let was = effects.get(&event.name);
        let (generation, inherited) = was.map_or((1, 0), |it| (it.generation, it.inherited));
        let effect = Effect {
            status: EffectStatus::Uncertain { since: at },
            reused_key: Some(event.key.clone()),
            is_retry: true,
            inherited,
            ..intended(at, generation, &event.intent, [at; 2])
        };
        effects.insert(event.name.clone(), effect);
    })?;
    ledger::held(view, &event.step, &event.name, Role::Sent, at)
}

/// Confirms an effect with the receipt of an earlier one. It is counted and undone only there.
fn adopt(
    view: &mut View,
    at: Time,
    event: &RepeatDecided,
    receipt_sha256: &str,
) -> Result<(), DecideError> {
    let RepeatDecided { step, name, generation, earlier, .. } = event;
    let intent = IntentRecord {
        says: Some(format!("reuses the receipt of {}", earlier.key)),
        is_manual: earlier.is_manual,
        ..IntentRecord::without_attempt(
            earlier.class,
            &event.request_sha256,
            earlier.worker.clone(),
        )
    };
    let receipt_sha256 = receipt_sha256.to_owned();
    let origin = event.origin.clone().or_else(|| Some(view.task().clone()));
    let status =
        EffectStatus::Confirmed { at, receipt_sha256, output_round: None, confirmation: None };
    let reused_key = event.takes_key.then(|| earlier.key.clone());
    update(view, step, |effects| {
        let inherited = effects.get(name).map_or(0, |was| was.inherited) + 1;
        let effect = intended(earlier.at, *generation, &intent, [earlier.at; 2]);
        let sent_request = event.sent_request.clone();
        let is_retry = earlier.stored.is_retry;
        let effect =
            Effect { status, sent_request, origin, reused_key, is_retry, inherited, ..effect };
        effects.insert(name.clone(), effect);
    })
}

/// Pushes an undoable effect onto the undo stack, so that a stop finds the latest one without a
/// search. Returns its confirmation number. An effect that another task sent is undone there.
fn confirmed(view: &mut View, confirmation: Confirmation) -> Result<Option<u32>, DecideError> {
    let step = &confirmation.step;
    let effect = view.effects(step)?.remove(&confirmation.name);
    let is_own = effect.is_none_or(|it| it.origin.is_none() && !it.is_manual);
    if !is_own || view.definition(step)?.plan.undo.is_none() {
        return Ok(None);
    }
    let header = view.header()?;
    let (number, below) = (header.confirmations + 1, header.undo_top);
    let late_undo_turn = view.take_undo_turn(confirmation.at)?;
    let confirmation = Confirmation { previous: below, late_undo_turn, ..confirmation };
    view.create(Key::Confirmation(number), Record::Confirmation(confirmation));
    view.edit_header(|header| {
        header.confirmations = number;
        header.undo_top = number;
    })?;
    Ok(Some(number))
}

/// Creates an effect from an intent. `times` is `[send_before, settled_by]`.
pub(crate) fn intended(
    at: Time,
    generation: u32,
    intent: &IntentRecord,
    times: [Time; 2],
) -> Effect {
    let [send_before, settled_by] = times;
    Effect {
        class: intent.class,
        generation,
        status: EffectStatus::InFlight,
        request_sha256: intent.request_sha256.clone(),
        sent_request: None,
        request_attempt: intent.stored.then_some(intent.attempt),
        attempt: intent.attempt,
        worker: intent.worker.clone(),
        principal: intent.principal.clone(),
        intended_at: at,
        send_before,
        settled_by,
        repeated: false,
        is_running: false,
        is_manual: intent.is_manual,
        target: intent.target.clone(),
        says: intent.says.clone(),
        after_stop: false,
        intended_after_stop: false,
        uncertain_at_stop: None,
        origin: None,
        is_orphaned: false,
        reused_key: intent.key.clone(),
        is_retry: intent.key.is_some(),
        inherited: 0,
    }
}

/// Inserts or overwrites an effect. One that another task or call may have sent keeps its key.
fn put(view: &mut View, step: &StepId, name: &str, effect: Effect) -> Result<(), DecideError> {
    update(view, step, |effects| {
        let same = effects.get(name).filter(|was| was.generation == effect.generation);
        let origin = same.and_then(|was| was.origin.clone());
        let is_orphaned = same.is_some_and(|was| was.is_orphaned);
        let inherited = effects.get(name).map_or(0, |was| was.inherited);
        let retried = same.filter(|was| was.is_retry && !was.is_confirmed());
        let reused_key = effect.reused_key.clone().or(retried.and_then(|it| it.reused_key.clone()));
        let is_retry = effect.is_retry || retried.is_some();
        let effect = Effect { origin, is_orphaned, reused_key, is_retry, inherited, ..effect };
        effects.insert(name.to_owned(), effect);
    })
}

/// Adds the effects that another task has sent, or may have sent.
pub(super) fn inherit(
    view: &mut View,
    step: &StepId,
    inherited: &Effects,
) -> Result<(), DecideError> {
    update(view, step, |effects| effects.extend(inherited.clone()))
}

/// Updates an effect, if it exists.
fn edit(
    view: &mut View,
    step: &StepId,
    name: &str,
    edit: impl FnOnce(&mut Effect),
) -> Result<(), DecideError> {
    update(view, step, |effects| {
        if let Some(effect) = effects.get_mut(name) {
            edit(effect);
        }
    })
}

/// Marks the in-flight effects of an ended attempt as uncertain.
pub(super) fn mark_uncertain(
    view: &mut View,
    step: &StepId,
    attempt: u32,
    since: Time,
) -> Result<(), DecideError> {
    if view.step(step)?.effects == 0 {
        return Ok(());
    }
    update(view, step, |effects| {
        let in_flight = |effect: &&mut Effect| {
            effect.attempt == attempt && effect.status == EffectStatus::InFlight
        };
        for effect in effects.values_mut().filter(in_flight) {
            effect.status = EffectStatus::Uncertain { since };
        }
    })
}

/// Records whether the handler of an ended attempt is still running, and so may yet send.
pub(super) fn mark_running(
    view: &mut View,
    step: &StepId,
    attempt: u32,
    is_running: bool,
) -> Result<(), DecideError> {
    if view.step(step)?.effects == 0 {
        return Ok(());
    }
    update(view, step, |effects| {
        for effect in effects.values_mut().filter(|effect| effect.attempt == attempt) {
            effect.is_running = is_running && effect.is_open();
        }
    })
}

/// Applies a change to a step's effects, and adjusts the counters of the step and the header.
fn update(
    view: &mut View,
    step: &StepId,
    change: impl FnOnce(&mut Effects),
) -> Result<(), DecideError> {
    let before = view.effects(step)?;
    let mut effects = before.clone();
    change(&mut effects);
    if effects == before {
        return Ok(());
    }
    if view.gate()?.stop.is_some() {
        mark_after_stop(&before, &mut effects);
    }
    let (was, now) = (EffectCounts::of(&before), EffectCounts::of(&effects));
    view.put(Key::Effects(step.clone()), Some(Record::Effects(effects)))?;
    if was == now {
        return Ok(());
    }
    view.edit_step(step, |state| {
        state.effects = now.all;
        state.effects_unresolved = now.unresolved;
    })?;
    view.edit_header(|header| {
        header.effects = (header.effects + now.all).saturating_sub(was.all);
        header.effects_unresolved =
            (header.effects_unresolved + now.unresolved).saturating_sub(was.unresolved);
        header.effects_confirmed =
            (header.effects_confirmed + now.confirmed).saturating_sub(was.confirmed);
    })
}

/// Flags the effects whose status changed after the task was stopped.
fn mark_after_stop(before: &Effects, effects: &mut Effects) {
    for (name, effect) in effects {
        let was = before.get(name);
        let same = was.filter(|was| was.generation == effect.generation);
        effect.uncertain_at_stop = match same.map(|was| (&was.status, was.after_stop)) {
            Some((EffectStatus::Uncertain { since }, false)) if was != Some(&*effect) => {
                Some(*since)
            }
            _ => same.and_then(|was| was.uncertain_at_stop),
        };
        effect.after_stop |= was.is_none_or(|was| was.status != effect.status);
        // A renewed intent predates the stop. An effect that was known not to have happened is not
        // part of the stop, whether it is intended again or turns out to have happened. The
        // exception is an effect that was in flight at the stop through a later attempt's claim,
        // and whose outcome this is.
        let by_claim = |was: &Effect| was.attempt != effect.attempt && !effect.intended_after_stop;
        let reopened =
            |was: &Effect| was.was_ruled_out() && was.status != effect.status && !by_claim(was);
        effect.intended_after_stop = was.is_some_and(reopened)
            || (effect.intended_after_stop && was.is_none_or(|was| was.intended_after_stop));
    }
}
