//! The holds that keep a step from repeating an effect.

use super::ledger::{self, NewEffect};
use super::requests;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::EffectClass;
use crate::state::hold::{ComparedRequests, HeldEffect, Hold, HoldReason};
use crate::state::ledger::StoredOrigin;
use crate::state::ledger::{EarlierEffect, Entry, EntryStatus, Role, Sender};
use crate::state::record::{
    Definition, Effect, MAIN_EFFECT, Payload, StepState, is_declared, sender_of,
};
use crate::state::view::View;
use crate::time::{Span, Time};

/// The bounds of the interval between checks. Each adds an event, so it grows with the wait.
const RECHECK_MIN: Span = Span(500);
const RECHECK_MAX: Span = Span::from_secs(60);

const OPAQUE_ADVICE: &str = "A closure has no stored request, so the two cannot be compared. The \
                             arguments of a named step can";

/// Returns a hold if the effect that a step has recorded does not cover its new request.
pub(super) fn of_own(
    view: &View,
    new: NewEffect<'_>,
    own: &Effect,
    is_stale: bool,
    now: Time,
) -> Result<Option<Hold>, DecideError> {
    // An idempotent step sends whenever it runs, also a request for which a receipt was kept.
    let is_kept = own.request_sha256 == new.request_sha256 && !sends_when_run(new, false);
    let is_covered = (own.sent_sha256() == new.request_sha256 || is_kept)
        && !(is_stale && new.is_opaque())
        && !own.is_manual;
    match is_covered {
        true => Ok(None),
        false if own.is_confirmed() => changed(view, new, own, now).map(Some),
        false => Ok(Some(uncertain(view, &new.step.plan.id, new.name, own, now))),
    }
}

/// Builds the hold of a step whose own effect has happened.
pub(super) fn changed(
    view: &View,
    new: NewEffect<'_>,
    own: &Effect,
    now: Time,
) -> Result<Hold, DecideError> {
    let (step, name) = (&new.step.plan.id, new.name);
    let how = match own.is_manual {
        true => "was completed by an operator",
        false if new.request_sha256 == own.sent_sha256() => "was already sent",
        false => "was already sent with a different request",
    };
    let message = format!("effect `{name}` {how} and will not be resent automatically");
    let hold = Hold::new(HoldReason::EffectChanged, message, now);
    let key = own.key(view.task(), step, name);
    let earlier = requests::of_effect(view, step, name, own)?;
    with_requests(view, hold, new, (key, own.is_manual), earlier)
}

/// Builds the hold of a new effect that may repeat an entry of the ledger.
pub(super) fn of_repeat(
    view: &View,
    new: NewEffect<'_>,
    entry: &Entry,
    now: Time,
) -> Result<Hold, DecideError> {
    let mut earlier = describe(view, new, entry);
    let has_receipt = ledger::receipt(view, entry)?.is_some();
    earlier.receipt.take_if(|_| !has_receipt);
    let sender = match &earlier.sender {
        Some(Sender { task, step }) => format!("{task}/{step}"),
        None => earlier.step.to_string(),
    };
    let message = format!(
        "{} may repeat an earlier one: step `{sender}` {} {} request",
        match is_declared(new.name) {
            true => "its side effect".to_owned(),
            false => format!("effect `{}`", new.name),
        },
        match entry.status {
            _ if entry.is_manual => "was completed by an operator, who may have sent",
            EntryStatus::Confirmed => "sent",
            _ => "may have sent",
        },
        match new.request_sha256 == entry.request_sha256 {
            _ if new.is_opaque() => "a",
            true => "the same",
            false => "a different",
        },
    );
    let mut hold = Hold::new(HoldReason::EffectChanged, message, now);
    hold.repeats = Some(Box::new(earlier));
    if let Some(key) = entry.lost_key.as_ref().filter(|_| entry.status == EntryStatus::Open) {
        hold.message += &format!(" before the store went back in time, with key {key}");
    }
    let advice = hold.repeat_advice(view.task(), has_receipt);
    hold.message.extend(advice.map(|it| format!(". {it}")));
    let shown = match is_hidden(view, new, entry)? {
        true => Some("(a request with sensitive values)".to_owned()),
        false => requests::of_entry(view, entry)?,
    };
    with_requests(view, hold, new, (entry.key.clone(), entry.is_manual), shown)
}

/// Returns true for another request of another copy with sensitive values. A task masks only the
/// values that it has itself.
fn is_hidden(view: &View, new: NewEffect<'_>, entry: &Entry) -> Result<bool, DecideError> {
    let fork = view.job()?.fork;
    let sender = entry.sender().or(entry.holders.first());
    let Some(sender) = sender.filter(|sender| sender.fork != fork) else { return Ok(false) };
    Ok(new.request_sha256 != entry.request_sha256
        && view.header_of(&sender.task)?.is_some_and(|header| header.sensitive_in.is_some()))
}

/// Adds both requests to a hold, so that an operator sees them before deciding.
fn with_requests(
    view: &View,
    mut hold: Hold,
    new: NewEffect<'_>,
    (key, is_manual): (String, bool),
    earlier: Option<String>,
) -> Result<Hold, DecideError> {
    let shown = match new.request {
        Some(request) => requests::show(request),
        None => requests::show(&Payload::Inline(new.step.request(new.input).into_owned())),
    };
    let compared = ComparedRequests { earlier, new: shown };
    let comparison = if new.is_opaque() { OPAQUE_ADVICE.to_owned() } else { compared.describe() };
    hold.message = format!("{}. {comparison}", hold.message);
    hold.refuses_keep = sends_when_run(new, is_manual) && loses_steps(view, new.step, &key)?;
    hold.effect = Some(HeldEffect {
        name: new.name.to_owned(),
        key,
        request_sha256: Some(new.request_sha256.to_owned()),
        requests: Some(Box::new(compared)),
    });
    Ok(hold)
}

/// Describes an entry by the step that has its receipt, or else by its sender.
pub(super) fn describe(view: &View, new: NewEffect<'_>, entry: &Entry) -> EarlierEffect {
    let mut holders = entry.holders.iter().rev();
    let latest = holders.find(|it| it.receipt.is_some() && it.role != Role::Replaced);
    let holder = latest.or(entry.sender()).or(entry.holders.first());
    let holder = holder.expect("an entry is deleted with its last holder");
    let (task, step) = (holder.task.clone(), holder.step.clone());
    EarlierEffect {
        step: step.clone(),
        name: holder.name.clone(),
        generation: holder.generation,
        class: entry.class,
        key: entry.key.clone(),
        request_sha256: entry.request_sha256.clone(),
        worker: entry.worker.clone(),
        at: entry.at,
        receipt: holder.receipt.clone(),
        sender: (task != *view.task()).then_some(Sender { task, step }),
        is_manual: entry.is_manual,
        can_resend: new.can_resend(view, entry),
        stored: StoredOrigin::default(),
    }
}

/// Builds the hold of an effect that has waited `since` a time for the outcome of an entry.
pub(crate) fn waiting(view: &View, entry: &Entry, since: Time, now: Time) -> Hold {
    let earlier = match (&entry.undo, entry.sender()) {
        (Some((task, step)), _) => format!("the undo `{task}/{step}`"),
        (None, Some(sender)) => format!("the earlier call `{}/{}`", sender.task, sender.step),
        (None, None) => format!("an earlier call of task `{}`", view.task()),
    };
    let message =
        format!("waits for {earlier} to end, so that it does not repeat its side effects");
    let due = Some(now.after(Span(now.since(since).0 / 4).clamp(RECHECK_MIN, RECHECK_MAX)));
    Hold { due, awaits: Some(entry.id()), ..Hold::new(HoldReason::CancelledCall, message, since) }
}

/// Returns the renewal of a [`waiting`] hold, unless the outcome is known by now.
pub(crate) fn still_waiting(
    view: &View,
    hold: &Hold,
    now: Time,
) -> Result<Option<Hold>, DecideError> {
    let Some(id) = &hold.awaits else { return Ok(None) };
    Ok(match view.entry(&view.job()?, id)? {
        Some(entry) if ledger::is_busy(view, entry)? => Some(waiting(view, entry, hold.since, now)),
        _ => None,
    })
}

/// Returns true if running a step would send its request in spite of a receipt: its handler
/// records no intent, or would not recognise an operator's output. The calls of a function are
/// matched one by one instead.
pub(super) fn sends_when_run(new: NewEffect<'_>, is_manual: bool) -> bool {
    let resends =
        new.name == MAIN_EFFECT && new.step.plan.effect_class() == EffectClass::Idempotent;
    (is_manual || resends) && (new.step.call.is_some() || !new.step.plan.function)
}

/// Returns true if completing a step with the receipt under a key would lose the steps that its
/// sender had added.
pub(super) fn loses_steps(view: &View, step: &Definition, key: &str) -> Result<bool, DecideError> {
    let Some((task, sender)) = sender_of(key).filter(|_| step.call.is_none()) else {
        return Ok(false);
    };
    let steps = view.definitions_of(&task)?;
    Ok(steps.iter().any(|it| it.added_by.as_ref().is_some_and(|by| by.as_str() == sender)))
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
