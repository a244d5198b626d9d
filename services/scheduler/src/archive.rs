//! Finds the tasks that are due, and archives or compresses them with their child tasks.
//!
//! Finishing a task writes nothing for this job. Instead, a cursor in each partition follows the
//! `tasks` index, one archive delay behind the present. A task that it passes too early goes into
//! a queue, as does a restored task.

use std::sync::atomic::Ordering;

use futures::{StreamExt, TryStreamExt};
use standfast_domain::commit::{Commit, IndexChange, Scope};
use standfast_domain::ids::{Partition, TaskId};
use standfast_domain::state::format::{FORMAT, content_of};
use standfast_domain::state::index::{TASKS, parse_task_member, task_member, time_key};
use standfast_domain::time::{Span, Time};
use standfast_engine::EngineError;
use standfast_engine::archive::{ArchiveOutcome, FinishedTask, QUEUE, TaskLocation, Tier};
use standfast_engine::ports::{IndexRange, LoadRequest};
use tokio::sync::Semaphore;

use crate::context::{PeriodicTask, SchedulerContext};

/// Entries of one index per round. Two pages and their new entries fit into one commit.
const PAGE: usize = 100;
/// Tasks that are copied concurrently. Each is held in memory.
const CONCURRENCY: usize = 16;
/// The bounds of the extra delay before a task is checked again.
const BACKOFF_MIN: Span = Span::from_secs(1);
const BACKOFF_MAX: Span = Span::from_secs(60 * 60);

/// The archiving job.
pub(crate) struct Archiver {
    tier: Tier,
    after: Span,
    permits: Semaphore,
    is_failing: bool,
}

/// One pass over a scheduler's partitions.
struct Round<'a> {
    shared: &'a SchedulerContext,
    tier: Tier,
    permits: &'a Semaphore,
    now: Time,
    /// Tasks that ended before this time are due.
    cutoff: Time,
}

impl PeriodicTask for Archiver {
    const NAME: &'static str = "archive";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        let result = self.drain(shared).await;
        // The engine reports an outage of the store, but not one of the blob store.
        if let Err(error) = &result
            && error.is_outage()
            && !self.is_failing
        {
            tracing::warn!(%error, "archiving is paused; tasks stay in the store");
        }
        self.is_failing = result.is_err();
        result
    }
}

impl Archiver {
    pub fn new(tier: Tier, after: Span) -> Self {
        Self { tier, after, permits: Semaphore::new(CONCURRENCY), is_failing: false }
    }

    async fn drain(&self, shared: &SchedulerContext) -> Result<(), EngineError> {
        loop {
            let now = shared.engine.now().await?;
            let cutoff = Time(now.0.saturating_sub_unsigned(self.after.0));
            let round = Round { shared, tier: self.tier, permits: &self.permits, now, cutoff };
            if !round.run().await? {
                return Ok(());
            }
        }
    }
}

impl Round<'_> {
    /// Returns the partition record with the last member of [`TASKS`] that was handled.
    fn cursor_field(&self) -> &'static str {
        match self.tier {
            Tier::Compressed => "compress-cursor",
            Tier::Blob => "archive-cursor",
        }
    }

    /// Returns true if more entries may be due.
    async fn run(&self) -> Result<bool, EngineError> {
        let (store, partitions) = (self.shared.engine.store(), self.shared.partitions());
        if partitions.is_empty() {
            return Ok(false);
        }
        let load = |partition: &Partition| LoadRequest {
            scope: Scope::Partition(*partition),
            fields: vec![self.cursor_field().to_owned()],
        };
        let loads: Vec<LoadRequest> = partitions.iter().map(load).collect();
        let mut ranges = Vec::new();
        for (partition, mut cursor) in partitions.iter().zip(store.load(&loads).await?.1) {
            let cursor = cursor.pop().flatten().and_then(|stored| decode_cursor(&stored.bytes));
            let page = |index, after| IndexRange {
                after,
                before: Some(time_key(self.cutoff)),
                limit: PAGE,
                ..IndexRange::first_page(*partition, index)
            };
            ranges.extend([page(TASKS, cursor.unwrap_or_default()), page(QUEUE, String::new())]);
        }
        let pages = store.read_ranges(&ranges).await?;
        let mut work = Vec::new();
        for (partition, [tasks, queue]) in partitions.into_iter().zip(pages.as_chunks().0) {
            work.push(self.advance(partition, tasks, queue));
        }
        futures::stream::iter(work).buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
        Ok(pages.iter().any(|page| page.len() == PAGE))
    }

    /// Handles a page of new tasks and a page of the queue, and then stores the progress.
    async fn advance(
        &self,
        partition: Partition,
        new: &[String],
        queued: &[String],
    ) -> Result<(), EngineError> {
        let members = new.iter().chain(queued);
        let mut tasks: Vec<TaskId> =
            members.filter_map(|member| Some(parse_task_member(member)?.1)).collect();
        tasks.sort();
        tasks.dedup();
        if new.is_empty() && queued.is_empty() {
            return Ok(());
        }
        let postponed = self.archive_all(tasks, false).await?;
        let handled = queued.iter().map(|member| IndexChange::remove((QUEUE, member)));
        let mut commit = self.new_commit(partition).change_indexes(handled.chain(postponed));
        if let Some(last) = new.last() {
            commit = commit.put(self.cursor_field(), format!("{FORMAT} {last}"));
        }
        self.shared.engine.commit_raw(commit).await.map(drop)
    }

    /// Archives the tasks that are due. Returns queue entries for those to check again.
    async fn archive_all(
        &self,
        tasks: Vec<TaskId>,
        are_children: bool,
    ) -> Result<Vec<IndexChange>, EngineError> {
        let locations = self.shared.engine.locate_tasks(&tasks).await?;
        let mut work = Vec::new();
        for (task, location) in tasks.into_iter().zip(locations) {
            work.push(async move {
                let since = self.check(&task, location, are_children).await?;
                let entry = since.map(|since| (QUEUE, task_member(since, &task)));
                Ok::<_, EngineError>(entry.map(IndexChange::add))
            });
        }
        let entries: Vec<_> =
            futures::stream::iter(work).buffer_unordered(CONCURRENCY).try_collect().await?;
        Ok(entries.into_iter().flatten().collect())
    }

    /// Returns the time of the task's next queue entry, if it needs one.
    async fn check(
        &self,
        task: &TaskId,
        location: TaskLocation,
        is_child: bool,
    ) -> Result<Option<Time>, EngineError> {
        let found = match location {
            TaskLocation::Missing | TaskLocation::Archived => return Ok(None),
            TaskLocation::Damaged => return Ok(Some(self.cutoff.after(BACKOFF_MAX))),
            TaskLocation::Open { created_at } => return Ok(Some(backoff(created_at, self.now))),
            TaskLocation::Finished(found) => found,
        };
        // A detached child may be behind the cursor, and is archived on its own.
        if found.ended_at >= self.cutoff || (is_child && !found.header.is_child) {
            return Ok(Some(found.ended_at));
        }
        match self.archive_tree(&found).await {
            Ok(ArchiveOutcome::Archived) => {
                self.shared.gauges.archived.fetch_add(1, Ordering::Relaxed);
                Ok(None)
            }
            Ok(ArchiveOutcome::Busy) => Ok(Some(backoff(found.ended_at, self.cutoff))),
            Ok(ArchiveOutcome::Skipped) if self.tier == Tier::Compressed => Ok(None),
            Ok(ArchiveOutcome::Skipped) => {
                tracing::warn!(%task, "the task is too large to archive and stays in the store");
                Ok(None)
            }
            Err(error) if error.is_outage() => Err(error),
            Err(error) => {
                tracing::warn!(%task, %error, "failed to archive a task; retrying in an hour");
                Ok(Some(self.cutoff.after(BACKOFF_MAX)))
            }
        }
    }

    /// Child tasks go first, so an archived task leaves none that a later round would miss.
    async fn archive_tree(&self, found: &FinishedTask) -> Result<ArchiveOutcome, EngineError> {
        let engine = &self.shared.engine;
        if found.header.children > 0 {
            for children in engine.all_child_tasks(&found.task).await?.chunks(PAGE) {
                let postponed = Box::pin(self.archive_all(children.to_vec(), true)).await?;
                if !postponed.is_empty() {
                    let commit = self.new_commit(found.task.partition());
                    engine.commit_raw(commit.change_indexes(postponed)).await?;
                }
            }
        }
        let _permit = self.permits.acquire().await.expect("the semaphore is never closed");
        engine.archive_task(found, self.tier).await
    }

    /// Archiving frees memory, so it must make progress in a full store.
    fn new_commit(&self, partition: Partition) -> Commit {
        let commit = self.shared.engine.new_commit(Scope::Partition(partition));
        Commit { may_exceed_limit: true, ..commit }
    }
}

/// Adds a tenth of the time since `start` to `earliest`, so that old tasks cost few reads.
fn backoff(start: Time, earliest: Time) -> Time {
    earliest.after(Span(earliest.since(start).0 / 10).clamp(BACKOFF_MIN, BACKOFF_MAX))
}

/// An unreadable cursor starts the scan again, which is harmless.
fn decode_cursor(bytes: &[u8]) -> Option<String> {
    let member = str::from_utf8(content_of(bytes, String::new).ok()?).ok()?;
    parse_task_member(member).map(|_| member.to_owned())
}
