//! Removes ended tasks after their retention: blobs, files for people, index entries, records,
//! events; and what submissions that were given up have left.
//!
//! A task ceases to exist in one commit that guards and removes its header, so a rewind either wins
//! or finds no task. Its events go last. Until then the store rejects a new task with the same ID.

mod children;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use standfast_domain::commit::{CommitId, IndexChange, Scope};
use standfast_domain::ids::TaskId;
use standfast_domain::rules::TimerKind;
use standfast_domain::state::index::{TIMERS, TimerEntry, entries, time_key};
use standfast_domain::state::record::{Header, Key, Record};
use standfast_domain::time::Span;
use standfast_engine::EngineError;
use standfast_engine::blobs::BlobError;
use standfast_engine::commands::children::is_displaced;
use standfast_engine::ports::{BATCH_MAX, StoreError};

use crate::context::{PeriodicTask, SchedulerContext};
use crate::index_scan;

/// Due entries of one partition that one round looks through.
const ROUND_MAX: usize = BATCH_MAX;
/// How long a task whose removal failed is left alone.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The retention duty.
#[derive(Default)]
pub(crate) struct Retention {
    deferred: BTreeMap<String, Duration>,
}

impl PeriodicTask for Retention {
    const NAME: &'static str = "retention";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        let engine = &shared.engine;
        let monotonic = engine.clock().monotonic();
        self.deferred.retain(|_, until| *until > monotonic);
        let before = Some(time_key(engine.now().await?.after(Span::from_millis(1))));
        let own = |member: &String| {
            let kind = TimerEntry::parse(member).map(|entry| entry.kind);
            matches!(kind, Some(TimerKind::Remove | TimerKind::Creation))
                && !self.deferred.contains_key(member)
        };
        let partitions = shared.partitions();
        let due =
            index_scan::until_enough(engine, partitions, TIMERS, before, ROUND_MAX, own).await?;
        for member in due {
            let Some(entry) = TimerEntry::parse(&member) else { continue };
            let removed = match entry.kind {
                TimerKind::Remove => remove(shared, &entry, &member).await,
                TimerKind::Creation => remove_failed_creation(shared, &entry.task, &member).await,
                TimerKind::Retry
                | TimerKind::Hold
                | TimerKind::Remind
                | TimerKind::GiveUp
                | TimerKind::Queue
                | TimerKind::Deadline
                | TimerKind::Start
                | TimerKind::Expiry
                | TimerKind::Lease => continue,
            };
            if let Err(error) = removed {
                if !engine.store_monitor().is_healthy() {
                    return Err(error); // not this task's trouble: no need to leave it alone
                }
                tracing::warn!(task = %entry.task, %error, "failed to remove a task; retrying");
                self.deferred.insert(member, monotonic + RETRY_DELAY);
            }
        }
        Ok(())
    }
}

/// Removes all about an ended task. The timer's entry goes last, so that a crash on the way
/// leads back here.
async fn remove(
    shared: &SchedulerContext,
    timer: &TimerEntry,
    member: &str,
) -> Result<(), EngineError> {
    let task = &timer.task;
    // Without a header, an earlier removal was interrupted.
    let (mut may_have_children, mut due) = (true, timer.due);
    if let Some((header, version)) = read_header(shared, task).await? {
        due = match header.remove_at {
            Some(at) if at == timer.due || is_displaced(&shared.engine, timer).await? => at,
            // Rewound, or a new task with this ID.
            _ => return remove_timer(shared, task, member).await,
        };
        if header.has_stale_entries {
            return Ok(()); // the work sweep clears it first
        }
        if shared.engine.has_unsent_notifications(task, &header).await? {
            return Ok(());
        }
        may_have_children = header.children > 0;
        let listed = [Key::Meta, Key::Listing, Key::Owner];
        if !remove_header(shared, task, (header, version), &listed).await? {
            return Ok(());
        }
    }
    if may_have_children {
        children::remove_children(shared, task, due).await?;
    }
    erase_remains(shared, task).await?;
    remove_timer(shared, task, member).await?;
    shared.gauges.removed.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

async fn read_header(
    shared: &SchedulerContext,
    task: &TaskId,
) -> Result<Option<(Header, CommitId)>, EngineError> {
    let scope = Scope::Task(task.clone());
    let [Some(stored)] = shared.engine.load_stored(scope, [Key::Header.field()]).await? else {
        return Ok(None);
    };
    let decoded = Record::decode(&Key::Header, &stored.bytes);
    Ok(match decoded.map_err(|error| StoreError::Corrupt(error.to_string()))? {
        Record::Header(header) => Some((header, stored.version)),
        _ => None,
    })
}

/// Removes a header, its index entries except the timer, and those of the `listed` records.
/// Returns false if the task has changed. It only deletes, so it also works on a full store.
async fn remove_header(
    shared: &SchedulerContext,
    task: &TaskId,
    (header, version): (Header, CommitId),
    listed: &[Key],
) -> Result<bool, EngineError> {
    let mut stale =
        entries(task, &Key::Header, &Record::Header(Header { remove_at: None, ..header }));
    for (key, record) in shared.engine.read(task, listed).await? {
        stale.extend(record.iter().flat_map(|record| entries(task, &key, record)));
    }
    let commit = shared
        .engine
        .new_commit(Scope::Task(task.clone()))
        .guard(Key::Header.field(), Some(version))
        .remove(Key::Header.field())
        .change_indexes(stale.into_iter().map(IndexChange::remove));
    shared.engine.commit_raw(commit).await
}

/// Removes what a submission wrote ahead if its task was never born.
async fn remove_failed_creation(
    shared: &SchedulerContext,
    task: &TaskId,
    member: &str,
) -> Result<(), EngineError> {
    erase_remains(shared, task).await?;
    remove_timer(shared, task, member).await
}

/// Removes the folder of artifacts that people were given, if there is one.
async fn remove_files(shared: &SchedulerContext, task: &TaskId) -> io::Result<()> {
    let Some(artifacts) = &shared.settings.artifacts else { return Ok(()) };
    match tokio::fs::remove_dir_all(artifacts.join(task.as_str())).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

async fn remove_timer(
    shared: &SchedulerContext,
    task: &TaskId,
    member: &str,
) -> Result<(), EngineError> {
    let gone = IndexChange::remove((TIMERS, member));
    shared.engine.change_indexes(Scope::Task(task.clone()), vec![gone]).await
}

/// Removes blobs, files for people, records and events, unless a task exists under this ID.
async fn erase_remains(shared: &SchedulerContext, task: &TaskId) -> Result<(), EngineError> {
    if read_header(shared, task).await?.is_some() {
        return Ok(());
    }
    let unavailable =
        |error: BlobError| EngineError::Store(StoreError::Unavailable(error.to_string()));
    shared.blobs.remove_task(task).await.map_err(unavailable)?;
    remove_files(shared, task).await.map_err(|error| unavailable(error.into()))?;
    Ok(shared.engine.store().erase_remains(task).await?)
}
