//! Latency histograms of the engine.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use standfast_domain::ids::Queue;
use standfast_engine::runtime::observation::{Latency, LatencyObserver};

/// From milliseconds to a day, because tasks wait for people.
const WORK_BUCKETS: [f64; 16] = [
    0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 900.0, 3_600.0, 21_600.0,
    86_400.0,
];
const COMMIT_BUCKETS: [f64; 12] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];
/// Plans choose queue names, so only this many get their own label.
const QUEUES_MAX: usize = 100;
/// The label of all further queues. It is not a valid queue name.
const OTHER: &str = "_other";

type Histograms<const N: usize> = Family<[(&'static str, String); N], Histogram>;

/// Records the engine's latencies.
pub struct LatencyHistograms {
    queue_wait: Histograms<1>,
    attempt: Histograms<2>,
    task: Histograms<1>,
    commit: Histogram,
    queues: Mutex<BTreeSet<Queue>>,
}

impl LatencyHistograms {
    /// Creates the histograms and registers them.
    pub fn register(registry: &mut Registry) -> Self {
        let (queue_wait, attempt, task) = (histograms(), histograms(), histograms());
        let commit = Histogram::new(COMMIT_BUCKETS);
        let help = "Time from a step becoming ready to its claim";
        registry.register("standfast_queue_wait_seconds", help, queue_wait.clone());
        let help = "Time from a claim to the end of its attempt";
        registry.register("standfast_attempt_duration_seconds", help, attempt.clone());
        let help = "Time from a submission to the end of its task";
        registry.register("standfast_task_duration_seconds", help, task.clone());
        let help = "Duration of a write to the store, including retries";
        registry.register("standfast_store_commit_duration_seconds", help, commit.clone());
        Self { queue_wait, attempt, task, commit, queues: Mutex::default() }
    }

    fn label(&self, queue: &Queue) -> (&'static str, String) {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        let has_label =
            queues.contains(queue) || (queues.len() < QUEUES_MAX && queues.insert(queue.clone()));
        ("queue", if has_label { queue.as_str() } else { OTHER }.to_owned())
    }
}

impl LatencyObserver for LatencyHistograms {
    fn observe(&self, latency: Latency<'_>, duration: Duration) {
        let seconds = duration.as_secs_f64();
        match latency {
            Latency::QueueWait(queue) => {
                self.queue_wait.get_or_create(&[self.label(queue)]).observe(seconds);
            }
            Latency::Attempt(queue, outcome) => {
                let labels = [self.label(queue), ("outcome", outcome.to_owned())];
                self.attempt.get_or_create(&labels).observe(seconds);
            }
            Latency::Task(outcome) => {
                self.task.get_or_create(&[("outcome", outcome.to_string())]).observe(seconds);
            }
            Latency::Commit => self.commit.observe(seconds),
        }
    }
}

fn histograms<const N: usize>() -> Histograms<N> {
    Family::new_with_constructor(|| Histogram::new(WORK_BUCKETS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_thousand_queues_share_a_bounded_number_of_series() {
        let (mut registry, mut text) = (Registry::default(), String::new());
        let histograms = LatencyHistograms::register(&mut registry);
        for number in (0..10_000).chain([0]) {
            let queue = Queue::new(format!("q{number}")).unwrap();
            histograms.observe(Latency::QueueWait(&queue), Duration::ZERO);
        }
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        assert_eq!(text.matches("standfast_queue_wait_seconds_count").count(), QUEUES_MAX + 1);
        assert!(text.contains("_count{queue=\"q0\"} 2\n"));
        assert!(text.contains("_count{queue=\"_other\"} 9900\n"));
    }
}
