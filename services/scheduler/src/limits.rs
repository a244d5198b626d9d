//! Checks concurrency and rate limits: frees the slots of dead workers, and wakes waiting steps.

use standfast_engine::EngineError;

use crate::context::{PeriodicTask, SchedulerContext};

pub(crate) struct Limits;

impl PeriodicTask for Limits {
    const NAME: &'static str = "limits";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        shared.engine.check_limits(&shared.partitions()).await
    }
}
