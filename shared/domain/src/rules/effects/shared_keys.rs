//! Passes [retry keys](RetryKey) between the tasks of a job.
//!
//! | To | How |
//! | --- | --- |
//! | the next turn or generation, or a fork | copied |
//! | a parent | copied before it learns that its child task has ended |
//! | a child task | read in place, because copies would grow quadratically in a fan-out |

use super::requests::args_digest;
use super::reversals::{Activity, end_of, summarize};
use crate::error::DecideError;
use crate::plan::Join;
use crate::state::event::LineageChange;
use crate::state::record::{
    CARRIED_KEY_AGE_MAX, CARRIED_KEYS_MAX, CHILDREN_CHUNK, CallEnd, ChildPosition, Definition,
    Header, KeySource, MAIN_EFFECT, RetryKey, StepGroup, StepStatus, TaskState,
};
use crate::state::superseded::RetryHold;
use crate::state::view::View;

/// Returns the task's own keys that another task may retry, oldest first.
fn unexpired(view: &View) -> Result<Vec<RetryKey>, DecideError> {
    let (mut keys, now) = (view.all_retry_keys(view.task())?, view.header()?.changed_at);
    // The next cleanup releases what has been acquired since, so it is not a retry.
    keys.retain(|it| it.call.as_ref().is_none_or(|call| !call.function.is_cleanup()));
    keys.retain(|it| now <= it.at.after(CARRIED_KEY_AGE_MAX));
    Ok(keys.into_iter().cloned().collect())
}

/// Prepares keys for a task that does not read this one's calls.
pub(super) fn exported(view: &View, mut keys: Vec<RetryKey>) -> Result<Vec<RetryKey>, DecideError> {
    if keys.is_empty() {
        return Ok(keys);
    }
    let activity = Activity::of_task(view, view.task())?;
    for key in &mut keys {
        let is_own = key.task == *view.task();
        let step = key.reported_by().or(is_own.then_some(&key.step));
        let call = step.map(|it| view.definition_of(view.task(), it)).transpose()?.flatten();
        let failed_at = call.map(|it| end_of(view, view.task(), it)).transpose()?;
        let summary = key.summary.take().map(|it| *it).or(call.filter(|_| is_own).map(summarize));
        let mut summary = summary.unwrap_or_default();
        // A successful call's key is always held, and must not count as its own reversal.
        if !key.has_succeeded || call.is_some() {
            key.hold = activity.reversal(&summary, failed_at, call).or(key.hold.take());
        }
        if view.header()?.sensitive_in.is_some() {
            summary.values.clear(); // a short value could be guessed from its digest
        }
        (key.call, key.child_call, key.summary) = (None, None, Some(Box::new(summary)));
    }
    Ok(keys)
}

pub(super) fn held(key: RetryKey) -> RetryKey {
    RetryKey { hold: key.hold.clone().or(Some(RetryHold::Unchecked)), ..key }
}

/// Returns a task's sources for one that is not its child. Such tasks can start each other without
/// limit, so the tasks in between are not recorded.
fn distant_sources(header: &Header) -> Vec<KeySource> {
    let sources = header.lineage().key_sources.iter();
    let unexpired = sources.filter(|it| it.keys_until.is_some_and(|at| header.changed_at <= at));
    unexpired.map(|it| KeySource { call: None, ..it.clone() }).collect()
}

/// Returns the keys and the sources of the next turn or generation.
pub(crate) fn for_successor(view: &View) -> Result<(Vec<RetryKey>, Vec<KeySource>), DecideError> {
    let (mut keys, mut sources) = (unexpired(view)?, distant_sources(view.header()?));
    if keys.len() > CARRIED_KEYS_MAX {
        let keys_until = keys.drain(..).map(|it| it.at.after(CARRIED_KEY_AGE_MAX)).max();
        sources.push(KeySource { task: view.task().clone(), call: None, keys_until });
    }
    Ok((exported(view, keys)?, sources))
}

/// Returns the sources of the tasks that a step starts.
pub(crate) fn for_child(parent: &View, step: &Definition) -> Result<Vec<KeySource>, DecideError> {
    let header = parent.header()?;
    let mut sources = match step.plan.uses.children().is_some_and(|it| it.join == Join::None) {
        true => distant_sources(header),
        false => header.lineage().key_sources.clone(),
    };
    // A cancelled call leaves its keys when it ends.
    let has_keys =
        header.retry_keys > 0 || step.call.as_ref().is_some_and(|it| it.cancellations > 0);
    if step.call.is_some() && (has_keys || !sources.is_empty()) {
        sources.push(KeySource {
            task: parent.task().clone(),
            call: Some(step.plan.id.clone()),
            keys_until: has_keys.then(|| header.changed_at.after(CARRIED_KEY_AGE_MAX)),
        });
    }
    Ok(sources)
}

/// Returns the keys of a task that restores this one's calls, and lists their keys itself.
pub(crate) fn for_restored(view: &View) -> Result<Vec<RetryKey>, DecideError> {
    let keys = unexpired(view)?.into_iter().filter(|it| it.call.is_none());
    // The history does not show which keys child tasks have taken.
    Ok(match view.header()?.children {
        0 => keys.collect(),
        _ => keys.map(|it| RetryKey { child_call: None, ..held(it) }).collect(),
    })
}

/// Copies the keys of a task's sources for its fork, which cannot write to their partition.
pub(crate) fn for_fork(view: &View) -> Result<Vec<RetryKey>, DecideError> {
    let mut keys = Vec::new();
    for source in distant_sources(view.header()?) {
        let listed = view.all_retry_keys(&source.task)?.into_iter().cloned();
        keys.extend(listed.map(|it| RetryKey { call: None, child_call: None, ..held(it) }));
    }
    Ok(keys)
}

/// Returns false if neither a child task nor its descendants can leave a key.
pub fn may_leave_keys(child: &Header) -> bool {
    child.retry_keys > 0 || child.has_superseded || child.effects + child.children > 0
}

/// Returns false if [`keys_for_parent`] has nothing to read.
pub fn may_have_failed_calls(child: &Header) -> bool {
    child.retry_keys > 0 || child.has_superseded || may_have_open_effects(child)
}

fn may_have_open_effects(child: &Header) -> bool {
    child.effects > 0 && child.state != TaskState::Completed
}

/// Returns the keys of an ended child task's calls that have not succeeded.
pub fn keys_for_parent(child: &View) -> Result<Vec<RetryKey>, DecideError> {
    let (header, mut keys) = (child.header()?, unexpired(child)?);
    let mut entries = child.outstanding_effects(|it| it.exact_only || it.args_sha256.is_some())?;
    entries.retain(|it| it.ledger.is_none());
    // The calls that were open at its end are not listed anywhere.
    let mut open = if may_have_open_effects(header) { child.definitions()? } else { Vec::new() };
    open.retain(|it| it.call.is_some() && it.step_group() == StepGroup::Main);
    for call in open {
        let state = child.step(&call.plan.id)?;
        let is_listed = state.is_withdrawn()
            || matches!(state.status, StepStatus::Succeeded { .. })
            || keys.iter().any(|it| it.call.is_some() && it.step == call.plan.id);
        if state.effects == 0 || is_listed {
            continue;
        }
        let own = child.effects(&call.plan.id)?;
        for mut entry in child.work_of(std::slice::from_ref(&call.plan.id))?.effects {
            entry.args_sha256 =
                args_digest(child, call, &state)?.filter(|_| entry.name == MAIN_EFFECT);
            if !child.is_resent_elsewhere(&entry.step, &entry.name, &own[&entry.name])?
                && keys.iter().all(|it| it.key != entry.key)
                && entries.iter().all(|it| it.key != entry.key)
            {
                entries.push(entry);
            }
        }
    }
    keys.extend(entries.iter().map(|entry| {
        let key = RetryKey::of_entry(entry, child.task(), header.changed_at);
        let can_resend = entry.is_local() && entry.receipt.is_none() && key.class.is_none();
        if can_resend { key } else { held(key) }
    }));
    exported(child, keys)
}

/// Lists the keys of a child task whose end has yet to be recorded, or whose result the code has
/// discarded. After a rewind, the ledger has its effects instead.
pub(crate) fn from_child(
    view: &View,
    child: &ChildPosition,
    keys: &[RetryKey],
) -> Result<Option<LineageChange>, DecideError> {
    view.require_steps([&child.step])?;
    let (state, outcomes) =
        (view.step(&child.step)?, view.child_outcomes(&child.step, child.index)?);
    let offset = child.index % CHILDREN_CHUNK;
    let Some(children) = state.children.as_ref().filter(|it| it.rewound.is_none()) else {
        return Ok(None);
    };
    let is_open = children.open() > 0 && outcomes.get(offset).is_none();
    let is_discarded = CallEnd::of(&state).cancellation.is_some();
    if outcomes.start(offset) != child.start || !(is_open || is_discarded) {
        return Ok(None);
    }
    let succeeded = keys.iter().filter(|it| it.has_succeeded);
    view.require(succeeded.flat_map(|it| [it.request.record(), it.holder().record()]))?;
    let mut listed = Vec::new();
    for key in keys {
        // Each replay reports a discarded result again.
        let is_new = is_open || (key.has_succeeded && !view.has_listed(view.task(), key)?);
        listed.extend(
            is_new.then(|| RetryKey { child_call: Some(child.step.clone()), ..key.clone() }),
        );
    }
    Ok((!listed.is_empty()).then_some(LineageChange::KeysListed { keys: listed }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::ids::TaskId;
    use crate::state::record::{Key, Record, RequestId};
    use crate::time::Time;

    const DAY_MS: i64 = 24 * 3_600_000;

    /// Returns what passes on at `now`, of the keys that calls left at `times`.
    fn passed_on(times: impl Iterator<Item = i64>, now: i64) -> (Vec<i64>, Vec<KeySource>) {
        let request = RequestId::new("pay", "main", "digest");
        let keys = times.map(|at| {
            let key = json!({ "request": request, "request_sha256": "digest", "key": at.to_string(),
                "task": "t00-0000000000001", "step": "pay", "at": at });
            serde_json::from_value(key).unwrap()
        });
        let mut view = View::new(TaskId::parse("t00-0000000000000").unwrap());
        let header = Header { retry_keys: 1, ..Header::new(Time(now), 1, 0, None) };
        view.load(Key::Header, Some(Record::Header(header)), None);
        view.load(request.record(), Some(Record::RetryKeys(keys.collect())), None);
        while let Err(DecideError::MissingRecords(missing)) = for_successor(&view) {
            missing.into_iter().for_each(|key| view.load_absent(key));
        }
        let (keys, sources) = for_successor(&view).unwrap();
        (keys.into_iter().map(|it| it.at.0).collect(), sources)
    }

    #[test]
    fn a_thousand_keys_are_copied_for_thirty_days() {
        assert_eq!(passed_on((0..1_000).rev(), 1_000), (Vec::from_iter(0..1_000), vec![]));
        assert_eq!(passed_on(0..3, 30 * DAY_MS + 1).0, [1, 2]);
    }

    #[test]
    fn more_keys_are_read_in_place() {
        let (keys, sources) = passed_on(0..=1_000, 1_000);
        assert!(keys.is_empty());
        assert_eq!(sources[0].keys_until, Some(Time(30 * DAY_MS + 1_000)));
    }
}
