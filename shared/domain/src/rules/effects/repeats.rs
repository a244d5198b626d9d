//! Matches a new effect with the [outstanding](crate::state::superseded) ones of its job.
//!
//! | The new effect has | Result |
//! | --- | --- |
//! | the handler and request of an outstanding one | a call takes its receipt and key |
//! | the same, but that is idempotent and uncertain | a call resends it under its key |
//! | the same handler or the same request, or replaces a removed call or handler | held |
//! | nothing in common | sent |

use std::collections::BTreeMap;

use serde_json::Value;

use super::requests::{self, args_digest, is_declared, is_opaque};
use super::reversals;
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::plan::EffectClass;
use crate::rules::decision::{Decision, digest};
use crate::rules::steps::transitions;
use crate::state::event::{Change, Remainder, RepeatDecided};
use crate::state::hold::{Answer, HeldEffect, Hold, HoldReason};
use crate::state::record::{
    Call, Definition, Effect, Key, MAIN_EFFECT, Payload, Record, SentRequest, StepGroup, StepState,
    sender_of,
};
use crate::state::superseded::{Match, SupersededEffect};
use crate::state::view::{ReportedOutcome, View};
use crate::time::Time;

const OPAQUE_ADVICE: &str = "A closure has no stored request, so the two cannot be compared. The \
    arguments of a named step can";

/// An effect that a step is about to send.
#[derive(Clone, Copy)]
pub(crate) struct NewEffect<'a> {
    pub step: &'a Definition,
    pub name: &'a str,
    pub class: EffectClass,
    pub request_sha256: &'a str,
}

impl NewEffect<'_> {
    pub(super) fn is_opaque(&self) -> bool {
        is_opaque(self.step, self.name)
    }

    fn has_handler_of(&self, earlier: &SupersededEffect) -> bool {
        earlier.handler == self.step.plan.uses.as_str()
    }

    fn has_request_of(&self, earlier: &SupersededEffect) -> bool {
        earlier.request_sha256 == self.request_sha256
    }

    /// A declared effect is checked under both of its names, so each check looks for its own.
    /// A deployment may have changed the class of a call, and with it the name that it records.
    fn is_comparable(&self, earlier: &SupersededEffect) -> bool {
        let is_last_check =
            self.name != MAIN_EFFECT || self.step.plan.effect_class() == EffectClass::Idempotent;
        match (is_declared(self.name), is_declared(&earlier.name)) {
            _ if earlier.is_manual && earlier.name == MAIN_EFFECT => self.name == MAIN_EFFECT,
            (true, true) => {
                earlier.name == self.name || (self.step.call.is_some() && is_last_check)
            }
            (own, other) => own == other,
        }
    }
}

/// Returns true if the receipt of a step's `own` effect does not cover a request.
pub(super) fn is_changed_request(
    definition: &Definition,
    name: &str,
    own: &Effect,
    request_sha256: &str,
) -> bool {
    // An idempotent step sends whenever it runs, also a request for which a receipt was kept.
    let plan = &definition.plan;
    let resends =
        name == MAIN_EFFECT && plan.effect_class() == EffectClass::Idempotent && !plan.function;
    own.request_sha256 != request_sha256 || (resends && own.sent_sha256() != request_sha256)
}

/// Returns the outstanding effect that a new one may repeat.
fn repeated_entry(
    view: &View,
    state: &StepState,
    new: NewEffect<'_>,
) -> Result<Option<SupersededEffect>, DecideError> {
    let NewEffect { step: definition, name, request_sha256, .. } = new;
    let (step, header) = (&definition.plan.id, view.header()?);
    let is_rerun = state.round > 1 || definition.follows_rerun || definition.call.is_some();
    let has_ledger = (is_rerun && header.has_superseded) || !header.lineage().ledgers.is_empty();
    if !has_ledger || definition.step_group() != StepGroup::Main {
        return Ok(None);
    }
    let own = view.effects(step)?.remove(name);
    // For a changed request the step's own ledger decides, unless another step sent that request.
    let is_changed = own.as_ref().is_some_and(|own| {
        own.is_confirmed() && is_changed_request(definition, name, own, request_sha256)
    });
    // An undone effect is meant to be sent again, but the ID of an added step may have shifted.
    let undone = own.as_ref().filter(|own| own.is_undone());
    let is_resent = undone.is_some_and(|own| own.sent_sha256() == request_sha256);
    let is_known = own.as_ref().is_some_and(|own| own.is_confirmed() || own.is_open())
        || (undone.is_some() && definition.added_by.is_none());
    if (is_known && !is_changed) || state.allowed_repeats.iter().any(|allowed| allowed == name) {
        return Ok(None);
    }
    let Some(mut earlier) = closest(view, new, is_changed || is_resent)? else { return Ok(None) };
    if can_resend(view, new, &earlier)? {
        earlier.retry_hold = match (&earlier.ledger, &earlier.sender) {
            (Some(task), None) => reversals::since_turn(view, task, &earlier.step, definition)?,
            _ => reversals::in_ledger(view, &earlier, definition)?,
        };
    }
    Ok(Some(earlier))
}

/// Returns the outstanding effect that a new one resends under its key.
pub(super) fn resent_entry(
    view: &View,
    state: &StepState,
    new: NewEffect<'_>,
) -> Result<Option<SupersededEffect>, DecideError> {
    match repeated_entry(view, state, new)? {
        Some(earlier) if can_resend(view, new, &earlier)? => Ok(Some(earlier)),
        _ => Ok(None),
    }
}

/// Returns true if the provider deduplicates a repeat, and the sender can no longer use the key.
fn can_resend(
    view: &View,
    new: NewEffect<'_>,
    earlier: &SupersededEffect,
) -> Result<bool, DecideError> {
    let is_retry = new.step.call.is_some()
        && !new.is_opaque()
        && [new.class, earlier.class] == [EffectClass::Idempotent; 2]
        && new.has_handler_of(earlier)
        && new.has_request_of(earlier)
        && earlier.name == new.name
        && earlier.retry_hold.is_none()
        && !earlier.is_manual
        && !earlier.is_copied;
    if !is_retry
        || !can_take_key(view, &new.step.plan.id, new.name)?
        || view.latest_receipt_key(earlier)?.is_some()
        || view.match_of(earlier)?.is_some_and(Match::is_inherited)
    {
        return Ok(false);
    }
    match (&earlier.sender, &earlier.ledger) {
        (Some(sender), _) => Ok(sender.round > 0),
        (None, Some(task)) => Ok(matches!(view.get(&view.key_of(task, Key::Header))?,
            Some(Record::Header(header)) if header.state.is_final())),
        (None, None) => {
            view.require_steps([&earlier.step])?;
            Ok(view.step(&earlier.step).is_ok_and(|state| state.is_withdrawn()))
        }
    }
}

/// Returns true unless a step's effect has, or may have, been sent under its own key.
pub(super) fn can_take_key(view: &View, step: &StepId, name: &str) -> Result<bool, DecideError> {
    let own = view.effects(step)?.remove(name);
    Ok(own.is_none_or(|it| !it.is_confirmed() && !it.may_have_been_sent()))
}

/// Returns a hold if a new effect may repeat an outstanding one.
pub(crate) fn hold_repeat(
    view: &View,
    state: &StepState,
    new: NewEffect<'_>,
    now: Time,
) -> Result<Option<Hold>, DecideError> {
    let Some(earlier) = repeated_entry(view, state, new)? else { return Ok(None) };
    if can_resend(view, new, &earlier)? {
        return Ok(None);
    }
    hold_for(view, new, earlier, now).map(Some)
}

/// Builds the hold of a new effect that may repeat an earlier one.
pub(super) fn hold_for(
    view: &View,
    new: NewEffect<'_>,
    earlier: SupersededEffect,
    now: Time,
) -> Result<Hold, DecideError> {
    let NewEffect { name, request_sha256, .. } = new;
    let (task, step) = earlier.sent_by(view.task());
    let sender = if earlier.is_local() { step.to_string() } else { format!("{task}/{step}") };
    let receipt = view.latest_receipt_key(&earlier)?;
    let owner = earlier.ledger.as_ref().map(|it| view.header_of(it)).transpose()?.flatten();
    let is_unsaved = owner.and_then(|it| it.turn()).is_some_and(|it| it.is_unsaved);
    let message = format!(
        "{} may repeat an earlier one: step `{sender}` {} {} request{}",
        if is_declared(name) { "its side effect".to_owned() } else { format!("effect `{name}`") },
        match receipt {
            _ if earlier.is_manual => "was completed by an operator, who may have sent",
            Some(_) => "sent",
            None => "may have sent",
        },
        match new.has_request_of(&earlier) {
            _ if new.is_opaque() => "a",
            true => "the same",
            false => "a different",
        },
        if is_unsaved { ", which the conversation's state does not record" } else { "" },
    );
    let (name, key) = (name.to_owned(), earlier.key.clone());
    let request_sha256 = Some(request_sha256.to_owned());
    let mut hold = Hold {
        effect: Some(HeldEffect { name, key, request_sha256, requests: None }),
        repeats: Some(Box::new(earlier)),
        ..Hold::new(HoldReason::EffectChanged, message, now)
    };
    let advice = hold.repeat_advice(view.task(), receipt.is_some());
    hold.message.extend(advice.map(|it| format!(". {it}")));
    Ok(hold)
}

/// Returns the outstanding effect that a new one most likely repeats.
fn closest(
    view: &View,
    new: NewEffect<'_>,
    only_identical: bool,
) -> Result<Option<SupersededEffect>, DecideError> {
    let (is_call, removed) = (new.step.call.is_some(), &view.header()?.lineage().removed_call);
    let is_removed = |it: &SupersededEffect| {
        let replaces = |call: &Call| call.may_replace.contains(&it.handler);
        (is_call && Some(&it.step) == removed.as_ref())
            || new.step.call.as_ref().is_some_and(replaces)
    };
    let mut similar = view.outstanding_effects(|it| {
        new.is_comparable(it)
            && (new.has_handler_of(it) || (is_call && new.has_request_of(it)) || is_removed(it))
    })?;
    if similar.iter().any(|it| it.args_sha256.is_some()) {
        let args = args_digest(view, new.step, &*view.step(&new.step.plan.id)?)?;
        similar.retain(|it| {
            it.args_sha256.is_none() || it.args_sha256 == args || new.has_request_of(it)
        });
    }
    let own = similar.iter().filter(|it| it.is_local() || it.is_recovered());
    view.require_steps(own.map(|it| &it.step))?;
    similar.retain(|it| new.has_request_of(it) || (!only_identical && may_replace(view, new, it)));
    similar.retain(|it| !it.is_local() || it.step == new.step.plan.id || !will_reuse(view, it));
    let rank = |it: &SupersededEffect| {
        let is_failed = it.class == EffectClass::Idempotent && it.receipt.is_none();
        (!new.has_request_of(it), !new.has_handler_of(it), is_failed, it.at)
    };
    if !similar.iter().any(|it| new.has_request_of(it)) {
        // The code may have moved an effect out of the child task that has inherited it.
        let may_be_changed = is_call
            && !only_identical
            && !similar.iter().any(|it| it.ledger.is_none() && new.has_handler_of(it));
        // A function that had not completed does for its own input what its siblings have done.
        let unfinished = view.header()?.lineage().finishes_work.then(|| view.meta()).transpose()?;
        let is_sibling = |it: &SupersededEffect| {
            let kind = it.sender.as_ref().and_then(|sender| sender.kind.as_ref());
            unfinished.is_some_and(|own| kind.is_none_or(|kind| *kind == own.kind))
        };
        let inherited = view.inherited_effects(|it| {
            let is_same = new.has_request_of(it) && (is_call || new.has_handler_of(it));
            let is_changed = may_be_changed && new.has_handler_of(it) && !is_sibling(it);
            new.is_comparable(it) && (is_same || is_changed)
        })?;
        let is_repeat =
            |it: &SupersededEffect| new.has_request_of(it) || may_replace(view, new, it);
        similar.extend(inherited.into_iter().filter(is_repeat));
    }
    similar.sort_by_key(rank);
    first_standing(view, similar)
}

/// Returns the first entry whose effect has not been undone.
fn first_standing(
    view: &View,
    entries: Vec<SupersededEffect>,
) -> Result<Option<SupersededEffect>, DecideError> {
    // The entries may come from thousands of tasks, and the first one nearly always stands.
    let mut undone = view.undone_entries(entries.first())?;
    if entries.first().is_some_and(|it| undone.contains(&it.key)) {
        undone = view.undone_entries(&entries)?;
    }
    Ok(entries.into_iter().find(|it| !undone.contains(&it.key)))
}

/// Returns true if an effect may be a changed version of an earlier one.
fn may_replace(view: &View, new: NewEffect<'_>, earlier: &SupersededEffect) -> bool {
    let is_same_name = earlier.name == new.name;
    if earlier.is_local() && earlier.step == new.step.plan.id {
        return is_same_name || !earlier.exact_only;
    }
    let is_collected = earlier.sender.is_some() && !earlier.is_recovered();
    let is_other_step = earlier.step != new.step.plan.id && view.definition(&earlier.step).is_ok();
    // All declared effects share a name, so it does not relate a planned step to another step.
    // A task that reads another task's ledger is itself part of the new run.
    let is_unrelated = new.step.added_by.is_none()
        && earlier.ledger.is_none()
        && (is_collected || (is_declared(new.name) && is_other_step));
    (is_same_name || is_declared(new.name)) && !earlier.exact_only && !is_unrelated
}

/// Returns true if the step that sent an effect is running again unchanged. Its siblings in a
/// fan-out do not repeat it.
fn will_reuse(view: &View, earlier: &SupersededEffect) -> bool {
    view.definition(&earlier.step).is_ok_and(|definition| definition.revised == earlier.revised)
        && view.step(&earlier.step).is_ok_and(|state| !state.is_settled())
}

/// Gives a call the receipt of an identical effect instead of a hold, unless the step that sent it
/// may still use that receipt. Then there may be two intended effects.
pub(crate) fn reuse(
    view: &View,
    step: &StepId,
    hold: &Hold,
) -> Result<Option<Decision>, DecideError> {
    let (Some(held), Some(earlier)) = (&hold.effect, hold.repeats.as_deref()) else {
        return Ok(None);
    };
    let definition = view.definition(step)?;
    let is_identical = held.request_sha256.as_ref() == Some(&earlier.request_sha256)
        && earlier.handler == definition.plan.uses.as_str()
        && !is_opaque(definition, &held.name);
    if !is_identical || definition.call.is_none() || earlier.receipt.is_none() || earlier.is_manual
    {
        return Ok(None);
    }
    if earlier.is_recovered() || view.match_of(earlier)?.is_some_and(Match::is_inherited) {
        return Ok(None);
    }
    view.require_steps([&earlier.step])?; // below, an error means that there is no such step
    let is_unused = match (&earlier.sender, &earlier.ledger) {
        // Without a rewind, the sender is in use unless this task is a fork or a restart of it.
        (Some(sender), None) if sender.round == 0 => {
            view.step(&earlier.step).is_err() || view.step(&earlier.step)?.children.is_none()
        }
        (Some(sender), _) => sender.round > 0,
        (None, Some(_)) => false,
        (None, None) if view.step(&earlier.step).is_err() => true,
        (None, None) => {
            view.step(&earlier.step)?.is_withdrawn() || !view.is_current_effect(earlier)?
        }
    };
    is_unused.then(|| decide(view, step, held, earlier, Answer::Keep)).transpose()
}

/// Returns a hold as it applies now. If another step has taken the receipt of its effect since, an
/// identical effect that is still outstanding stands in.
pub(crate) fn refreshed(view: &View, step: &StepId, hold: &Hold) -> Result<Hold, DecideError> {
    let Some(earlier) = hold.repeats.as_deref() else { return Ok(hold.clone()) };
    let is_same = |it: &SupersededEffect| {
        (&it.handler, &it.name, &it.request_sha256)
            == (&earlier.handler, &earlier.name, &earlier.request_sha256)
            && it.receipt.is_some() == earlier.receipt.is_some()
    };
    let mut same = view.outstanding_effects(is_same)?;
    same.extend(view.inherited_effects(is_same)?);
    if same.iter().any(|it| it.key == earlier.key) {
        return Ok(hold.clone());
    }
    view.require_steps(same.iter().filter(|it| it.is_local()).map(|it| &it.step))?;
    same.retain(|it| !it.is_local() || (it.step != *step && !will_reuse(view, it)));
    let repeats = first_standing(view, same)?.map(Box::new).or_else(|| hold.repeats.clone());
    Ok(Hold { repeats, ..hold.clone() })
}

/// Applies `keep` or `send_also` to a step that [`hold_repeat`] held.
pub(crate) fn decide(
    view: &View,
    step: &StepId,
    held: &HeldEffect,
    earlier: &SupersededEffect,
    answer: Answer,
) -> Result<Decision, DecideError> {
    let own = view.effects(step)?.remove(&held.name);
    let generation = own.map_or(1, |own| own.generation + u32::from(own.is_confirmed()));
    let receipt = match answer {
        Answer::Keep if view.reported_outcome(earlier)? == Some(ReportedOutcome::NotApplied) => {
            let why = format!("effect `{}` did not happen; answer `send_also`", earlier.key);
            return Err(CommandRejection::AnswerNotApplicable { answer, why }.into());
        }
        Answer::Keep => Some(stored_receipt(view, view.latest_receipt_key(earlier)?)?),
        _ => None,
    };
    let remains = match held.request_sha256.as_ref() == Some(&earlier.request_sha256) {
        true => is_in_other_branch(view, step, earlier)?.then_some(Remainder::Similar),
        false if earlier.is_local() && earlier.step == *step => {
            let is_kept_call = receipt.is_some() && view.definition(step)?.call.is_some();
            is_kept_call.then_some(Remainder::Identical)
        }
        false if !takes_place_of(view, step, earlier)? => Some(Remainder::Similar),
        false => receipt.as_ref().map(|_| Remainder::Identical),
    };
    let sent_request = match receipt {
        Some(_) => {
            let (sha256, shown) =
                (earlier.request_sha256.clone(), requests::of_entry(view, earlier)?);
            Some(Box::new(SentRequest { sha256, shown }))
        }
        None => None,
    };
    let mut decision = Decision::from(Change::RepeatDecided(RepeatDecided {
        step: step.clone(),
        name: held.name.clone(),
        generation,
        request_sha256: held.request_sha256.clone().unwrap_or_default(),
        earlier: Box::new(earlier.clone()),
        receipt_sha256: receipt.as_ref().map(digest),
        remains,
        takes_key: receipt.is_some(),
        sent_request,
    }));
    let key = Key::Receipt(step.clone(), held.name.clone(), generation);
    decision.payloads.extend(receipt.map(|receipt| (key, Record::Payload(receipt))));
    Ok(decision)
}

/// Returns true if a step is where a changed version of another step's effect is to be expected.
/// A decision about any other step says nothing about that version, which may still come.
fn takes_place_of(
    view: &View,
    step: &StepId,
    earlier: &SupersededEffect,
) -> Result<bool, DecideError> {
    if earlier.ledger.is_some() {
        // A former child task runs beside its replacement.
        let was_child = view.meta()?.parent.as_ref().is_some_and(|it| !it.detached);
        return Ok((view.header()?.is_child || !was_child) && !is_below_other_step(view, earlier)?);
    }
    if view.step(step)?.round > 1 && earlier.sender.is_none() {
        return Ok(false); // it already existed beside the earlier one
    }
    if view.names(&Key::Order(0))?.len() == 1 {
        return Ok(true); // one function, or one step, has added all others
    }
    Ok(match planned_steps(view.definitions()?, [&earlier.step, step]) {
        [Some(planned), own] => own == Some(planned),
        // The earlier step belongs to the source of a fork.
        [None, _] => view.definition(step)?.added_by.is_none() && was_planned(view, earlier)?,
    })
}

/// Returns false if another step may have added the sender of an effect, and may do so again.
fn was_planned(view: &View, earlier: &SupersededEffect) -> Result<bool, DecideError> {
    let Some((task, _)) = sender_of(&earlier.key) else { return Ok(false) };
    Ok(view.definition_of(&task, &earlier.step)?.is_some_and(|it| it.added_by.is_none()))
}

/// Returns true if another part of a plan has sent the same request as `step`, and may run again.
fn is_in_other_branch(
    view: &View,
    step: &StepId,
    earlier: &SupersededEffect,
) -> Result<bool, DecideError> {
    let is_call = view.definition(step)?.call.is_some();
    // A call can take a collected receipt without a decision, so that receipt must be used up.
    if earlier.ledger.is_some() && !(is_call && earlier.sender.is_some()) {
        return is_below_other_step(view, earlier);
    }
    if is_call || !earlier.is_local() {
        return Ok(false);
    }
    Ok(match planned_steps(view.definitions()?, [&earlier.step, step]) {
        [Some(planned), own] => own != Some(planned),
        // A fork may have yet to add the earlier step.
        [None, own] => own == Some(step),
    })
}

/// Returns true if an entry of an ancestor's ledger may belong to another step of that ancestor's
/// plan than this task does.
fn is_below_other_step(view: &View, earlier: &SupersededEffect) -> Result<bool, DecideError> {
    let (Some(owner), Some(link)) = (&earlier.ledger, &view.meta()?.parent) else {
        return Ok(false);
    };
    let Some(depth) = link.ancestors.iter().position(|it| it == owner) else { return Ok(false) };
    let planned = view.get(&view.key_of(owner, Key::Order(0)))?;
    if !matches!(planned, Some(Record::Names(steps)) if steps.len() > 1) {
        return Ok(false);
    }
    let child = link.ancestors.get(depth + 1).unwrap_or(view.task());
    let Some(Record::Meta(meta)) = view.get(&view.key_of(child, Key::Meta))? else {
        return Ok(true);
    };
    let Some(link) = &meta.parent else { return Ok(true) };
    let [planned, own] =
        planned_steps(view.definitions_of(owner)?, [&earlier.step, &link.position.step]);
    Ok(planned.is_none() || planned != own)
}

/// Returns the steps of the plan that are, or have added, these steps.
fn planned_steps<'v>(all: Vec<&'v Definition>, of: [&'v StepId; 2]) -> [Option<&'v StepId>; 2] {
    let steps = all.into_iter().filter(|it| it.step_group() == StepGroup::Main);
    let adders = BTreeMap::from_iter(steps.map(|it| (&it.plan.id, it.added_by.as_ref())));
    of.map(|step| {
        let chain = std::iter::successors(Some(step), |it| *adders.get(it)?);
        // An ID can be reused by a step that its earlier owner had added.
        chain.take(adders.len()).last().filter(|it| adders.contains_key(it))
    })
}

fn stored_receipt(view: &View, key: Option<Key>) -> Result<Payload, DecideError> {
    Ok(match key.map(|key| view.get(&key)).transpose()?.flatten() {
        Some(Record::Payload(receipt)) => receipt.clone(),
        _ => Payload::Inline(Value::Null),
    })
}

/// Returns true if running a held step would send its request in spite of a receipt: its handler
/// records no intent, or would not recognise an operator's output. The calls of a function are
/// matched one by one instead.
fn sends_when_run(view: &View, definition: &Definition, hold: &Hold) -> Result<bool, DecideError> {
    let Some(held) = &hold.effect else { return Ok(false) };
    let is_manual = match &hold.repeats {
        Some(earlier) => earlier.is_manual,
        None => view.effects(&definition.plan.id)?.get(&held.name).is_some_and(|it| it.is_manual),
    };
    let resends =
        held.name == MAIN_EFFECT && definition.plan.effect_class() == EffectClass::Idempotent;
    Ok((is_manual || resends) && (definition.call.is_some() || !definition.plan.function))
}

/// Returns true if `keep` would complete a step without the steps that its earlier run had added.
fn loses_steps(view: &View, step: &StepId, hold: &Hold) -> Result<bool, DecideError> {
    let definition = view.definition(step)?;
    let sender = hold.effect.as_ref().and_then(|held| sender_of(&held.key));
    let is_completed = definition.call.is_none() && sends_when_run(view, definition, hold)?;
    let Some((task, sender)) = sender.filter(|_| is_completed) else { return Ok(false) };
    let steps = view.definitions_of(&task)?;
    Ok(steps.iter().any(|it| it.added_by.as_ref().is_some_and(|by| by.as_str() == sender)))
}

/// Completes a step with the receipt that it keeps, if its handler must not run.
pub(crate) fn complete_from_receipt(
    view: &View,
    step: &StepId,
    hold: &Hold,
    decision: &mut Decision,
) -> Result<(), DecideError> {
    let definition = view.definition(step)?;
    if !sends_when_run(view, definition, hold)? {
        return Ok(());
    }
    if loses_steps(view, step, hold)? {
        let why = "the earlier run added steps, which its receipt does not contain; rewind with \
                   the earlier input, or answer `send_also`"
            .to_owned();
        return Err(CommandRejection::AnswerNotApplicable { answer: Answer::Keep, why }.into());
    }
    let name = hold.effect.as_ref().map_or(MAIN_EFFECT, |held| &held.name);
    let key = match (&hold.repeats, view.effects(step)?.get(name)) {
        (Some(earlier), _) => view.latest_receipt_key(earlier)?,
        (None, Some(own)) => own.receipt_key(step, name),
        (None, None) => None,
    };
    let done = transitions::succeeded(definition, &*view.step(step)?, stored_receipt(view, key)?);
    decision.changes.extend(done.changes);
    decision.payloads.extend(done.payloads);
    Ok(())
}

/// Finishes the `effect_changed` holds of any decision: a receipt that can be reused replaces its
/// hold, and every other hold shows both requests. `sent` is the request of an intent.
pub(crate) fn finish_holds(
    view: &View,
    decision: &mut Decision,
    sent: Option<&Payload>,
) -> Result<(), DecideError> {
    let is_unfinished = |change: &Change| {
        matches!(change, Change::StepHeld { hold, .. } if hold.reason == HoldReason::EffectChanged
            && hold.effect.as_ref().is_some_and(|held| held.requests.is_none()))
    };
    while let Some(index) = decision.changes.iter().position(is_unfinished) {
        let Change::StepHeld { step, mut hold } = decision.changes.remove(index) else { break };
        if let Some(mut reused) = reuse(view, &step, &hold)? {
            complete_from_receipt(view, &step, &hold, &mut reused)?;
            decision.changes.splice(index..index, reused.changes);
            decision.payloads.extend(reused.payloads);
            continue;
        }
        let compared = requests::compare(view, &step, &hold, &decision.payloads, sent)?;
        let name = hold.effect.as_ref().map_or(MAIN_EFFECT, |held| &held.name);
        let comparison = match is_opaque(view.definition(&step)?, name) {
            true => OPAQUE_ADVICE.to_owned(),
            false => compared.describe(),
        };
        hold.message = format!("{}. {comparison}", hold.message);
        hold.effect.iter_mut().for_each(|held| held.requests = Some(Box::new(compared.clone())));
        hold.refuses_keep = loses_steps(view, &step, &hold)?;
        decision.changes.insert(index, Change::StepHeld { step, hold });
    }
    Ok(())
}
