//! Matches a call with the [retry keys](crate::state::record::RetryKey) of failed ones.
//!
//! | The call has the failed call's handler, and | Result |
//! | --- | --- |
//! | the same request | it takes over the effect, and resends it under its key |
//! | the same request, which has since been confirmed | held |
//! | the same arguments, but other captured values | held |

use std::collections::BTreeSet;

use super::assessment::{claimed, input_digest};
use super::repeats::{self, NewEffect};
use super::requests::{self, args_digest};
use crate::error::DecideError;
use crate::ids::{StepId, TaskId, WorkerId};
use crate::state::event::{Change, Collected, IntentRecord, KeyReused, LineageChange};
use crate::state::hold::Hold;
use crate::state::record::{
    Claim, Definition, EffectClass, Key, MAIN_EFFECT, Phase, Record, RequestId, RetryKey, StepState,
};
use crate::state::superseded::{Match, Sender, SupersededEffect};
use crate::state::view::View;
use crate::time::Time;

fn has_failed_calls(
    view: &View,
    call: &Definition,
    class: EffectClass,
) -> Result<bool, DecideError> {
    let header = view.header()?;
    let is_listed = header.retry_keys > 0 || header.has_ledger();
    Ok(is_listed && class == EffectClass::Idempotent && call.call.is_some())
}

/// Returns true if an effect may be the retry of a failed call's.
fn may_retry(view: &View, state: &StepState, new: NewEffect<'_>) -> Result<bool, DecideError> {
    Ok(has_failed_calls(view, new.step, new.class)?
        && !state.allowed_repeats.iter().any(|allowed| allowed == new.name)
        && repeats::can_take_key(view, &new.step.plan.id, new.name)?)
}

/// Returns the oldest key with a request or arguments, of those whose failure the code had received
/// when it made the call. An identical call that it made before is a second intended effect.
fn retried_key<'v>(
    view: &'v View,
    new: NewEffect<'_>,
    sha256: &str,
) -> Result<Option<&'v RetryKey>, DecideError> {
    let (Some(function), Some(call)) = (new.step.called_by(), &new.step.call) else {
        return Ok(None);
    };
    let journals = [Some(function.clone()), function.cleanup_target()];
    let id = RequestId::new(new.step.plan.uses.as_str(), new.name, sha256);
    Ok(view.retry_keys(&id)?.into_iter().find(|it| {
        it.call.as_ref().is_none_or(|failed| {
            failed.position < call.seen
                && journals.iter().flatten().any(|it| *it == failed.function)
        })
    }))
}

/// Like [`hold`], for a declared idempotent effect, whose claim is its intent.
pub(crate) fn hold_at_claim(
    view: &View,
    definition: &Definition,
    state: &StepState,
    now: Time,
) -> Result<Option<Vec<Change>>, DecideError> {
    let class = definition.plan.effect_class();
    if !has_failed_calls(view, definition, class)? {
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
    if !may_retry(view, state, new)? || repeats::resent_entry(view, state, new)?.is_some() {
        return Ok(None);
    }
    let args_sha256 = args_digest(view, new.step, state)?.filter(|_| new.name == MAIN_EFFECT);
    let failed = match (retried_key(view, new, new.request_sha256)?, &args_sha256) {
        (Some(same), _) => is_confirmed_elsewhere(view, same, new.name)?.then_some(same),
        (None, Some(args)) => retried_key(view, new, args)?,
        (None, None) => None,
    };
    let Some(failed) = failed else { return Ok(None) };
    let entry = if failed.call.is_some() {
        let mut own = view.work_of(std::slice::from_ref(&failed.step))?.effects.into_iter();
        let Some(entry) = own.find(|it| it.key == failed.key) else { return Ok(None) };
        entry
    } else {
        carried_entry(view, failed, new)?
    };
    let earlier = SupersededEffect { args_sha256, ..entry };
    let collected = Collected { effects: vec![earlier.clone()], ..Collected::default() };
    let listed = LineageChange::EffectsCollected(collected).into();
    let (step, hold) = (new.step.plan.id.clone(), repeats::hold_for(view, new, earlier, now)?);
    Ok(Some(vec![listed, Change::StepHeld { step, hold }]))
}

/// Returns true if an earlier turn or generation has received a receipt since it passed a key on.
fn is_confirmed_elsewhere(view: &View, failed: &RetryKey, name: &str) -> Result<bool, DecideError> {
    let RetryKey { task, step, key, call: None, .. } = failed else { return Ok(false) };
    let Some(Record::Effects(effects)) =
        view.get(&view.key_of(task, Key::Effects(step.clone())))?
    else {
        return Ok(false);
    };
    Ok(effects.get(name).is_some_and(|it| it.is_confirmed() && it.key(task, step, name) == *key))
}

/// Describes the effect of an earlier turn or generation, which may have been deleted.
fn carried_entry(
    view: &View,
    failed: &RetryKey,
    new: NewEffect<'_>,
) -> Result<SupersededEffect, DecideError> {
    let RetryKey { task, step, key, request_sha256, at, .. } = failed.clone();
    let request = requests::find(view, Some(&task), &step, new.name, &request_sha256)?;
    Ok(SupersededEffect {
        step: step.clone(),
        revised: 0,
        handler: new.step.plan.uses.as_str().to_owned(),
        name: new.name.to_owned(),
        generation: 1,
        class: EffectClass::Idempotent,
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
    if !has_failed_calls(view, definition, definition.plan.effect_class())? {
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
    if !may_retry(view, state, new)? {
        return Ok(Vec::new());
    }
    let source = match repeats::resent_entry(view, state, new)? {
        Some(entry) => KeySource::of_entry(view, &entry),
        None => match retried_key(view, new, request_sha256)?.cloned() {
            Some(RetryKey { key, task, step, .. }) => KeySource { key, task, step, entry: None },
            None => return Ok(Vec::new()),
        },
    };
    take_key(view, &definition.plan.id, name, intent.clone(), source)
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
        || !repeats::can_take_key(view, step, &held.name)?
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
    };
    take_key(view, step, &held.name, intent, KeySource::of_entry(view, earlier)).map(Some)
}

/// The call whose key another one takes.
struct KeySource {
    key: String,
    task: TaskId,
    step: StepId,
    /// Its ledger entry, if it belongs to another task.
    entry: Option<Box<SupersededEffect>>,
}

impl KeySource {
    fn of_entry(view: &View, entry: &SupersededEffect) -> Self {
        let (task, step) = entry.sent_by(view.task());
        let foreign = (!entry.is_local()).then(|| Box::new(entry.clone()));
        Self { key: entry.key.clone(), task: task.clone(), step: step.clone(), entry: foreign }
    }
}

fn take_key(
    view: &View,
    taker: &StepId,
    name: &str,
    intent: IntentRecord,
    source: KeySource,
) -> Result<Vec<Change>, DecideError> {
    let KeySource { key, task, step, entry } = source;
    let mut changes = Vec::new();
    if task == *view.task() {
        let moved = LineageChange::EffectMoved { step: step.clone(), name: name.to_owned() };
        changes.push(moved.into());
    }
    let reused = KeyReused {
        step: taker.clone(),
        name: name.to_owned(),
        // No attempt of this step has sent it yet.
        intent: IntentRecord { attempt: 0, stored: false, ..intent },
        key,
        entry,
        from: is_earlier_in_series(view, &task)?.then_some((task, step)),
    };
    changes.push(LineageChange::KeyReused(Box::new(reused)).into());
    Ok(changes)
}

/// Returns true for another turn or generation of the same series. A fork's source is neither.
fn is_earlier_in_series(view: &View, task: &TaskId) -> Result<bool, DecideError> {
    let Some(series) = view.header()?.series().filter(|_| task != view.task()) else {
        return Ok(false);
    };
    Ok(matches!(view.get(&view.key_of(task, Key::Header))?, Some(Record::Header(header))
        if header.series() == Some(series) && header.lineage().superseded.is_none()))
}

/// Gives up an uncertain effect that a later turn or generation has resent, so that only that task
/// reports and undoes it.
pub(crate) fn give_up(
    view: &View,
    step: &StepId,
    name: &str,
    key: &str,
) -> Result<Option<LineageChange>, DecideError> {
    let is_held = is_open(view, step, name, key)?;
    // After a rewind, the step may be sending it again itself.
    let is_idle = view.header()?.phase != Phase::Main;
    let moved = || LineageChange::EffectMoved { step: step.clone(), name: name.to_owned() };
    Ok((is_held && is_idle).then(moved))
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
    let moved = holders.into_iter().map(|(step, name)| LineageChange::EffectMoved { step, name });
    Ok(moved.map(Change::from).collect())
}
