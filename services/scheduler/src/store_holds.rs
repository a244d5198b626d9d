//! Resumes the steps that have waited for replicas or for the end of recovery mode.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use standfast_domain::ids::Principal;
use standfast_domain::recovery::StorePause;
use standfast_domain::rules::{Command, RecoveryCommand};
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::index::{held_index, parse_held_member};
use standfast_engine::EngineError;

use crate::context::{PeriodicTask, SchedulerContext};
use crate::index_scan::until_enough;

/// The steps of one partition that a pass resumes.
const ROUND_MAX: usize = 500;
const CONCURRENCY: usize = 64;

#[derive(Default)]
pub(crate) struct StoreHolds {
    /// The holds that the current pause does not release.
    tried: BTreeSet<String>,
    pause: Option<StorePause>,
}

impl PeriodicTask for StoreHolds {
    const NAME: &'static str = "store holds";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        let (engine, index) = (&shared.engine, held_index(HoldReason::Store));
        let pause = engine.store_pause().await;
        if std::mem::replace(&mut self.pause, pause) != pause || pause.is_none() {
            self.tried.clear();
        }
        let is_new = |member: &String| !self.tried.contains(member);
        let held =
            until_enough(engine, shared.partitions(), &index, None, ROUND_MAX, is_new).await?;
        if held.is_empty() {
            return Ok(());
        }
        engine.check_replicas().await?;
        let steps = Vec::from_iter(held.iter().filter_map(|member| parse_held_member(member)));
        let resumed = stream::iter(steps).map(|(_, task, step)| async move {
            let Some(step) = step else { return Ok(()) };
            let command = Command::Recovery(Box::new(RecoveryCommand::Resume(step)));
            match engine.execute(&task, command, Principal::system(), Vec::new()).await {
                Ok(_) | Err(EngineError::Refused(_)) => Ok(()),
                Err(error) => Err(error),
            }
        });
        resumed.buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
        self.tried.extend(held);
        Ok(())
    }
}
