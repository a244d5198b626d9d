//! Carries out the [ledger's verdict](super::ledger) on an effect, or an operator's answer.

use serde_json::Value;

use super::holds;
use super::ledger::{self, Judgement, NewEffect, Verdict};
use super::lost::{self, LostEffects};
use super::requests;
use crate::canonical::digest_of as digest;
use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, TaskId};
use crate::plan::EffectClass;
use crate::rules::decision::Decision;
use crate::rules::steps::transitions;
use crate::state::event::{
    Change, IntentRecord, KeyReused, LineageChange, Remainder, RepeatDecided,
};
use crate::state::hold::{Answer, Hold};
use crate::state::ledger::{EarlierEffect, Entry, EntryStatus, Holder};
use crate::state::record::{
    Definition, Effect, Key, MAIN_EFFECT, Payload, Record, SentRequest, StepState,
};
use crate::state::view::View;
use crate::time::Time;

/// The reason that is recorded for an attempt which ends before it sends.
pub(super) const MAY_REPEAT: &str = "its effect may repeat an earlier one";

/// What a step with a declared effect does next.
pub(crate) enum Next {
    /// It runs after these changes.
    Run(Decision),
    /// It is held, or completes with a receipt.
    Instead(Decision),
}

/// Matches the declared effect of a step that is about to run. Its worker gets the key and the
/// receipt with the claim, and an idempotent one records no intent.
pub(crate) fn before_claim(
    view: &View,
    step: &Definition,
    state: &StepState,
    input: &Value,
    lost: Option<&LostEffects>,
    now: Time,
) -> Result<Next, DecideError> {
    let (id, class) = (&step.plan.id, step.plan.effect_class());
    let own = if state.effects > 0 { view.effects(id)?.remove(MAIN_EFFECT) } else { None };
    let has_own = own.as_ref().is_some_and(|own| own.is_open() || own.is_confirmed());
    let is_intent = step.is_claim_intent();
    if class == EffectClass::None || !(has_own || is_intent) {
        return Ok(Next::Run(Decision::unchanged()));
    }
    let request_sha256 = &digest(&*step.request(input));
    let new =
        NewEffect { step, state, name: MAIN_EFFECT, class, input, request: None, request_sha256 };
    let Judgement { verdict, notes } = ledger::judge(view, new)?;
    let held = |hold| Next::Instead(Change::StepHeld { step: id.clone(), hold }.into());
    // The handler would send its request in spite of a receipt. That is harmless only under a key
    // that the provider deduplicates, and needed only if a step has more than its output.
    let with_receipt = |mut decision: Decision, receipt: Option<&Payload>, sent_as| {
        let must_run = step.call.is_none() || step.plan.workspace;
        match receipt.filter(|_| is_intent && !(must_run && sent_as == EffectClass::Idempotent)) {
            Some(receipt) => {
                decision.append(transitions::succeeded(step, state, receipt.clone()));
                Next::Instead(decision)
            }
            None => Next::Run(decision),
        }
    };
    let mut next = match (verdict, own) {
        (Verdict::Own { is_stale }, Some(own)) => {
            match holds::of_own(view, new, &own, is_stale, now)? {
                Some(hold) => held(hold),
                None if own.is_confirmed() && (is_stale || own.class != class) => {
                    let reused = Vec::from_iter(is_stale.then(|| reuse_own(new)));
                    with_receipt(
                        reused.into(),
                        own_receipt(view, id, MAIN_EFFECT, &own)?,
                        own.class,
                    )
                }
                None => Next::Run(Decision::unchanged()),
            }
        }
        (Verdict::Own { .. } | Verdict::Send, _) => {
            let SetAside { mut changes, generation } = set_aside(view, new)?;
            if let Some(lost) = lost {
                changes.extend(lost::before_claim(view, new, generation, lost, now)?);
            }
            match changes.last() {
                Some(Change::StepHeld { .. }) => Next::Instead(changes.into()),
                _ => Next::Run(changes.into()),
            }
        }
        (Verdict::Retry(entry), _) => Next::Run(take_key(view, new, entry)?.into()),
        (Verdict::Take(entry), _) => with_receipt(
            take_receipt(view, new, entry)?,
            ledger::receipt(view, entry)?.as_ref(),
            entry.class,
        ),
        (Verdict::Wait(entry), _) => held(holds::waiting(view, entry, now, now)),
        (Verdict::Hold(entry), _) => held(holds::of_repeat(view, new, entry, now)?),
    };
    let (Next::Run(decision) | Next::Instead(decision)) = &mut next;
    decision.payloads.extend(notes);
    Ok(next)
}

/// Returns the hold that a claim would lead to, so that an approved step need not wait for one.
pub(crate) fn hold_before_run(
    view: &View,
    step: &Definition,
    state: &StepState,
    input: &Value,
    now: Time,
) -> Result<Option<Hold>, DecideError> {
    let (Next::Run(decision) | Next::Instead(decision)) =
        before_claim(view, step, state, input, None, now)?;
    Ok(decision.changes.into_iter().find_map(|change| match change {
        Change::StepHeld { hold, .. } => Some(hold),
        _ => None,
    }))
}

/// Returns the change with which a step takes the receipt of its own earlier run.
pub(super) fn reuse_own(new: NewEffect<'_>) -> Change {
    Change::ReceiptReused {
        step: new.step.plan.id.clone(),
        name: new.name.to_owned(),
        request_sha256: new.request_sha256.to_owned(),
        sent_request: None,
    }
}

fn own_receipt<'v>(
    view: &'v View,
    step: &StepId,
    name: &str,
    own: &Effect,
) -> Result<Option<&'v Payload>, DecideError> {
    Ok(match own.receipt_key(step, name).map(|key| view.get(&key)).transpose()?.flatten() {
        Some(Record::Payload(receipt)) => Some(receipt),
        _ => None,
    })
}

/// The changes that free an effect's name, and the generation that it then has.
pub(super) struct SetAside {
    pub changes: Vec<Change>,
    pub generation: u32,
}

/// Sets aside the effect that a step has recorded under a name. It stays in the ledger.
pub(super) fn set_aside(view: &View, new: NewEffect<'_>) -> Result<SetAside, DecideError> {
    let (step, name) = (new.step.plan.id.clone(), new.name.to_owned());
    let Some(own) = view.effects(&step)?.remove(&name) else {
        return Ok(SetAside { changes: Vec::new(), generation: 1 });
    };
    let generation = own.generation + 1;
    let change = if own.is_confirmed() {
        Change::EffectReopened { step, name, generation, is_ruled_out: false, is_set_aside: true }
    } else if own.is_open() {
        LineageChange::EffectMoved { step, name, to: None }.into()
    } else {
        return Ok(SetAside { changes: Vec::new(), generation: own.generation });
    };
    Ok(SetAside { changes: vec![change], generation })
}

/// Makes a step the sender of an uncertain effect, which it then resends under its key.
pub(super) fn take_key(
    view: &View,
    new: NewEffect<'_>,
    entry: &Entry,
) -> Result<Vec<Change>, DecideError> {
    let mut changes = set_aside(view, new)?.changes;
    let mut from = None;
    match entry.sender() {
        Some(sender) if sender.task != *view.task() => {
            from = Some((sender.task.clone(), sender.step.clone()));
        }
        Some(sender) if sender.step != new.step.plan.id => {
            changes.extend(
                transfer(view, &sender.step, &sender.name, &entry.key, None)?.map(Change::from),
            );
        }
        Some(_) | None => {}
    }
    let intent =
        IntentRecord::without_attempt(entry.class, new.request_sha256, entry.worker.clone());
    let (step, name) = (new.step.plan.id.clone(), new.name.to_owned());
    let reused = KeyReused { step, name, intent, key: entry.key.clone(), from };
    changes.push(LineageChange::KeyReused(Box::new(reused)).into());
    Ok(changes)
}

/// Takes an uncertain effect from a step, because another one resends it. `to` is the task of that
/// one, if it has already done so.
pub(crate) fn transfer(
    view: &View,
    step: &StepId,
    name: &str,
    key: &str,
    to: Option<&TaskId>,
) -> Result<Option<LineageChange>, DecideError> {
    let effect = view.effects(step)?.remove(name);
    let Some(effect) = effect.filter(|it| it.is_open() && it.key(view.task(), step, name) == key)
    else {
        return Ok(None);
    };
    let is_moved = to.is_none() || view.is_resent_elsewhere(step, name, &effect)?;
    Ok(is_moved.then(|| LineageChange::EffectMoved {
        step: step.clone(),
        name: name.to_owned(),
        to: to.cloned(),
    }))
}

/// Confirms a step's effect with the receipt of an entry, or with null if that has none.
pub(super) fn take_receipt(
    view: &View,
    new: NewEffect<'_>,
    entry: &Entry,
) -> Result<Decision, DecideError> {
    let receipt = ledger::receipt(view, entry)?.unwrap_or(Payload::Inline(Value::Null));
    let SetAside { mut changes, generation } = set_aside(view, new)?;
    let shown = requests::of_entry(view, entry)?;
    let earlier = holds::describe(view, new, entry);
    // A call's effect stays one of its own job's, unless another copy has sent it.
    let fork = view.job()?.fork;
    let sender = entry.sender().or(entry.holders.first());
    let origin =
        sender.filter(|it| it.fork != fork || new.step.call.is_none()).map(|it| it.task.clone());
    changes.push(Change::RepeatDecided(RepeatDecided {
        receipt_sha256: Some(digest(&receipt)),
        takes_key: true,
        sent_request: Some(Box::new(SentRequest { sha256: entry.request_sha256.clone(), shown })),
        origin,
        ..decided(new, generation, earlier)
    }));
    let key = Key::Receipt(new.step.plan.id.clone(), new.name.to_owned(), generation);
    Ok(Decision { changes, payloads: vec![(key, Record::Payload(receipt))] })
}

fn decided(new: NewEffect<'_>, generation: u32, earlier: EarlierEffect) -> RepeatDecided {
    RepeatDecided {
        step: new.step.plan.id.clone(),
        name: new.name.to_owned(),
        generation,
        request_sha256: new.request_sha256.to_owned(),
        remains: (earlier.request_sha256 != new.request_sha256).then_some(Remainder::Identical),
        earlier: Box::new(earlier),
        receipt_sha256: None,
        takes_key: false,
        sent_request: None,
        origin: None,
    }
}

/// The consequences of an answer to an `effect_changed` hold.
pub(crate) enum Answered {
    /// The step runs again, and sends no new effect.
    Kept(Decision),
    /// The step completes with this receipt, because its handler must not run.
    Completed(Decision, Payload),
    /// The step sends an effect besides one that was sent at this time.
    SendsAlso(Decision, Option<Time>),
    /// The effect cannot be kept, because it has since been undone.
    Undone(String),
}

/// Extends a decision that keeps an effect. A step that would send it if it ran is completed.
fn keep(
    view: &View,
    new: NewEffect<'_>,
    is_manual: bool,
    key: &str,
    decision: Decision,
    receipt: Option<&Payload>,
) -> Result<Answered, DecideError> {
    if !holds::sends_when_run(new, is_manual) {
        return Ok(Answered::Kept(decision));
    }
    if holds::loses_steps(view, new.step, key)? {
        let why = "the earlier run added steps, which its receipt does not contain; rewind with \
                   the earlier input, or answer `send_also`";
        let (answer, why) = (Answer::Keep, why.to_owned());
        return Err(CommandRejection::AnswerNotApplicable { answer, why }.into());
    }
    Ok(Answered::Completed(decision, receipt.cloned().unwrap_or(Payload::Inline(Value::Null))))
}

/// Lets a step send a new generation of its own confirmed effect.
fn reopened(new: NewEffect<'_>, own: &Effect) -> Change {
    Change::EffectReopened {
        step: new.step.plan.id.clone(),
        name: new.name.to_owned(),
        generation: own.generation + 1,
        is_ruled_out: false,
        is_set_aside: false,
    }
}

/// Keeps the receipt of a step's own effect for a changed request. `shown` is the earlier request.
fn kept_for(new: NewEffect<'_>, own: &Effect, shown: Option<String>) -> Change {
    Change::ReceiptReused {
        step: new.step.plan.id.clone(),
        name: new.name.to_owned(),
        request_sha256: new.request_sha256.to_owned(),
        sent_request: Some(Box::new(SentRequest { sha256: own.sent_sha256().to_owned(), shown })),
    }
}

/// Several steps can be held for one effect, but it stands for only one of them.
fn describe_taker(
    view: &View,
    new: NewEffect<'_>,
    entry: &Entry,
) -> Result<Option<String>, DecideError> {
    Ok(ledger::taker(view, new.step, new.state, entry)?.map(|Holder { task, step, .. }| {
        let key = &entry.key;
        format!("step `{task}/{step}` has since taken effect `{key}`; answer `send_also` or `stop`")
    }))
}

/// Applies `keep` or `send_also`.
pub(crate) fn answer(
    view: &View,
    step: &Definition,
    state: &StepState,
    hold: &Hold,
    answer: Answer,
) -> Result<Answered, DecideError> {
    let id = &step.plan.id;
    let Some(held) = &hold.effect else { return Ok(Answered::Kept(Decision::unchanged())) };
    let own = view.effects(id)?.remove(&held.name).filter(Effect::is_confirmed);
    let entry = view.entry_of_key(&held.key)?;
    let declared = step.plan.effect_class();
    let new = NewEffect {
        step,
        state,
        name: &held.name,
        class: match entry {
            Some(entry) if !crate::state::record::is_declared(&held.name) => entry.class,
            _ => declared,
        },
        input: view.step_input(step, state)?,
        request: None,
        request_sha256: held.request_sha256.as_deref().unwrap_or_default(),
    };
    let is_keep = answer == Answer::Keep;
    let refuse = |why: String| Err(CommandRejection::AnswerNotApplicable { answer, why }.into());
    if is_keep && entry.is_some_and(|entry| entry.status == EntryStatus::Undone) {
        return Ok(Answered::Undone(held.key.clone()));
    }
    let is_manual = entry.map(|it| it.is_manual).or(own.as_ref().map(|it| it.is_manual));
    let kept = |decision, receipt| {
        keep(view, new, is_manual.unwrap_or(false), &held.key, decision, receipt)
    };
    if let Some(own) = own.filter(|own| own.key(view.task(), id, &held.name) == held.key) {
        if !is_keep {
            return Ok(Answered::SendsAlso(reopened(new, &own).into(), Some(own.intended_at)));
        }
        let shown = held.requests.as_ref().and_then(|it| it.earlier.clone());
        let reused = kept_for(new, &own, shown);
        return kept(reused.into(), own_receipt(view, id, &held.name, &own)?);
    }
    let is_resent = entry.zip(hold.repeats.as_ref()).is_some_and(|(now, shown)| now.at != shown.at);
    if is_resent && !is_keep {
        // The operator has not seen this intent, so the step looks it up again.
        return Ok(Answered::SendsAlso(Decision::unchanged(), None));
    }
    let Some(earlier) =
        entry.map(|it| holds::describe(view, new, it)).or(hold.repeats.as_deref().cloned())
    else {
        return Ok(Answered::SendsAlso(Decision::unchanged(), None));
    };
    match entry.filter(|_| is_keep) {
        Some(entry) if let Some(why) = describe_taker(view, new, entry)? => return refuse(why),
        Some(entry) if new.can_resend(view, entry) => {
            return Ok(Answered::Kept(take_key(view, new, entry)?.into()));
        }
        Some(entry) if entry.stands() => {
            return kept(take_receipt(view, new, entry)?, ledger::receipt(view, entry)?.as_ref());
        }
        // A retry of an effect that was not sent is the first request.
        Some(_) if hold.may_be_retry() => {}
        Some(_) => {
            return refuse(format!("effect `{}` did not happen; answer `send_also`", held.key));
        }
        None if is_keep => {
            return refuse(format!(
                "effect `{}` has been deleted with its task; answer `send_also` or `stop`",
                held.key
            ));
        }
        None => {}
    }
    let SetAside { mut changes, generation } = set_aside(view, new)?;
    let sent_at = earlier.at;
    changes.push(Change::RepeatDecided(decided(new, generation, earlier)));
    Ok(Answered::SendsAlso(changes.into(), Some(sent_at)))
}
