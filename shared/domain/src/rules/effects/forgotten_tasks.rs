//! Compares effects with those of a detached task whose start the code has forgotten.
//!
//! Such a task leaves a link among the [retry keys](RetryKey), which all later tasks of the job
//! find. It may pay at any time, also after an operator has retried it, and it cannot find those
//! tasks itself. So they compare in both directions:
//!
//! | First to send a request | The second is held because |
//! | --- | --- |
//! | the forgotten task | the later task [reads its effects](find) |
//! | a later task | it [lists its key](keys_to_share) in the forgotten task before it sends |
//!
//! If both start at once, each misses the other. So the later task [reads again](is_overtaken)
//! after it has listed its key, and gives way. If the server stops before that, the next attempt
//! [finds what was missed](missed).

use std::collections::BTreeSet;

use super::assessment::input_digest;
use super::cancelled_calls::{SEARCHED_TASKS_MAX, recent_calls};
use super::repeats::NewEffect;
use super::retry_lookup::{self, Retried};
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::state::event::{Change, LineageChange};
use crate::state::record::{
    ContinuationStage, Definition, Effect, EffectClass, EffectStatus, Header, Key, KeyHolder,
    MAIN_EFFECT, Record, RequestId, RetryKey, StepGroup, StepStatus, TaskState, effect_key,
};
use crate::state::superseded::RetryHold;
use crate::state::view::View;

/// Begins the key of a link. Task IDs and the names of effects never contain `~`.
const LINK: &str = "~link/";
/// The number of forgotten tasks that an effect is compared with, latest first.
const LINKS_MAX: usize = 8;

/// All links are listed under one request, so that one record has them.
fn link_request() -> RequestId {
    RequestId::new("", LINK, "")
}

/// Returns the link that accompanies the key of a [start](super::repeated_starts).
pub(super) fn link(start: &RetryKey) -> RetryKey {
    RetryKey { request: link_request(), key: format!("{LINK}{}", start.key), ..start.clone() }
}

/// Returns the forgotten tasks that precede a call.
fn roots(view: &View, call: &Definition) -> Result<Vec<TaskId>, DecideError> {
    if !view.header()?.has_retry_keys() || call.call.is_none() {
        return Ok(Vec::new());
    }
    let sources = &view.header()?.lineage().key_sources;
    // The code that has started a task had not forgotten it.
    let is_starter = |task: &TaskId| {
        task == view.task() || sources.iter().any(|it| it.task == *task && it.call.is_some())
    };
    let mut links = retry_lookup::find_all(view, &call.plan.id, &link_request(), usize::MAX)?;
    links.retain(|Retried { key, .. }| !is_starter(&key.task));
    links.sort_by_key(|it| std::cmp::Reverse(it.key.at));
    let tasks = links.iter().filter_map(|it| TaskId::parse(it.key.key.strip_prefix(LINK)?).ok());
    let mut seen = BTreeSet::new();
    Ok(tasks.filter(|it| seen.insert(it.clone())).take(LINKS_MAX).collect())
}

/// A forgotten task, or one that it has started.
struct Member<'v> {
    task: TaskId,
    header: &'v Header,
    calls: Vec<&'v Definition>,
}

fn members<'v>(view: &'v View, call: &Definition) -> Result<Vec<Member<'v>>, DecideError> {
    let (roots, mut all) = (roots(view, call)?, Vec::new());
    view.require(roots.iter().map(|it| view.key_of(it, Key::Header)))?;
    for root in roots {
        let (mut tasks, mut found) = (vec![root], Vec::new());
        for index in 0..SEARCHED_TASKS_MAX {
            let Some(task) = tasks.get(index).cloned() else { break };
            let Some(header) = view.header_of(&task)? else { continue };
            let has_work = header.effects + header.children > 0 || !header.state.is_final();
            let calls = if has_work { recent_calls(view, &task)? } else { Vec::new() };
            tasks.extend(header.continued().map(|it| it.task.clone()));
            let starts = calls.iter().filter(|it| it.plan.uses.children().is_some());
            for start in starts.take(SEARCHED_TASKS_MAX.saturating_sub(tasks.len())) {
                tasks.push(view.child_of_call(&task, &start.plan.id)?);
            }
            found.push(Member { task, header, calls });
        }
        // The calls of a forgotten task do not repeat each other.
        if !tasks.contains(view.task()) {
            all.extend(found);
        }
    }
    Ok(all)
}

fn effect_of<'v>(
    view: &'v View,
    task: &TaskId,
    step: &StepId,
    name: &str,
) -> Result<Option<&'v Effect>, DecideError> {
    Ok(match view.get(&view.key_of(task, Key::Effects(step.clone())))? {
        Some(Record::Effects(effects)) => effects.get(name),
        _ => None,
    })
}

/// Returns the key of a call's effect, unless that has not been sent. The claim of an idempotent
/// call implies an effect that is not recorded yet, with the request that `claimed` returns.
fn key_of(
    view: &View,
    (task, call): (&TaskId, &Definition),
    name: &str,
    claimed: impl FnOnce() -> Result<Option<String>, DecideError>,
) -> Result<Option<RetryKey>, DecideError> {
    let step = &call.plan.id;
    let effect = effect_of(view, task, step, name)?;
    let (class, request_sha256) = match effect {
        // A call that has taken the receipt of another one has sent nothing.
        Some(it) if it.is_confirmed() && it.reused_key.is_some() && !it.is_retry => {
            return Ok(None);
        }
        Some(it) if it.is_open() || it.is_confirmed() => {
            (it.class, Some(it.sent_sha256().to_owned()))
        }
        _ if name == MAIN_EFFECT
            && call.plan.effect_class() == EffectClass::Idempotent
            && view.get(&view.key_of(task, Key::Claim(step.clone())))?.is_some() =>
        {
            (EffectClass::Idempotent, claimed()?)
        }
        _ => return Ok(None),
    };
    let at = view.header()?.changed_at;
    Ok(request_sha256.filter(|_| call.step_group() == StepGroup::Main).map(|request_sha256| {
        RetryKey {
            request: RequestId::new(call.plan.uses.as_str(), name, &request_sha256),
            args: None,
            request_sha256,
            key: effect
                .map_or_else(|| effect_key(task, step, name, 1), |it| it.key(task, step, name)),
            task: task.clone(),
            step: step.clone(),
            at,
            call: None,
            child_call: None,
            class: Some(class).filter(|it| *it != EffectClass::Idempotent),
            summary: None,
            hold: Some(RetryHold::Unchecked),
            has_succeeded: effect.is_some_and(Effect::is_confirmed),
        }
    }))
}

/// Names the mark of an effect that has held a later one. It is not the key's own holder, because
/// the forgotten task may still retry under that key.
fn mark(key: &RetryKey) -> KeyHolder {
    KeyHolder::new(&key.task, &key.step, &format!("{LINK}{}", key.key))
}

/// Returns the keys of identical effects of forgotten tasks that have not held another one yet.
pub(super) fn find(view: &View, new: NewEffect<'_>) -> Result<Vec<RetryKey>, DecideError> {
    let mut keys = Vec::new();
    for Member { task, mut calls, .. } in members(view, new.step)? {
        calls.retain(|it| it.plan.uses == new.step.plan.uses);
        view.require(calls.iter().flat_map(|it| {
            [Key::Effects, Key::Claim].map(|key| view.key_of(&task, key(it.plan.id.clone())))
        }))?;
        for call in calls {
            let is_same = call.plan.with == new.step.plan.with;
            let claimed = || Ok(is_same.then(|| new.request_sha256.to_owned()));
            if let Some(key) = key_of(view, (&task, call), new.name, claimed)?
                && key.request_sha256 == new.request_sha256
                && view.key_mark(&task, &mark(&key))?.is_none()
            {
                keys.push(key);
            }
        }
    }
    Ok(keys)
}

/// Returns true if a call is about to resend an idempotent effect under its own key.
pub(super) fn is_resending(view: &View, step: &StepId, name: &str) -> Result<bool, DecideError> {
    Ok(view.effects(step)?.get(name).is_some_and(|it| {
        matches!(it.status, EffectStatus::Uncertain { .. })
            && it.class == EffectClass::Idempotent
            && it.reused_key.is_none()
    }))
}

/// Returns the key of a forgotten task's effect that has not been compared with the identical one
/// which a call is resending. The earlier attempt has then ended before its key was listed.
pub(super) fn missed(view: &View, new: NewEffect<'_>) -> Result<Option<RetryKey>, DecideError> {
    let step = &new.step.plan.id;
    if !view.header()?.has_retry_keys()
        || !is_resending(view, step, new.name)?
        || view.step(step)?.allowed_repeats.iter().any(|allowed| allowed == new.name)
    {
        return Ok(None);
    }
    let Some(key) = find(view, new)?.into_iter().next() else { return Ok(None) };
    for Member { task, calls, .. } in members(view, new.step)? {
        for call in calls.into_iter().filter(|it| it.plan.uses == new.step.plan.uses) {
            if was_held(view, &task, &call.plan.id, new)? {
                return Ok(None);
            }
        }
    }
    Ok(Some(key))
}

/// Returns true if a forgotten task's call is or was held as a repeat of a request.
fn was_held(
    view: &View,
    task: &TaskId,
    call: &StepId,
    new: NewEffect<'_>,
) -> Result<bool, DecideError> {
    let Some(state) = view.state_of(task, call)? else { return Ok(false) };
    let is_allowed = state.allowed_repeats.iter().any(|allowed| allowed == new.name);
    if let StepStatus::Held { hold } = &state.status
        && let Some(earlier) = &hold.repeats
    {
        return Ok(earlier.request_sha256 == new.request_sha256);
    }
    Ok(match effect_of(view, task, call, new.name)? {
        Some(it) => {
            it.request_sha256 == new.request_sha256 && (is_allowed || it.reused_key.is_some())
        }
        None => is_allowed,
    })
}

/// Marks a key that [`find`] has returned, so that a further identical effect is a new one. A fork
/// cannot write to its source's partition.
pub(super) fn take(view: &View, key: &RetryKey) -> Option<Change> {
    let (holder, tasks) = (mark(key), [key.task.clone()].into());
    (key.task.partition() == view.task().partition())
        .then(|| LineageChange::KeyTaken { holder, tasks, is_resent: false }.into())
}

/// Returns the key of an effect that a call is about to send, for each forgotten task that may
/// still run.
pub fn keys_to_share(
    view: &View,
    step: &StepId,
    name: &str,
) -> Result<Vec<(TaskId, RetryKey)>, DecideError> {
    view.require_steps([step])?;
    let call = view.definition(step)?;
    let mut members = members(view, call)?;
    members.retain(|it| it.header.state != TaskState::Completed);
    if members.is_empty() {
        return Ok(Vec::new());
    }
    let key = own_key(view, call, name)?;
    Ok(members.into_iter().filter_map(|it| Some((it.task, key.clone()?))).collect())
}

/// Returns the forgotten tasks that are creating a task, with the call unless that is a successor.
/// The new task may have copied their keys already, so it needs a key listed once it exists.
pub fn pending_starts(
    view: &View,
    step: &StepId,
) -> Result<Vec<(TaskId, Option<StepId>)>, DecideError> {
    let mut pending = Vec::new();
    for Member { task, header, calls } in members(view, view.definition(step)?)? {
        if header.continued().is_some_and(|it| it.stage == ContinuationStage::Sealed) {
            pending.push((task.clone(), None));
        }
        let starts = calls.iter().filter(|it| it.plan.uses.children().is_some());
        for start in starts.take(SEARCHED_TASKS_MAX) {
            let children =
                view.state_of(&task, &start.plan.id)?.and_then(|it| it.children.as_ref());
            if children.is_some_and(|it| it.started < it.total && it.needs_work()) {
                pending.push((task.clone(), Some(start.plan.id.clone())));
            }
        }
    }
    Ok(pending)
}

fn own_key(view: &View, call: &Definition, name: &str) -> Result<Option<RetryKey>, DecideError> {
    let claimed = || input_digest(view, call, &*view.step(&call.plan.id)?).map(Some);
    key_of(view, (view.task(), call), name, claimed)
}

/// Returns true if a forgotten task has started the request that a call is about to send, and
/// neither has been held.
pub fn is_overtaken(view: &View, step: &StepId, name: &str) -> Result<bool, DecideError> {
    view.require_steps([step])?;
    let call = view.definition(step)?;
    if roots(view, call)?.is_empty() {
        return Ok(false);
    }
    let Some(own) = own_key(view, call, name)? else { return Ok(false) };
    let class = own.class.unwrap_or(EffectClass::Idempotent);
    let new = NewEffect { step: call, name, class, request_sha256: &own.request_sha256 };
    if is_resending(view, step, name)? {
        return Ok(missed(view, new)?.is_some());
    }
    let is_decided = |it: &Effect| {
        let is_first = it.status == EffectStatus::InFlight && !it.repeated;
        it.reused_key.is_some() || it.is_confirmed() || (it.is_open() && !is_first)
    };
    if view.step(step)?.allowed_repeats.iter().any(|allowed| allowed == name)
        || view.effects(step)?.get(name).is_some_and(is_decided)
    {
        return Ok(false);
    }
    Ok(find(view, new)?.iter().any(|it| it.key != own.key))
}
