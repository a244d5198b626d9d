//! Fills a backlog from the ready index, for steps whose message is lost, late or held by a busy
//! worker. The workers of a process share one scan per queue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use standfast_domain::ids::{Partition, StepId, TaskId};
use standfast_domain::state::index::{parse_ready_member, ready_index};
use standfast_domain::time::{Span, Time};
use tokio::time::Instant;

use super::backlog::WorkerBacklog;
use super::ready_step::ReadyStep;
use crate::ports::{BATCH_MAX, IndexRange};
use crate::runtime::engine::partitions_of;
use crate::{Engine, EngineError};

/// How often a queue is scanned while a worker is idle.
pub(super) const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The same while the broker is unavailable, or while scans keep finding steps.
pub(super) const SCAN_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// A periodic scan ignores younger steps, whose message is probably in transit.
const TRANSIT_TIME: Span = Span::from_millis(500);
/// Index entries in one page, across all partitions.
const PAGE_STEPS: usize = 1_024;
/// Pages that one scan reads at most. The next scan continues from there.
const PAGES_MAX: usize = 20;

/// Where the next scan of a queue continues.
#[derive(Default)]
pub(super) struct ScanPosition {
    /// The last member read in each partition that has more.
    cursors: BTreeMap<Partition, String>,
    scanned_at: Option<Instant>,
    /// True if the last scan found steps and stopped before the end.
    has_more: bool,
}

impl WorkerBacklog {
    /// Scans until the worker has a step, or the index or the page limit is exhausted.
    pub async fn scan_now(&self, engine: &Engine) -> Result<(), EngineError> {
        let mut position = self.scan.lock().await;
        if self.peek().is_some() {
            return Ok(());
        }
        self.scan_pages(engine, &mut position, Time(i64::MAX), usize::MAX).await
    }

    /// Scans unless another worker did so recently, and returns when to call this again.
    pub async fn scan_if_due(&self, engine: &Engine, is_subscribed: bool) -> Duration {
        let mut position = self.scan.lock().await;
        let interval = |position: &ScanPosition| match is_subscribed && !position.has_more {
            true => SCAN_INTERVAL,
            false => SCAN_INTERVAL_MIN,
        };
        let is_due = position.scanned_at.is_none_or(|at| at.elapsed() >= interval(&position));
        if is_due && self.peek().is_none() {
            let scanned = async {
                let until = match is_subscribed {
                    true => Time(engine.now().await?.0.saturating_sub_unsigned(TRANSIT_TIME.0)),
                    false => Time(i64::MAX),
                };
                self.scan_pages(engine, &mut position, until, BATCH_MAX).await
            };
            if let Err(error) = scanned.await {
                tracing::debug!(queue = %self.queue, %error, "failed to scan for ready steps");
                return SCAN_INTERVAL;
            }
        }
        interval(&position)
    }

    /// Adds steps that were ready by `until`. Stops after a page once `budget` steps were loaded.
    async fn scan_pages(
        &self,
        engine: &Engine,
        position: &mut ScanPosition,
        until: Time,
        mut budget: usize,
    ) -> Result<(), EngineError> {
        (position.scanned_at, position.has_more) = (Some(Instant::now()), false);
        let mut partitions: Vec<Partition> = Partition::all().collect();
        let mut held: Option<BTreeSet<TaskId>> = None;
        let is_from_start = position.cursors.is_empty();
        for _ in 0..PAGES_MAX {
            let mut steps = self.read_page(engine, position, &partitions, until).await?;
            partitions = position.cursors.keys().copied().collect();
            if held.is_none() {
                let found = partitions_of(steps.iter().map(|(task, _)| task));
                held = Some(engine.held_trees(&found).await?);
            }
            steps.retain(|(task, _)| !held.as_ref().is_some_and(|held| held.contains(task)));
            position.has_more |= self.add(ReadyStep::read(engine, &steps).await?);
            budget = budget.saturating_sub(steps.len());
            if partitions.is_empty() || budget == 0 || self.peek().is_some() {
                break;
            }
        }
        if partitions.is_empty() && is_from_start {
            position.has_more = false;
            self.overflowed.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn read_page(
        &self,
        engine: &Engine,
        position: &mut ScanPosition,
        partitions: &[Partition],
        until: Time,
    ) -> Result<Vec<(TaskId, StepId)>, EngineError> {
        let index = ready_index(&self.queue);
        let limit = (PAGE_STEPS / partitions.len()).min(BATCH_MAX);
        let range = |partition: &Partition| IndexRange {
            after: position.cursors.get(partition).cloned().unwrap_or_default(),
            limit,
            ..IndexRange::first_page(*partition, &index)
        };
        let ranges: Vec<IndexRange> = partitions.iter().map(range).collect();
        let pages = engine.store().poll_ranges(&ranges).await?;
        let mut steps = Vec::new();
        for (partition, mut page) in partitions.iter().zip(pages) {
            let entries = page.iter().filter_map(|member| parse_ready_member(member));
            let before = steps.len();
            steps.extend(entries.filter(|entry| entry.0 <= until).map(|entry| (entry.1, entry.2)));
            match page.pop().filter(|_| steps.len() - before == limit) {
                Some(last) => position.cursors.insert(*partition, last),
                None => position.cursors.remove(partition),
            };
        }
        Ok(steps)
    }
}
