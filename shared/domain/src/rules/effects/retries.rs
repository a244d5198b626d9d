//! Matches a call with the [retry keys](crate::state::record::RetryKey) of failed ones.
//!
//! | The call has the failed call's handler, and | Result |
//! | --- | --- |
//! | the same request | it takes over the effect, and resends it under its key |
//! | the same request, which has since been confirmed | held |
//! | the same request, after an effect that may have [reversed](super::reversals) it | held |
//! | the same request, but another class | held |
//! | the same arguments, but another context | held |

use std::collections::BTreeSet;

use super::assessment::{claimed, input_digest};
use super::forgotten_tasks;
use super::repeats::{self, NewEffect};
use super::requests::{self, args_digest};
use super::retry_lookup::{self, Retried};
use super::reversals;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId, WorkerId};
use crate::plan::TREE_DEPTH_MAX;
use crate::state::event::{Change, Collected, IntentRecord, KeyReused, LineageChange};
use crate::state::hold::Hold;
use crate::state::record::{
    Claim, Definition, Effect, EffectClass, EffectStatus, HANDLER_EFFECT, Key, KeyHolder,
    MAIN_EFFECT, Record, RetryKey, StepState,
};
use crate::state::superseded::{Match, RetryHold, Sender, SupersededEffect};
use crate::state::view::{ReportedOutcome, View};
use crate::time::Time;

/// The reason that is recorded for an attempt which ends before it sends.
pub(crate) const MAY_REPEAT: &str = "its effect may repeat an earlier one";

fn has_failed_calls(view: &View, call: &Definition) -> Result<bool, DecideError> {
    let header = view.header()?;
    Ok((header.has_retry_keys() || header.has_ledger()) && call.call.is_some())
}

/// Returns true if an effect may be the retry of a failed call's.
fn may_retry(view: &View, state: &StepState, new: NewEffect<'_>) -> Result<bool, DecideError> {
    Ok(has_failed_calls(view, new.step)?
        && !state.allowed_repeats.iter().any(|allowed| allowed == new.name)
        && repeats::can_take_key(view, &new.step.plan.id, new.name)?)
}

/// Like [`hold`], for a declared idempotent effect, whose claim is its intent.
pub(crate) fn hold_at_claim(
    view: &View,
    definition: &Definition,
    state: &StepState,
    now: Time,
) -> Result<Option<Vec<Change>>, DecideError> {
    let class = definition.plan.effect_class();
    if class != EffectClass::Idempotent || !has_failed_calls(view, definition)? {
        return Ok(None);
    }
    let request_sha256 = &input_digest(view, definition, state)?;
    hold(view, state, NewEffect { step: definition, name: MAIN_EFFECT, class, request_sha256 }, now)
}

/// Holds a call that may be a retry but cannot reuse the key. The failed call's effect moves to the
/// ledger, where the operator's decision settles it.
pub(crate) fn hold(
    view: &View,
    state: &StepState,
    new: NewEffect<'_>,
    now: Time,
) -> Result<Option<Vec<Change>>, DecideError> {
    if let Some(held) = hold_rerun(view, new, now)? {
        return Ok(Some(held));
    }
    if let Some(key) = forgotten_tasks::missed(view, new)? {
        let entry = carried_entry(view, &key, new)?;
        let earlier = SupersededEffect { exact_only: true, retry_hold: key.hold.clone(), ..entry };
        let held = list_and_hold(view, new, earlier, now)?;
        return Ok(Some(forgotten_tasks::take(view, &key).into_iter().chain(held).collect()));
    }
    if !view.header()?.has_retry_keys()
        || !may_retry(view, state, new)?
        || repeats::resent_entry(view, state, new)?.is_some()
    {
        return Ok(None);
    }
    let args_sha256 = args_digest(view, new.step, state)?.filter(|_| new.name == MAIN_EFFECT);
    // A deployment may have changed the class of the step, and with it the name that it records.
    let declared = NewEffect { name: MAIN_EFFECT, ..new };
    let is_reclassified = new.class != EffectClass::Idempotent && requests::is_declared(new.name);
    let (found, sent, retry_hold) = match retry_lookup::find(view, new, new.request_sha256)? {
        Some(same) => match same.hold(view, new)? {
            None => return Ok(None),
            reason => (Some(same), new, reason),
        },
        None if let Some(args) = &args_sha256 => (retry_lookup::find(view, new, args)?, new, None),
        None if is_reclassified => {
            let found = retry_lookup::find(view, declared, &input_digest(view, new.step, state)?)?;
            (found, declared, None)
        }
        None => (None, new, None),
    };
    let forgotten = forgotten_tasks::find(view, new)?;
    let (failed, owner, sent) = match (&found, forgotten.first()) {
        (Some(found), _) => (found.key, Some(found.owner), sent),
        (None, Some(key)) => (key, None, new),
        (None, None) => return Ok(None),
    };
    let entry = if failed.call.is_some() && owner == Some(view.task()) {
        let mut own = view.work_of(std::slice::from_ref(&failed.step))?.effects.into_iter();
        let Some(entry) = own.find(|it| it.key == failed.key) else { return Ok(None) };
        entry
    } else {
        carried_entry(view, failed, sent)?
    };
    let earlier = SupersededEffect {
        exact_only: args_sha256.is_none(),
        args_sha256,
        retry_hold: retry_hold.or(failed.hold.clone()).or(Some(RetryHold::Unchecked)),
        ..entry
    };
    let taken = key_taken(view, failed.holder(), owner, false)?;
    let marked = forgotten.iter().find(|it| it.key == failed.key);
    let taken = taken.into_iter().chain(marked.and_then(|it| forgotten_tasks::take(view, it)));
    Ok(Some(taken.chain(list_and_hold(view, new, earlier, now)?).collect()))
}

/// Returns the key of an identical call that has succeeded, although the code has not learned that.
pub(crate) fn succeeded_key(
    view: &View,
    step: &Definition,
    request_sha256: &str,
) -> Result<Option<String>, DecideError> {
    for name in [MAIN_EFFECT, HANDLER_EFFECT] {
        let new = NewEffect { step, name, class: step.plan.effect_class(), request_sha256 };
        let listed = retry_lookup::find(view, new, request_sha256)?.map(|it| it.key.clone());
        let mut keys = listed.into_iter().chain(forgotten_tasks::find(view, new)?);
        if let Some(found) = keys.find(|it| it.has_succeeded) {
            return Ok(Some(found.key));
        }
    }
    Ok(None)
}

fn list_and_hold(
    view: &View,
    new: NewEffect<'_>,
    earlier: SupersededEffect,
    now: Time,
) -> Result<[Change; 2], DecideError> {
    let collected = Collected { effects: vec![earlier.clone()], ..Collected::default() };
    let (step, hold) = (new.step.plan.id.clone(), repeats::hold_for(view, new, earlier, now)?);
    Ok([LineageChange::EffectsCollected(collected).into(), Change::StepHeld { step, hold }])
}

/// Holds a call that would resend its own uncertain effect after a rewind or in a fork, although
/// the earlier run may have reversed that. The call gives up the key until an operator decides.
fn hold_rerun(
    view: &View,
    new: NewEffect<'_>,
    now: Time,
) -> Result<Option<Vec<Change>>, DecideError> {
    if new.class != EffectClass::Idempotent
        || new.step.call.is_none()
        || !view.header()?.has_superseded
    {
        return Ok(None);
    }
    let (task, step, name) = (view.task().clone(), new.step.plan.id.clone(), new.name.to_owned());
    let own = view.effects(&step)?.remove(&name);
    let Some(own) = own.filter(|it| {
        matches!(it.status, EffectStatus::Uncertain { .. })
            && it.request_sha256 == new.request_sha256
    }) else {
        return Ok(None);
    };
    let key = own.key(&task, &step, &name);
    let listed = view.outstanding_effects(|it| it.key == key && it.receipt.is_none())?;
    let Some(entry) = listed.into_iter().find(SupersededEffect::is_local) else { return Ok(None) };
    let Some(reason) = reversals::in_ledger(view, &entry, new.step)? else { return Ok(None) };
    let moved = LineageChange::EffectMoved { step: step.clone(), name, to: None }.into();
    let is_repeat =
        |it: &SupersededEffect| it.receipt.is_some() && it.request_id() == entry.request_id();
    if !view.outstanding_effects(is_repeat)?.is_empty() {
        // The earlier run has then sent it again, so the next attempt is matched with that receipt.
        return Ok(Some(vec![moved, Change::RetryScheduled { step, due: now }]));
    }
    let round = view.header()?.round;
    let earlier = SupersededEffect {
        request: requests::of_entry(view, &entry)?,
        sender: Some(Box::new(Sender { task, step: step.clone(), child: None, kind: None, round })),
        is_copied: false,
        retry_hold: Some(reason),
        ..entry
    };
    Ok(Some([moved].into_iter().chain(list_and_hold(view, new, earlier, now)?).collect()))
}

/// Marks a key in the tasks where other tasks could still find it.
fn key_taken<'t>(
    view: &View,
    holder: KeyHolder,
    tasks: impl IntoIterator<Item = &'t TaskId>,
    is_resent: bool,
) -> Result<Option<Change>, DecideError> {
    let is_shared = view.header()?.children > 0;
    let tasks = BTreeSet::from_iter(
        tasks.into_iter().filter(|it| is_shared || *it != view.task()).cloned(),
    );
    Ok((!tasks.is_empty()).then(|| LineageChange::KeyTaken { holder, tasks, is_resent }.into()))
}

/// Marks the key of a failed call that gets a receipt, so that a concurrent retry in another task
/// conflicts with this commit. Otherwise both tasks would undo the effect.
pub(crate) fn withdraw_key(
    view: &View,
    step: &StepId,
    name: &str,
    effect: &Effect,
) -> Result<Option<Change>, DecideError> {
    Ok(view.idle_holder(step, name, effect)?.map(|holder| {
        LineageChange::KeyTaken { holder, tasks: [view.task().clone()].into(), is_resent: false }
            .into()
    }))
}

/// Describes the effect of another task, which may have been deleted.
fn carried_entry(
    view: &View,
    failed: &RetryKey,
    new: NewEffect<'_>,
) -> Result<SupersededEffect, DecideError> {
    let RetryKey { task, step, key, request_sha256, at, .. } = failed.clone();
    let request = requests::find(view, Some(&task), &step, new.name, &request_sha256)?;
    // The key has the time at which its call or task ended.
    let at = match view.get(&view.key_of(&task, Key::Effects(step.clone())))? {
        Some(Record::Effects(effects)) => effects.get(new.name).map_or(at, |it| it.intended_at),
        _ => at,
    };
    Ok(SupersededEffect {
        step: step.clone(),
        revised: 0,
        handler: new.step.plan.uses.as_str().to_owned(),
        name: new.name.to_owned(),
        generation: 1,
        class: failed.class.unwrap_or(EffectClass::Idempotent),
        key,
        request_sha256,
        worker: WorkerId::new("unknown").expect("a valid name"),
        at,
        receipt: None,
        exact_only: false,
        sender: Some(Box::new(Sender { task, step, child: None, kind: None, round: 1 })),
        request,
        is_named: false,
        is_manual: false,
        is_copied: false,
        is_retry: false,
        args_sha256: None,
        retry_hold: None,
        ledger: None,
    })
}

/// Like [`reuse_key`], for a declared idempotent effect.
pub(crate) fn reuse_key_at_claim(
    view: &View,
    definition: &Definition,
    state: &StepState,
    claim: &Claim,
) -> Result<Vec<Change>, DecideError> {
    if definition.plan.effect_class() != EffectClass::Idempotent
        || !has_failed_calls(view, definition)?
    {
        return Ok(Vec::new());
    }
    reuse_key(view, definition, state, MAIN_EFFECT, &claimed(view, definition, state, claim)?)
}

/// Returns the changes that give an effect the key of the one that it retries, if any.
pub(super) fn reuse_key(
    view: &View,
    definition: &Definition,
    state: &StepState,
    name: &str,
    intent: &IntentRecord,
) -> Result<Vec<Change>, DecideError> {
    let (class, request_sha256) = (intent.class, intent.request_sha256.as_str());
    let new = NewEffect { step: definition, name, class, request_sha256 };
    if class != EffectClass::Idempotent || !may_retry(view, state, new)? {
        return Ok(Vec::new());
    }
    let source = match repeats::resent_entry(view, state, new)? {
        Some(entry) => EarlierCall::of_entry(view, &entry),
        None => match retry_lookup::find(view, new, request_sha256)? {
            Some(Retried { key, owner, .. }) => {
                let RetryKey { key, task, step, .. } = key.clone();
                EarlierCall { key, task, step, owner: Some(owner.clone()), entry: None }
            }
            None => return Ok(Vec::new()),
        },
    };
    take_key(view, &definition.plan.id, name, intent.clone(), source)
}

/// Returns true if the failed call of a held retry has turned out to have sent nothing. Either
/// answer then sends the request.
pub(crate) fn is_ruled_out(view: &View, hold: &Hold) -> Result<bool, DecideError> {
    let Some(earlier) = hold.repeats.as_deref().filter(|_| hold.may_be_retry()) else {
        return Ok(false);
    };
    Ok(view.reported_outcome(earlier)? == Some(ReportedOutcome::NotApplied))
}

/// Applies `keep` to a call that [`hold`] held, unless the failed call has a receipt by now. The
/// operator has decided that both make the same request, so the call resends it.
pub(crate) fn keep(
    view: &View,
    step: &StepId,
    hold: &Hold,
) -> Result<Option<Vec<Change>>, DecideError> {
    let (Some(held), Some(earlier)) = (&hold.effect, hold.repeats.as_deref()) else {
        return Ok(None);
    };
    if !hold.may_be_retry()
        || view.latest_receipt_key(earlier)?.is_some()
        || !(repeats::can_take_key(view, step, &held.name)?
            || forgotten_tasks::is_resending(view, step, &held.name)?)
        || view.match_of(earlier)? == Some(Match::Taken)
        || (earlier.is_local() && !is_open(view, &earlier.step, &held.name, &earlier.key)?)
    {
        return Ok(None);
    }
    let intent = IntentRecord {
        class: earlier.class,
        request_sha256: held.request_sha256.clone().unwrap_or_default(),
        stored: false,
        attempt: 0,
        worker: earlier.worker.clone(),
        principal: None,
        target: None,
        says: None,
        is_manual: false,
        key: None,
    };
    take_key(view, step, &held.name, intent, EarlierCall::of_entry(view, earlier)).map(Some)
}

/// The call whose key another one takes.
struct EarlierCall {
    key: String,
    task: TaskId,
    step: StepId,
    /// The task that lists its retry key, unless it is in a ledger.
    owner: Option<TaskId>,
    /// Its ledger entry, if it belongs to another task.
    entry: Option<Box<SupersededEffect>>,
}

impl EarlierCall {
    fn of_entry(view: &View, entry: &SupersededEffect) -> Self {
        let (task, step) = entry.sent_by(view.task());
        let foreign = (!entry.is_local()).then(|| Box::new(entry.clone()));
        Self {
            key: entry.key.clone(),
            task: task.clone(),
            step: step.clone(),
            owner: None,
            entry: foreign,
        }
    }
}

fn take_key(
    view: &View,
    taker: &StepId,
    name: &str,
    intent: IntentRecord,
    source: EarlierCall,
) -> Result<Vec<Change>, DecideError> {
    let EarlierCall { key, task, step, owner, entry } = source;
    let is_transferred = task != *view.task() && is_in_same_job(view, &task)?;
    let marked = owner.iter().chain(is_transferred.then_some(&task));
    let mut changes =
        Vec::from_iter(key_taken(view, KeyHolder::new(&task, &step, &key), marked, true)?);
    if task == *view.task() {
        let moved =
            LineageChange::EffectMoved { step: step.clone(), name: name.to_owned(), to: None };
        changes.push(moved.into());
    }
    let reused = KeyReused {
        step: taker.clone(),
        name: name.to_owned(),
        // No attempt of this step has sent it yet.
        intent: IntentRecord { attempt: 0, stored: false, ..intent },
        key,
        entry,
        from: is_transferred.then_some((task, step)),
    };
    changes.push(LineageChange::KeyReused(Box::new(reused)).into());
    Ok(changes)
}

/// Returns false for a fork's source, and for a task that has been deleted or replaced.
fn is_in_same_job(view: &View, task: &TaskId) -> Result<bool, DecideError> {
    Ok(task.partition() == view.task().partition()
        && view.header_of(task)?.is_some_and(|it| it.lineage().superseded.is_none())
        && job_of(view, task)? == job_of(view, view.task())?)
}

/// Returns the first task of a job, or the mailbox of its conversation.
fn job_of<'v>(view: &'v View, mut task: &'v TaskId) -> Result<&'v TaskId, DecideError> {
    for _ in 0..TREE_DEPTH_MAX {
        let Some(header) = view.header_of(task)? else { break };
        task = header.series().unwrap_or(task);
        let Some(Record::Meta(meta)) = view.get(&view.key_of(task, Key::Meta))? else { break };
        let Some(link) = &meta.parent else { break };
        task = &link.ancestors[0];
    }
    Ok(task)
}

/// Transfers an uncertain effect to the task that has resent it, which reports and undoes it.
pub(crate) fn transfer(
    view: &View,
    step: &StepId,
    name: &str,
    key: &str,
    to: &TaskId,
) -> Result<Option<LineageChange>, DecideError> {
    let Some(effect) = view.effects(step)?.remove(name) else { return Ok(None) };
    let is_resent = effect.key(view.task(), step, name) == key
        && view.is_resent_elsewhere(step, name, &effect)?;
    Ok(is_resent.then(|| LineageChange::EffectMoved {
        step: step.clone(),
        name: name.to_owned(),
        to: Some(to.clone()),
    }))
}

/// Returns true if a step of this task has an uncertain effect with a key.
fn is_open(view: &View, step: &StepId, name: &str, key: &str) -> Result<bool, DecideError> {
    let effect = view.effects(step)?.remove(name);
    Ok(effect.is_some_and(|it| it.is_open() && it.key(view.task(), step, name) == key))
}

/// Takes from a rewound task's steps the effects that the tasks which it replaces have resent.
/// Otherwise a rerun and the collected entry would both account for the same effect.
pub(crate) fn moved_to_collected(
    view: &View,
    collected: &[SupersededEffect],
) -> Result<Vec<Change>, DecideError> {
    let mut holders = BTreeSet::new();
    for effect in collected.iter().filter(|it| it.is_retry) {
        let keys = view.retry_key_shard(&effect.request_id().record())?.iter();
        let failed = keys.filter(|it| it.key == effect.key && it.call.is_some());
        let ledger = view.superseded()?.into_iter().flat_map(|list| &list.effects);
        let rewound = ledger.filter(|it| {
            it.key == effect.key && it.is_local() && it.receipt.is_none() && !it.is_copied
        });
        let steps = failed.map(|it| &it.step).chain(rewound.map(|it| &it.step));
        holders.extend(steps.map(|step| (step.clone(), effect.name.clone())));
    }
    let moved =
        holders.into_iter().map(|(step, name)| LineageChange::EffectMoved { step, name, to: None });
    Ok(moved.map(Change::from).collect())
}
