//! Starts the runs of schedules that are due.

use std::sync::Arc;

use futures::StreamExt;
use standfast_domain::flow::partition_of;
use standfast_domain::schedule::RunOutcome;
use standfast_domain::time::Span;
use standfast_engine::commands::automation::Automation;
use standfast_engine::commands::submission::HandlerCatalog;
use standfast_engine::installation::tokens::TokenService;
use standfast_engine::{EngineError, RequestError};

use crate::context::{PeriodicTask, SchedulerContext};

/// Schedules that are run at the same time.
const PARALLEL: usize = 16;

/// What a scheduler needs to submit the runs of schedules.
pub struct Schedules {
    /// Knows the creators' current permissions.
    pub tokens: Arc<TokenService>,
    /// Validates the input of built-in handlers.
    pub handlers: Arc<dyn HandlerCatalog>,
    /// The default retention of finished tasks.
    pub retention: Span,
}

impl PeriodicTask for Schedules {
    const NAME: &'static str = "schedules";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        let automation = Automation {
            engine: &shared.engine,
            registry: &shared.registry,
            handlers: &*self.handlers,
            tokens: &self.tokens,
            retention: self.retention,
        };
        let mut due = automation.due_schedules().await?;
        due.retain(|name| shared.members.owns(partition_of(name)));
        let runs: Vec<_> = due.into_iter().map(|name| run(shared, automation, name)).collect();
        let results: Vec<_> =
            futures::stream::iter(runs).buffer_unordered(PARALLEL).collect().await;
        results.into_iter().collect()
    }
}

async fn run(
    shared: &SchedulerContext,
    automation: Automation<'_>,
    schedule: String,
) -> Result<(), EngineError> {
    let runs = &shared.gauges.schedule_runs;
    match automation.run_schedule(&schedule).await {
        Ok(None) => {}
        Ok(Some(RunOutcome::Started(_))) => runs.add("started"),
        Ok(Some(RunOutcome::Skipped(task))) => {
            tracing::info!(schedule, %task, "run skipped: the previous one is unfinished");
            runs.add("skipped");
        }
        Ok(Some(RunOutcome::Failed(error))) => {
            tracing::warn!(schedule, error, "failed to start a scheduled run");
            runs.add("failed");
        }
        Err(RequestError::Engine(error)) => return Err(error),
        Err(error) => tracing::error!(schedule, %error, "failed to run a schedule"),
    }
    Ok(())
}
