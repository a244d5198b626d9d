//! Checks a detached task against an identical one whose start the code has forgotten.
//!
//! A turn or child task can start a detached task, and then [not return](super::child_repeats).
//! That task may pay at any later time, so its start leaves a [retry key](RetryKey). The next
//! identical start takes the key. Its task runs, but its effects wait until the earlier task has
//! ended and the engine has listed that one's keys. Holding the start itself would let a harmless
//! task block an interrupted conversation.

use super::forgotten_tasks;
use super::repeats::NewEffect;
use super::retry_lookup::{self, Retried};
use super::shared_keys::{exported, held};
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::plan::{EffectClass, Join};
use crate::rules::decision::Decision;
use crate::state::event::{Change, LineageChange};
use crate::state::record::{CallKind, Definition, RepeatedStart, RequestId, RetryKey, StepGroup};
use crate::state::superseded::start_digest;
use crate::state::view::View;

/// Stands for the name of an effect, which never contains `~`.
const START: &str = "~start";

fn is_detached(call: &Definition) -> bool {
    call.plan.uses.children().is_some_and(|it| it.join == Join::None)
}

/// Returns the digest of the detached or child task that a call starts, if it starts one.
fn digest(call: &Definition) -> Option<String> {
    let plan = call.plan.uses.children()?;
    let is_start = call.call.is_some()
        && !call.is_call(CallKind::Continue)
        && call.step_group() == StepGroup::Main;
    is_start.then(|| start_digest(&plan.plan.kind, &plan.input(&call.plan.with)))
}

/// Returns a key for each detached task that an ended task has started, which is that task's ID,
/// and a link to it (see `forgotten_tasks`).
pub fn keys_of_starts(task: &View) -> Result<Vec<RetryKey>, DecideError> {
    let mut keys = Vec::new();
    for call in task.definitions()?.into_iter().filter(|it| is_detached(it)) {
        let (step, Some(request_sha256)) = (&call.plan.id, digest(call)) else { continue };
        if task.step(step).is_ok_and(|it| it.children.is_some() && !it.is_withdrawn()) {
            keys.push(held(RetryKey {
                request: RequestId::new(call.plan.uses.as_str(), START, &request_sha256),
                args: None,
                request_sha256,
                key: task.child_of_call(task.task(), step)?.to_string(),
                task: task.task().clone(),
                step: step.clone(),
                at: task.header()?.changed_at,
                call: None,
                child_call: None,
                class: None,
                summary: None,
                hold: None,
                has_succeeded: true,
            }));
        }
    }
    keys.extend(Vec::from_iter(keys.iter().map(forgotten_tasks::link)));
    exported(task, keys)
}

fn find<'v>(view: &'v View, step: &StepId) -> Result<Option<Retried<'v>>, DecideError> {
    if !view.header()?.has_retry_keys() {
        return Ok(None);
    }
    let step = view.definition(step)?;
    let Some(request_sha256) = &digest(step) else { return Ok(None) };
    let new = NewEffect { step, name: START, class: EffectClass::Irreversible, request_sha256 };
    retry_lookup::find(view, new, request_sha256)
}

/// Returns the earlier task that the one which a step starts may repeat.
pub(crate) fn for_child(
    parent: &View,
    step: &StepId,
) -> Result<Option<RepeatedStart>, DecideError> {
    let earlier = find(parent, step)?.and_then(|it| TaskId::parse(&it.key.key).ok());
    Ok(earlier.map(RepeatedStart::of))
}

/// Uses up the key once the step's task exists, so that a further start is a new one. A child task
/// leaves it, because it may be cancelled while it waits, and then be called again.
pub(crate) fn take_key(view: &View, step: &StepId) -> Result<Option<Change>, DecideError> {
    if !is_detached(view.definition(step)?) {
        return Ok(None);
    }
    Ok(find(view, step)?.map(|Retried { key, owner, .. }| {
        let (holder, tasks) = (key.holder(), [owner.clone()].into());
        LineageChange::KeyTaken { holder, tasks, is_resent: false }.into()
    }))
}

/// Lists keys of the earlier task, except those that this one finds in its job already. A second
/// copy would hold a second call.
pub(crate) fn list_keys(
    view: &View,
    keys: &[RetryKey],
    is_last: bool,
) -> Result<Decision, DecideError> {
    let header = view.header()?;
    if header.lineage().unchecked_start().is_none() || header.state.is_final() {
        return Ok(Decision::unchanged());
    }
    let sources = header.lineage().key_sources.iter().filter(|it| it.keys_until.is_some());
    let sources = Vec::from_iter(sources.map(|it| &it.task));
    let records = keys.iter().flat_map(|it| [it.request.record(), it.holder().record()]);
    let tasks = || sources.iter().map(|it| &**it);
    view.require(records.flat_map(|key| tasks().map(move |it| view.key_of(it, key.clone()))))?;
    let (ledger, mut new) = (view.outstanding_effects(|_| true)?, Vec::new());
    for key in keys {
        let mut is_known = ledger.iter().any(|it| it.key == key.key);
        for task in tasks() {
            is_known |= view.has_listed(task, key)?;
        }
        new.extend((!is_known).then(|| key.clone()));
    }
    let listed = (!new.is_empty()).then_some(LineageChange::KeysListed { keys: new });
    let changes = listed.into_iter().chain(is_last.then_some(LineageChange::StartChecked));
    Ok(Vec::from_iter(changes.map(Change::from)).into())
}
