//! Holds the functions that no connected build can replay, and releases them when one connects.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use standfast_domain::rules::functions::connected::{BuildMatch, ConnectedBuilds};
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::index::{INCOMPATIBLE, held_index, parse_held_member};
use standfast_engine::EngineError;

use crate::context::{PeriodicTask, SchedulerContext};
use crate::index_scan;

/// The delay of the second pass after the builds have changed. By then, no process still decides by
/// a cached list from before the change.
const INTERVAL_MIN: Duration = Duration::from_secs(3);
/// The delay doubles up to this. Such passes only find what a crash has left behind.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How often the oldest ready functions are checked in between, and how many in each partition. One
/// may become ready long after its last compatible build has left.
const READY_INTERVAL: Duration = Duration::from_secs(5);
const READY_MAX: usize = 20;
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
}

impl PeriodicTask for BuildSweep {
    const NAME: &'static str = "build sweep";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        let connected = shared.registry.connected_builds().await?;
        if connected != self.connected {
            *self = Self { connected, ..Self::default() };
        }
        let now = shared.engine.clock().monotonic();
        if now < self.due {
            if now >= self.ready_due {
                self.ready_due = now + READY_INTERVAL;
                self.sweep(shared, INCOMPATIBLE, READY_MAX).await?;
            }
            return Ok(());
        }
        for index in [INCOMPATIBLE, &held_index(HoldReason::ReplayMismatch)] {
            self.sweep(shared, index, usize::MAX).await?;
        }
        self.interval = (self.interval * 2).clamp(INTERVAL_MIN, INTERVAL_MAX);
        self.due = shared.engine.clock().monotonic() + self.interval;
        Ok(())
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
        let checks = members.into_iter().map(|member| async move {
            let Some((_, task, Some(step))) = parse_held_member(&member) else { return Ok(()) };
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
