//! Reads what the holder of a `once` key has sent, and whether it may send more.

use serde_json::Value;

use crate::error::DecideError;
use crate::flow::once::{OnceHolder, OnceRecord, OnceTicket, SentMark};
use crate::recovery::{LoggedEffect, without_undo};
use crate::rules::decision::step_keys;
use crate::rules::effects::requests;
use crate::state::record::{
    Effect, EffectClass, EffectStatus, Key, MAIN_EFFECT, Record, StepStatus, effect_key,
    is_declared,
};
use crate::state::view::View;
use crate::time::Time;

/// The field in which an SDK wraps a handler's output, added steps and result in a receipt.
const OUTCOME_FIELD: &str = "$standfast";

/// The state of a key's holder. The default is that of a key without one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Standing {
    /// Its attempt is running, or can still be claimed.
    pub(super) may_send: bool,
    /// Its step has yet to finish the round, so a retry or an operator will settle its effects.
    pub(super) is_open: bool,
    pub(super) sent: Option<Sent>,
}

/// The effects of a holder that have happened or may have, and were not undone.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Sent {
    pub mark: SentMark,
    pub outcome: Outcome,
    /// Whether the holder's own records keep it from sending them again.
    pub is_current: bool,
    /// The request as an operator sees it, if it is still stored.
    pub request: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Outcome {
    /// It has happened. Holds the step's output, if that can stand in for another step's.
    Confirmed(Option<Value>),
    Uncertain,
    /// It is uncertain, and the provider deduplicates it.
    Resendable,
    Undoing,
}

/// One generation of one effect.
struct Generation<'a> {
    name: &'a str,
    number: u32,
    /// `None` for an earlier generation, which was confirmed or passed on.
    current: Option<&'a Effect>,
}

impl Standing {
    /// Reads the holder's task. `lost` are the effects of its job that a restore has lost.
    pub fn read(
        view: &View,
        holder: &OnceHolder,
        lost: &[LoggedEffect],
    ) -> Result<Self, DecideError> {
        let ticket = &holder.ticket;
        let lost = lost_effect(view, holder, lost)?;
        if !exists(view, ticket)? {
            return Ok(Self { sent: lost, ..Self::default() });
        }
        let state = view.step(&ticket.step)?;
        let is_open =
            !view.header()?.state.is_final() && !state.is_settled() && state.round == ticket.round;
        let is_claimable =
            is_open && (view.gate()?.epoch, state.attempt) == (ticket.epoch, ticket.attempt);
        let is_running = view.claim(&ticket.step)?.is_some_and(|it| it.attempt <= ticket.attempt);
        let sent = match lost {
            None => stored_effect(view, holder)?,
            lost => lost,
        };
        Ok(Self { may_send: is_claimable || is_running, is_open, sent })
    }

    /// Assumes that a holder whose records are damaged has sent its effect `at` a time.
    pub fn unreadable(holder: &OnceHolder, at: Time) -> Self {
        let key = effect_key(&holder.ticket.task, &holder.ticket.step, MAIN_EFFECT, 1);
        let (mark, outcome) = (mark(holder, key, at), Outcome::Uncertain);
        let sent = Some(Sent { mark, outcome, is_current: false, request: None });
        Self { sent, ..Self::default() }
    }

    pub fn may_send(&self) -> bool {
        self.may_send
    }
}

/// Requests the holder's records as one snapshot, and returns whether its step is stored.
fn exists(view: &View, ticket: &OnceTicket) -> Result<bool, DecideError> {
    let keys = [Key::Header, Key::Gate, Key::Effects(ticket.step.clone())];
    view.require(keys.into_iter().chain(step_keys(&ticket.step)))?;
    let is_same_task = view.header().is_ok_and(|it| it.created_at == ticket.created_at);
    Ok(is_same_task && view.definition(&ticket.step).is_ok())
}

fn mark(holder: &OnceHolder, key: String, at: Time) -> SentMark {
    SentMark { key, until: holder.period.map(|period| at.after(period)), is_lost_claim: false }
}

fn lost_effect(
    view: &View,
    holder: &OnceHolder,
    lost: &[LoggedEffect],
) -> Result<Option<Sent>, DecideError> {
    let OnceTicket { task, step, .. } = &holder.ticket;
    let own =
        without_undo(lost).into_iter().filter(|it| (&it.id.task, &it.id.step) == (task, step));
    let Some(last) = own.max_by_key(|it| it.id.intended_at) else { return Ok(None) };
    let is_output = is_declared(&last.id.name) && last.request_sha256 == holder.request_sha256;
    let outcome = match &last.receipt {
        Some(receipt) if is_output => {
            Outcome::Confirmed(view.payload_value(receipt)?.and_then(output_in))
        }
        Some(_) => Outcome::Confirmed(None),
        None => Outcome::Uncertain,
    };
    let mark = mark(holder, last.id.key.clone(), last.id.intended_at);
    Ok(Some(Sent { mark, outcome, is_current: true, request: None }))
}

fn stored_effect(view: &View, holder: &OnceHolder) -> Result<Option<Sent>, DecideError> {
    let OnceTicket { task, step, round, .. } = &holder.ticket;
    let (effects, mut sent, mut is_undoing) = (view.effects(step)?, Vec::new(), false);
    for (name, effect) in &effects {
        for number in holder.generations.get(name).copied().unwrap_or(1)..=effect.generation {
            let current = (number == effect.generation).then_some(effect);
            if let Some(it) = current
                && (!(it.is_open() || it.is_confirmed())
                    || is_later(view, &holder.ticket, name, it)?)
            {
                continue;
            }
            match view.undo_status(step, name, number)? {
                Some(StepStatus::Succeeded { .. }) => continue,
                Some(status) => is_undoing |= status.settled_at().is_none(),
                None => {}
            }
            sent.push(Generation { name, number, current });
        }
    }
    // A worker without an SDK can succeed without recording an intent.
    if sent.is_empty() && (!effects.is_empty() || view.output(step, *round)?.is_none()) {
        return Ok(None);
    }
    let key = match sent.last() {
        Some(Generation { name, current: Some(effect), .. }) => effect.key(task, step, name),
        Some(Generation { name, number, .. }) => effect_key(task, step, name, *number),
        None => effect_key(task, step, MAIN_EFFECT, 1),
    };
    let current = Vec::from_iter(sent.iter().filter_map(|it| it.current));
    let at = current.iter().map(|it| latest_time(it)).max().unwrap_or(view.header()?.changed_at);
    let outcome = match &sent[..] {
        _ if is_undoing => Outcome::Undoing,
        [Generation { name: MAIN_EFFECT, current: Some(only), .. }]
            if only.is_open() && only.class == EffectClass::Idempotent =>
        {
            Outcome::Resendable
        }
        _ if current.iter().any(|it| it.is_unresolved()) => Outcome::Uncertain,
        _ => Outcome::Confirmed(output(view, holder, &sent)?),
    };
    let is_sensitive =
        view.definition(step)?.plan.is_sensitive() || view.header()?.sensitive_in.is_some();
    let request = match is_sensitive {
        true => Some("[masked]".to_owned()), // another job cannot mask it by content
        false => requests::find(view, None, step, MAIN_EFFECT, &holder.request_sha256)?,
    };
    let is_current = !current.is_empty();
    Ok(Some(Sent { mark: mark(holder, key, at), outcome, is_current, request }))
}

/// Returns true if a later run of the holder's step has recorded an effect, under another key.
fn is_later(
    view: &View,
    ticket: &OnceTicket,
    name: &str,
    effect: &Effect,
) -> Result<bool, DecideError> {
    let OnceTicket { task, step, round, attempt, .. } = ticket;
    if effect.attempt > 0 || view.step(step)?.round == *round {
        return Ok(effect.attempt > *attempt);
    }
    // It was taken from another step without an attempt, so only the ledger has its round.
    let entry = view.entry_of_key(&effect.key(task, step, name))?;
    let own = entry.into_iter().flat_map(|it| &it.holders).filter(|it| it.is(task, step));
    Ok(own.map(|it| it.round).min().is_some_and(|first| first > *round))
}

/// Returns the latest time at which an effect can have happened.
fn latest_time(effect: &Effect) -> Time {
    match effect.status {
        EffectStatus::Confirmed { at, .. } | EffectStatus::NotApplied { at, .. } => at,
        EffectStatus::Uncertain { since } => since.max(effect.settled_by),
        EffectStatus::InFlight => effect.settled_by,
    }
}

/// Returns the output of the holder's request, unless a repeat would need more than that.
fn output(
    view: &View,
    holder: &OnceHolder,
    sent: &[Generation<'_>],
) -> Result<Option<Value>, DecideError> {
    let OnceTicket { step, round, .. } = &holder.ticket;
    let mut declared = sent.iter().filter(|it| is_declared(it.name));
    let mut receipt = None;
    if let Some((name, effect)) = declared.find_map(|it| Some((it.name, it.current?))) {
        if effect.request_attempt.is_none() && effect.sent_sha256() != holder.request_sha256 {
            return Ok(None);
        }
        let key = effect.receipt_key(step, name).filter(|_| !effect.is_manual);
        if let Some(Record::Payload(stored)) = key.map(|it| view.get(&it)).transpose()?.flatten() {
            receipt = view.payload_value(stored)?.and_then(output_in);
            if receipt.is_none() {
                return Ok(None);
            }
        }
    }
    view.output(step, *round)?
        .map_or(Ok(receipt), |output| Ok(view.payload_value(output)?.cloned()))
}

/// Unwraps a receipt. Returns `None` if its handler has also added steps or set its task's result.
fn output_in(receipt: &Value) -> Option<Value> {
    let Some(outcome) = receipt.get(OUTCOME_FIELD).filter(|it| it.is_object()) else {
        return Some(receipt.clone());
    };
    let adds_steps = outcome["then"].as_array().is_some_and(|steps| !steps.is_empty());
    (!adds_steps && outcome.get("result").is_none()).then(|| outcome["output"].clone())
}

/// Returns the record that outlives its holder's task, or `None` if the key is free.
pub fn after_deletion(record: &OnceRecord, standing: &Standing, now: Time) -> Option<OnceRecord> {
    let marks = standing.sent.iter().map(|it| &it.mark).chain(&record.sent);
    let live = marks.filter(|it| !it.has_expired(now));
    let longest = live.max_by_key(|it| (it.until.is_none(), it.until))?;
    let sent = Some(SentMark { is_lost_claim: false, ..longest.clone() });
    Some(OnceRecord { changed_at: record.next_change(now), holder: None, sent })
}

/// Returns the record to store for one in the recovery log. `view` is of its holder's task.
///
/// An idempotent step logs no intent, so a claim that the store has lost counts as sent.
pub fn after_restore(view: &View, logged: &OnceRecord) -> Result<OnceRecord, DecideError> {
    let Some(holder @ OnceHolder { ticket, claim_key: Some(key), .. }) = &logged.holder else {
        return Ok(logged.clone());
    };
    let is_known = exists(view, ticket)? && {
        let ended = view.step(&ticket.step)?.last.as_ref().map(|it| it.attempt);
        ended.max(view.claim(&ticket.step)?.map(|it| it.attempt)) >= Some(ticket.attempt)
    };
    let lost = SentMark { is_lost_claim: true, ..mark(holder, key.clone(), logged.changed_at) };
    let sent = logged.sent.clone().or((!is_known).then_some(lost));
    Ok(OnceRecord { sent, ..logged.clone() })
}
