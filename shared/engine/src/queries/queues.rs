//! Reads each queue's backlog, workers and recent attempts.

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::Queue;
use standfast_domain::time::{Span, Time};

use crate::dispatch::registry::WorkerRegistry;
use crate::queries::step_status::online_workers;
use crate::runtime::statistics::AttemptCounts;
use crate::{Engine, EngineError, QueueOptions};

/// The current load of a queue.
pub struct QueueStatus {
    pub queue: Queue,
    /// The number of ready steps.
    pub ready: u64,
    /// The number of steps that are waiting for a limit.
    pub throttled: u64,
    pub options: QueueOptions,
    /// How long the oldest ready step has waited.
    pub oldest_ready: Option<Span>,
    /// The number of subscribed workers.
    pub workers: usize,
    /// The attempts that ended in each minute of the last hour.
    pub minutes: Vec<(Time, AttemptCounts)>,
}

/// Lists every queue that has ever had a ready step.
#[boxed]
pub async fn list_queues(
    engine: &Engine,
    registry: Option<&WorkerRegistry>,
) -> Result<Vec<QueueStatus>, EngineError> {
    let (workers, now) = (online_workers(registry).await?, engine.now().await?);
    let mut history = engine.attempt_history().await?;
    let mut queues = Vec::new();
    for queue in engine.queues().await? {
        let ready = engine.ready_steps(&queue).await?;
        let subscribed = workers.iter().filter(|worker| {
            worker.queues.contains(&queue) && !worker.unsubscribed.contains(&queue)
        });
        queues.push(QueueStatus {
            ready: ready.count,
            throttled: engine.throttled_steps(&queue).await?,
            options: engine.queue_settings().await.of(&queue),
            oldest_ready: ready.oldest_since.map(|since| now.since(since)),
            workers: subscribed.count(),
            minutes: history.remove(&queue).into_iter().flatten().collect(),
            queue,
        });
    }
    Ok(queues)
}
