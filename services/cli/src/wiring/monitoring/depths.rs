//! Queue depth metrics for autoscalers, read from the store on each scrape.

use async_trait::async_trait;
use standfast_api::admin::{GaugeSample, GaugeSource};
use standfast_domain::ids::Queue;
use standfast_domain::time::Time;
use standfast_engine::{Engine, EngineError};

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

async fn one(engine: &Engine, queue: &Queue, now: Time) -> Result<[GaugeSample; 2], EngineError> {
    let ready = engine.ready_steps(queue).await?;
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
    ])
}
