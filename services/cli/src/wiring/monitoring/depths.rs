//! Queue depth metrics for autoscalers, read from the store on each scrape.

use async_trait::async_trait;
use standfast_api::admin::{GaugeSample, GaugeSource};
use standfast_domain::ids::Queue;
use standfast_domain::time::Time;
use standfast_engine::{Engine, EngineError, ReadySteps};

/// The depths of all queues that plans have named.
pub struct QueueDepths(pub Engine);

#[async_trait]
impl GaugeSource for QueueDepths {
    async fn read(&self) -> Vec<GaugeSample> {
        match all(&self.0).await {
            Ok(gauges) => gauges,
            Err(error) => {
                tracing::debug!(%error, "failed to read queue depths");
                Vec::new()
            }
        }
    }
}

async fn all(engine: &Engine) -> Result<Vec<GaugeSample>, EngineError> {
    let mut gauges = Vec::new();
    let now = engine.store().now().await?;
    for queue in engine.queues().await? {
        gauges.extend(one(engine, &queue, now).await?);
    }
    Ok(gauges)
}

async fn one(engine: &Engine, queue: &Queue, now: Time) -> Result<[GaugeSample; 4], EngineError> {
    // More workers would not help a paused queue, so it reports no demand.
    let is_paused = engine.is_queue_paused(queue).await;
    let ready = if is_paused { ReadySteps::default() } else { engine.ready_steps(queue).await? };
    let throttled = engine.throttled_steps(queue).await?;
    let age = ready.oldest_since.map_or(0, |since| now.since(since).0 / 1_000);
    let gauge = |name, help, value: u64| GaugeSample {
        name,
        help,
        labels: vec![("queue", queue.to_string())],
        value: i64::try_from(value).unwrap_or(i64::MAX),
    };
    Ok([
        gauge("standfast_queue_ready", "Steps that are ready and not claimed", ready.count),
        gauge(
            "standfast_queue_oldest_ready_age_seconds",
            "Seconds that the oldest ready step has been waiting",
            age,
        ),
        gauge("standfast_queue_throttled", "Steps that are waiting for a limit", throttled),
        gauge("standfast_queue_paused", "1 if the queue is paused", is_paused.into()),
    ])
}
