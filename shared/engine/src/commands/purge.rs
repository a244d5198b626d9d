//! Deletes finished tasks before their retention ends, by ID or by filter.
//!
//! The commit that removes the header also moves the task's removal timer to the near future. If
//! the request is interrupted after that, a scheduler finishes the deletion.

use async_recursion::async_recursion as boxed;
use futures::StreamExt;
use standfast_domain::commit::IndexChange;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::rules::TimerKind;
use standfast_domain::state::index::{GENERATIONS, TIMERS, TimerEntry};
use standfast_domain::state::record::{Chain, Header, Phase};
use standfast_domain::time::{Span, Time};

use crate::blobs::BlobStore;
use crate::commands::bulk::{BulkOutcome, BulkPage, BulkQuota};
use crate::commands::removal::TaskRemover;
use crate::ports::StoreError;
use crate::ports::crash;
use crate::queries::listing::filter::TaskFilter;
use crate::queries::listing::matching_tasks;
use crate::{Engine, EngineError, RequestError};

/// How long a scheduler waits before it takes over a deletion from the request that began it.
const TAKEOVER_DELAY: Span = Span::from_secs(30);
/// The maximum number of attempts to remove a header that keeps changing.
const ATTEMPTS_MAX: usize = 16;
/// Tasks of one page that are deleted concurrently.
const CONCURRENCY: usize = 32;

/// How far a purge got. In both cases the task no longer exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purged {
    /// All of its data is deleted, and its idempotency key is free.
    Completely,
    /// A store failed, so a scheduler deletes the rest.
    Pending,
}

/// A request to purge tasks.
pub struct Purge<'a> {
    pub engine: &'a Engine,
    pub blobs: &'a BlobStore,
    /// The caller, for the log.
    pub by: &'a Principal,
    /// Keeps tasks that finished after this time.
    pub ended_by: Option<Time>,
}

/// The tasks of one page of a bulk purge.
#[derive(Default)]
pub struct PurgePreview {
    /// The tasks to delete.
    pub tasks: Vec<TaskId>,
    /// The number of matching tasks that have not finished.
    pub unfinished: u64,
    /// The cursor of the next page.
    pub next: Option<String>,
}

impl Purge<'_> {
    /// Deletes a finished task and its child tasks, with all other generations of its chain. The
    /// named task goes last, so that an interrupted request can be repeated.
    #[boxed]
    pub async fn task(&self, task: &TaskId) -> Result<Purged, RequestError> {
        let remover = TaskRemover { engine: self.engine, blobs: self.blobs, artifacts: None };
        let mut is_pending = false;
        if let Some((header, _)) = remover.read_header(task).await?
            && let Some(chain) = &header.lineage().chain
        {
            self.require_purgeable(task, &header)?;
            let (latest, latest_header) = self.engine.latest_generation(task, &header).await?;
            self.require_purgeable(&latest, &latest_header)?;
            // A refusal must not leave half a chain.
            self.other_generations(task, chain, false).await?;
            self.require_unused(task, &header).await?;
            is_pending = self.other_generations(task, chain, true).await?;
        }
        let purged = self.single(task).await?;
        Ok(if is_pending { Purged::Pending } else { purged })
    }

    /// Checks or deletes the rest of a chain. Returns true if a deletion is pending.
    async fn other_generations(
        &self,
        task: &TaskId,
        chain: &Chain,
        deletes: bool,
    ) -> Result<bool, RequestError> {
        let (mut cursor, mut is_pending) = (None, false);
        loop {
            let (page, next) = self.engine.linked_tasks(GENERATIONS, &chain.first, cursor).await?;
            for other in page {
                let Some(header) = self.engine.read_header(&other).await? else { continue };
                // A reused idempotency key gives another chain the same first ID.
                let began_at = header.lineage().chain.as_ref().map(|it| it.created_at);
                if other == *task || header.is_child || began_at != Some(chain.created_at) {
                    continue;
                }
                if !deletes {
                    self.require_purgeable(&other, &header)?;
                    self.require_unused(&other, &header).await?;
                    continue;
                }
                match self.single(&other).await {
                    Err(RequestError::Engine(error)) if error.is_not_found() => {}
                    purged => is_pending |= purged? == Purged::Pending,
                }
            }
            if next.is_none() {
                return Ok(is_pending);
            }
            cursor = next;
        }
    }

    /// Deletes a task that a filter has matched. Only the latest generation stands for its chain.
    async fn matched(&self, task: &TaskId) -> Result<Purged, RequestError> {
        let remover = TaskRemover { engine: self.engine, blobs: self.blobs, artifacts: None };
        match remover.read_header(task).await? {
            Some((header, _)) if header.is_current_generation() => self.task(task).await,
            _ => self.single(task).await,
        }
    }

    /// Deletes one finished task and its child tasks.
    #[boxed]
    async fn single(&self, task: &TaskId) -> Result<Purged, RequestError> {
        let remover = TaskRemover { engine: self.engine, blobs: self.blobs, artifacts: None };
        let (header, deleted_at) = self.remove_header(remover, task).await?;
        tracing::info!(%task, by = %self.by, "task purged");
        crash::point("purge.stored");
        let rest = async {
            if header.children > 0 {
                remover.remove_children(task, deleted_at).await?;
            }
            remover.erase_remains(task).await
        };
        match rest.await {
            Ok(()) => Ok(Purged::Completely),
            Err(error) => {
                tracing::warn!(%task, %error, "failed to finish a purge; a scheduler will retry");
                Ok(Purged::Pending)
            }
        }
    }

    /// Returns the removed header, and a time between the task's end and its removal.
    async fn remove_header(
        &self,
        remover: TaskRemover<'_>,
        task: &TaskId,
    ) -> Result<(Header, Time), RequestError> {
        let mut last: Option<(Header, Time)> = None;
        for _ in 0..ATTEMPTS_MAX {
            let found = remover.read_header(task).await?.filter(|(header, _)| {
                last.as_ref().is_none_or(|(last, _)| last.created_at == header.created_at)
            });
            let Some((header, version)) = found else {
                // If it existed a moment ago, the response was lost or another deletion won.
                return last.ok_or_else(|| CommandRejection::TaskNotFound(task.clone()).into());
            };
            self.require_purgeable(task, &header)?;
            self.require_unused(task, &header).await?;
            if header.has_stale_entries {
                self.engine.continue_task(task).await?;
                continue;
            }
            let now = self.engine.store().now().await?.max(header.changed_at);
            let timer = |due| {
                let entry =
                    TimerEntry { due, task: task.clone(), step: None, kind: TimerKind::Remove };
                (TIMERS, entry.member())
            };
            let mut timers = Vec::from_iter(header.remove_at.map(timer).map(IndexChange::remove));
            timers.push(IndexChange::add(timer(now.after(TAKEOVER_DELAY))));
            if remover.remove_header(task, header.clone(), version, timers).await? {
                return Ok((header, now));
            }
            last = Some((header, now));
        }
        Err(StoreError::Unavailable(format!("task {task} keeps changing; try again")).into())
    }

    async fn require_unused(&self, task: &TaskId, header: &Header) -> Result<(), RequestError> {
        if let Some(turn) = header.turn()
            && self.engine.is_turn_needed(task, turn).await?
        {
            return Err(RequestError::NotApplicable(format!(
                "cannot purge task {task}: the next turn needs it; close its conversation first"
            )));
        }
        if let Some((other, _)) = self.engine.find_dependent(task, header, None).await? {
            return Err(RequestError::NotApplicable(format!(
                "cannot purge task {task}: task {other} still needs its budget or its record \
                 of side effects; wait for that task to finish, or cancel it first"
            )));
        }
        Ok(())
    }

    fn require_purgeable(&self, task: &TaskId, header: &Header) -> Result<(), RequestError> {
        let reason = if header.is_child {
            "it is a child task; purge the task that started it".to_owned()
        } else if !header.state.is_final() {
            format!("it is {}; wait for it to finish, or cancel it first", header.state)
        } else if !self.has_ended_in_time(header) {
            "it ran again and finished after the requested time".to_owned()
        } else {
            return Ok(());
        };
        Err(RequestError::NotApplicable(format!("cannot purge task {task}: {reason}")))
    }

    fn has_ended_in_time(&self, header: &Header) -> bool {
        matches!(header.phase, Phase::Ended { at, .. } if self.ended_by.is_none_or(|by| at <= by))
    }

    /// Returns the tasks of a page that a purge would delete.
    pub async fn preview(&self, page: &BulkPage<'_>) -> Result<PurgePreview, RequestError> {
        let from = page.from.clone();
        let filter = TaskFilter { all_generations: true, ..page.filter.clone() };
        let (found, next) =
            matching_tasks(self.engine, page.caller, &filter, from, page.limit).await?;
        let mut preview = PurgePreview { next, ..PurgePreview::default() };
        for records in found.into_records() {
            preview.unfinished += u64::from(!records.header.state.is_final());
            if records.header.is_pinned() {
                let (_, latest) =
                    self.engine.latest_generation(&records.task, &records.header).await?;
                if latest.is_current_generation() {
                    continue; // it is deleted with that generation, which needs it
                }
            }
            if let Some(turn) = records.header.turn()
                && self.engine.is_turn_needed(&records.task, turn).await?
            {
                continue;
            }
            if self.has_ended_in_time(&records.header) {
                preview.tasks.push(records.task);
            }
        }
        Ok(preview)
    }

    /// Deletes the finished tasks of a page. Also returns how many are [`Purged::Pending`].
    pub async fn page(
        &self,
        page: &BulkPage<'_>,
        quota: BulkQuota,
    ) -> Result<(BulkOutcome, u64), RequestError> {
        let PurgePreview { tasks, next, .. } = self.preview(page).await?;
        if tasks.len() as u64 > quota.left {
            return Err(RequestError::NotApplicable(format!(
                "more than the expected {} tasks match; count them again, and pass the count's \
                 `now` as `ended_by`; tasks that were already purged remain deleted",
                quota.expected
            )));
        }
        let purges = tasks.into_iter().map(|task| async move { (self.matched(&task).await, task) });
        let results: Vec<_> = futures::stream::iter(purges).buffered(CONCURRENCY).collect().await;
        let (mut outcome, mut pending) = (BulkOutcome { next, ..BulkOutcome::default() }, 0);
        for (result, task) in results {
            match result {
                Ok(purged) => {
                    outcome.changed += 1;
                    pending += u64::from(purged == Purged::Pending);
                }
                Err(RequestError::Engine(error)) if error.is_not_found() => {}
                Err(RequestError::Engine(error @ EngineError::Store(_))) if error.is_outage() => {
                    return Err(error.into());
                }
                Err(error) => outcome.rejected.push((task, error.describe())),
            }
        }
        Ok((outcome, pending))
    }
}
