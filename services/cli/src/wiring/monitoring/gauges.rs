//! Gauges of the whole installation, read from the store on each scrape.

use std::collections::BTreeMap;

use async_trait::async_trait;
use standfast_api::admin::{GaugeSample, GaugeSource};
use standfast_domain::commit::IndexScope;
use standfast_domain::ids::{Partition, Queue};
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::index::{DELIVERIES, held_index};
use standfast_domain::state::record::TaskState;
use standfast_domain::time::Time;
use standfast_engine::dispatch::registry::WorkerRegistry;
use standfast_engine::queries::builds::{BuildStatus, summarize_builds};
use standfast_engine::{Engine, EngineError, ReadySteps};

type Samples = Result<Vec<GaugeSample>, EngineError>;

/// Queues, tasks, holds, workers and webhooks.
pub struct InstallationGauges {
    engine: Engine,
    registry: WorkerRegistry,
}

impl InstallationGauges {
    /// Creates the gauges.
    pub fn new(engine: &Engine) -> Self {
        Self { engine: engine.clone(), registry: WorkerRegistry::new(engine.clone()) }
    }
}

#[async_trait]
impl GaugeSource for InstallationGauges {
    async fn read(&self) -> Vec<GaugeSample> {
        let Self { engine, registry } = self;
        let groups = tokio::join!(
            queues(engine),
            tasks(engine),
            workers(engine, registry),
            builds(engine, registry),
            webhooks(engine)
        );
        let mut samples = Vec::new();
        for group in <[Samples; 5]>::from(groups) {
            match group {
                Ok(group) => samples.extend(group),
                Err(error) => tracing::debug!(%error, "failed to read gauges"),
            }
        }
        samples
    }
}

fn sample(
    name: &'static str,
    help: &'static str,
    label: Option<(&'static str, &str)>,
    value: u64,
) -> GaugeSample {
    let labels = Vec::from_iter(label.map(|(name, value)| (name, value.to_owned())));
    GaugeSample { name, help, labels, value: i64::try_from(value).unwrap_or(i64::MAX) }
}

/// Counts an index in all partitions, in one round trip.
async fn count(engine: &Engine, index: &str) -> Result<u64, EngineError> {
    let indexes = Partition::all().map(|it| (IndexScope::Partition(it), index.to_owned()));
    Ok(engine.store().count_entries(&Vec::from_iter(indexes)).await?.iter().sum())
}

async fn tasks(engine: &Engine) -> Samples {
    let mut samples = Vec::new();
    for state in TaskState::ALL {
        let count = count(engine, &format!("state:{state}")).await?;
        let help = "Stored tasks by state, without child tasks";
        samples.push(sample("standfast_tasks", help, Some(("state", state.as_str())), count));
    }
    for reason in HoldReason::ALL {
        let count = count(engine, &held_index(*reason)).await?;
        let help = "Open holds by reason";
        samples.push(sample("standfast_holds", help, Some(("reason", reason.as_str())), count));
    }
    Ok(samples)
}

/// A worker with several queues counts fully in each.
async fn workers(engine: &Engine, registry: &WorkerRegistry) -> Samples {
    let known = engine.queues().await?.into_iter();
    let mut queues: BTreeMap<Queue, [u64; 3]> = known.map(|queue| (queue, [0; 3])).collect();
    for worker in registry.workers().await? {
        for queue in worker.queues {
            let [online, slots, busy] = queues.entry(queue).or_default();
            *online += 1;
            *slots += worker.load.map_or(0, |load| u64::from(load.concurrency));
            *busy += worker.load.map_or(0, |load| u64::from(load.running));
        }
    }
    let samples = queues.iter().flat_map(|(queue, [online, slots, busy])| {
        let label = Some(("queue", queue.as_str()));
        [
            sample("standfast_queue_workers", "Online workers", label, *online),
            sample("standfast_queue_slots", "Total concurrency of those workers", label, *slots),
            sample("standfast_queue_slots_busy", "Attempts that those workers run", label, *busy),
        ]
    });
    Ok(samples.collect())
}

async fn builds(engine: &Engine, registry: &WorkerRegistry) -> Samples {
    let builds = summarize_builds(engine, registry).await?;
    let samples = builds.iter().flat_map(|it| {
        let (label, is_safe) =
            (Some(("build", it.build.as_str())), it.status == BuildStatus::SafeToStop);
        [
            sample(
                "standfast_build_tasks",
                "Open functions on the build",
                label,
                it.count.functions,
            ),
            sample(
                "standfast_build_workers",
                "Online workers of the build",
                label,
                it.workers as u64,
            ),
            sample(
                "standfast_build_safe_to_stop",
                "1 if a newer build has all its tasks",
                label,
                is_safe.into(),
            ),
        ]
    });
    Ok(samples.collect())
}

async fn webhooks(engine: &Engine) -> Samples {
    let (help, pending) = ("Webhook deliveries to send or retry", count(engine, DELIVERIES).await?);
    let mut samples = vec![sample("standfast_webhook_deliveries_pending", help, None, pending)];
    for webhook in engine.webhooks().await? {
        let label = Some(("webhook", webhook.name.as_str()));
        let (help, failing) = ("1 if the last delivery failed", webhook.failing.is_some());
        samples.push(sample("standfast_webhook_failing", help, label, failing.into()));
        let help = "1 if the webhook is disabled";
        samples.push(sample("standfast_webhook_disabled", help, label, webhook.disabled.into()));
    }
    Ok(samples)
}

async fn queues(engine: &Engine) -> Samples {
    let mut gauges = Vec::new();
    let now = engine.store().now().await?;
    for queue in engine.queues().await? {
        gauges.extend(depth(engine, &queue, now).await?);
    }
    Ok(gauges)
}

async fn depth(engine: &Engine, queue: &Queue, now: Time) -> Result<[GaugeSample; 4], EngineError> {
    // More workers would not help a paused queue, so it reports no demand.
    let is_paused = engine.is_queue_paused(queue).await;
    let ready = if is_paused { ReadySteps::default() } else { engine.ready_steps(queue).await? };
    let throttled = engine.throttled_steps(queue).await?;
    let age = ready.oldest_since.map_or(0, |since| now.since(since).0 / 1_000);
    let gauge = |name, help, value| sample(name, help, Some(("queue", queue.as_str())), value);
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
