//! Retries the work of a worker whose connection has closed, without waiting for claims to expire.

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use futures::{StreamExt, TryStreamExt, stream};
use standfast_domain::ids::{Principal, StepId, TaskId, WorkerId};
use standfast_domain::queries::lost_workers::may_retry_early;
use standfast_domain::rules::Command;
use standfast_domain::time::Time;

use super::registry::WorkerRegistry;
use crate::{Engine, EngineError};

/// How long a worker has to announce itself again. SDKs try several times in this period.
const RECONNECT_GRACE: Duration = Duration::from_secs(4);
const CONCURRENCY: usize = 64;

/// Waits for the worker to return, and otherwise ends those of its attempts that are safe to retry.
/// Its announcement must have been withdrawn.
#[boxed]
pub async fn retry_unless_reconnected(
    engine: &Engine,
    registry: &WorkerRegistry,
    worker: &WorkerId,
    attempts: Vec<(TaskId, StepId, u32)>,
) -> Result<(), EngineError> {
    let health = || {
        let monitor = engine.store_monitor();
        monitor.is_healthy().then(|| (monitor.outages(), engine.store().generation()))
    };
    let (before, disconnected_at) = (health(), engine.now().await?);
    engine.clock().sleep(RECONNECT_GRACE).await;
    // During an outage of the store, the worker could not announce itself.
    if registry.is_announced(worker).await? || before.is_none() || before != health() {
        return Ok(());
    }
    let retries =
        Vec::from_iter(attempts.into_iter().map(|it| retry(engine, worker, it, disconnected_at)));
    stream::iter(retries).buffer_unordered(CONCURRENCY).try_collect().await
}

async fn retry(
    engine: &Engine,
    worker: &WorkerId,
    (task, step, attempt): (TaskId, StepId, u32),
    disconnected_at: Time,
) -> Result<(), EngineError> {
    if engine.query(&task, |view| may_retry_early(view, &step, worker, disconnected_at)).await? {
        tracing::info!(%task, %step, attempt, %worker, "ended an attempt of a disconnected worker");
        let command = Command::ExpireClaim { step, attempt, proven: true };
        engine.execute(&task, command, Principal::system(), Vec::new()).await?;
    }
    Ok(())
}
