//! Moves functions to new builds, holds those that no connected build can replay, and releases them
//! when one connects.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::functions::connected::ConnectedBuilds;
use standfast_domain::rules::functions::offers::BuildMatch;
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::index::{
    FUNCTIONS, RESTRICTED, build_range, held_index, parse_function_member, parse_held_member,
};
use standfast_engine::EngineError;
use standfast_engine::ports::IndexRange;
use standfast_engine::queries::builds::count_functions;

use crate::context::{PeriodicTask, SchedulerContext};
use crate::index_scan;

/// The delay of the second pass after the builds have changed. By then, no process still decides by
/// a cached list from before the change.
const INTERVAL_MIN: Duration = Duration::from_secs(3);
/// The delay doubles up to this. Later passes find the functions that were running earlier.
const INTERVAL_MAX: Duration = Duration::from_secs(30);
/// How often the oldest ready functions are checked in between, and how many in each partition. One
/// may become ready long after its last compatible build has left.
const READY_INTERVAL: Duration = Duration::from_secs(5);
const READY_MAX: usize = 20;
/// The functions that one run offers from each partition. Replays must not crowd out new work.
const OFFERS_MAX: usize = 4;
/// The number of functions that are checked at once.
const CONCURRENCY: usize = 16;

/// Checks all affected functions when the connected builds change, and seldom otherwise.
#[derive(Default)]
pub(crate) struct BuildSweep {
    connected: Arc<ConnectedBuilds>,
    interval: Duration,
    /// When the next pass is due, on the monotonic clock.
    due: Duration,
    ready_due: Duration,
    /// The functions on replaced builds that have yet to be offered.
    unoffered: Vec<IndexRange>,
}

impl PeriodicTask for BuildSweep {
    const NAME: &'static str = "build sweep";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        let connected = shared.registry.connected_builds().await?;
        if connected != self.connected {
            *self = Self { connected, ..Self::default() };
        }
        let now = shared.engine.clock().monotonic();
        if now >= self.due {
            for index in [RESTRICTED, &held_index(HoldReason::ReplayMismatch)] {
                self.sweep(shared, index, usize::MAX).await?;
            }
            if self.unoffered.is_empty() {
                self.unoffered = self.replaced_functions(shared).await?;
            }
            self.interval = (self.interval * 2).clamp(INTERVAL_MIN, INTERVAL_MAX);
            self.due = shared.engine.clock().monotonic() + self.interval;
        } else if now >= self.ready_due {
            self.ready_due = now + READY_INTERVAL;
            self.sweep(shared, RESTRICTED, READY_MAX).await?;
        }
        self.offer_next(shared).await
    }
}

impl BuildSweep {
    async fn sweep(
        &self,
        shared: &SchedulerContext,
        index: &str,
        most: usize,
    ) -> Result<(), EngineError> {
        let (engine, partitions) = (&shared.engine, shared.partitions());
        let members =
            index_scan::until_enough(engine, partitions, index, None, most, |_| true).await?;
        let functions = members.iter().filter_map(|member| parse_held_member(member));
        self.check(shared, functions.filter_map(|(_, task, step)| Some((task, step?))).collect())
            .await
    }

    async fn replaced_functions(
        &self,
        shared: &SchedulerContext,
    ) -> Result<Vec<IndexRange>, EngineError> {
        if *self.connected == ConnectedBuilds::default() {
            return Ok(Vec::new());
        }
        // All unversioned applications share a build, so each hides that the others have left.
        let may_hide = self.interval < INTERVAL_MAX
            && shared.registry.workers().await?.iter().any(|it| !it.process.build.is_default());
        let (partitions, mut ranges) = (shared.partitions(), Vec::new());
        for build in count_functions(&shared.engine, partitions.clone()).await?.into_keys() {
            let (after, before) = build_range(&build);
            let range = |partition: &_| IndexRange {
                after: after.clone(),
                before: Some(before.clone()),
                limit: OFFERS_MAX,
                ..IndexRange::first_page(*partition, FUNCTIONS)
            };
            if self.connected.is_replaced(&build) || (may_hide && build.is_default()) {
                ranges.extend(partitions.iter().map(range));
            }
        }
        Ok(ranges)
    }

    async fn offer_next(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        let count = self.unoffered.len().min(shared.partitions().len().max(1));
        if count == 0 {
            return Ok(());
        }
        let pages = shared.engine.store().read_ranges(&self.unoffered[..count]).await?;
        let functions = pages.iter().flatten().filter_map(|member| parse_function_member(member));
        self.check(shared, functions.map(|(_, task, step)| (task, step)).collect()).await?;
        let ranges = self.unoffered.drain(..count).zip(pages);
        let rest = ranges.filter_map(|(range, mut page)| {
            Some(IndexRange { after: page.drain(..).nth(OFFERS_MAX - 1)?, ..range })
        });
        let rest = Vec::from_iter(rest);
        self.unoffered.extend(rest);
        Ok(())
    }

    async fn check(
        &self,
        shared: &SchedulerContext,
        functions: Vec<(TaskId, StepId)>,
    ) -> Result<(), EngineError> {
        let checks = functions.into_iter().map(|(task, step)| async move {
            let connected = self.connected.clone();
            let request = BuildMatch { step, connected, follows_mismatch: false };
            match shared.registry.match_builds(&task, request).await {
                // One damaged task must not strand the others, or make every pass repeat.
                Err(error) if !error.is_outage() => {
                    tracing::error!(%task, %error, "function skipped; run `standfast verify`");
                    Ok(())
                }
                result => result,
            }
        });
        let results: Vec<_> = futures::stream::iter(checks).buffered(CONCURRENCY).collect().await;
        results.into_iter().collect()
    }
}
