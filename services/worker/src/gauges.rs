//! A worker's counters, for metrics and health checks.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use standfast_domain::ids::Queue;
use standfast_engine::dispatch::DeliveryGauges;

/// A worker's total and per-queue counters.
#[derive(Debug, Default)]
pub struct WorkerGauges {
    /// Step messages that started no attempt.
    pub deliveries: Arc<DeliveryGauges>,
    queues: Mutex<BTreeMap<Queue, QueueGauges>>,
}

/// The counters of one queue that a worker consumes.
#[derive(Clone, Copy, Debug, Default)]
pub struct QueueGauges {
    /// True if the subscription was active at the last check.
    pub subscribed: bool,
    /// When the subscription was last checked. A live consumer loop checks every few seconds.
    pub checked_at: Option<Instant>,
    /// Attempts currently running.
    pub running: u64,
    /// Attempts started.
    pub starts: u64,
    /// Attempts that succeeded.
    pub succeeded: u64,
    /// Attempts that failed, regardless of how the plan handles the failure.
    pub failed: u64,
    /// Attempts handed back at shutdown, or whose result was not accepted, as after a lost claim.
    pub handed_back: u64,
}

/// How an attempt ended, for its queue's counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttemptResult {
    Succeeded,
    Failed,
    HandedBack,
}

impl WorkerGauges {
    /// Returns the counters of each queue.
    pub fn queues(&self) -> BTreeMap<Queue, QueueGauges> {
        self.lock().clone()
    }

    /// Returns why the worker cannot claim steps, if so: a consumer loop has stalled for longer
    /// than `silent`, a subscription is missing, or the store is unavailable.
    pub fn fault(&self, silent: Duration) -> Option<String> {
        if self.deliveries.held.load(Ordering::Relaxed) != 0 {
            return Some("the store is unavailable; deliveries are paused".to_owned());
        }
        let queues = self.lock();
        if queues.is_empty() {
            return Some("not subscribed to any queue yet".to_owned());
        }
        queues.iter().find_map(|(queue, counts)| {
            match counts.checked_at {
                Some(at) if at.elapsed() <= silent => {}
                Some(_) | None => {
                    return Some(format!("the consumer of queue `{queue}` has stalled"));
                }
            }
            (!counts.subscribed).then(|| format!("not subscribed to queue `{queue}`"))
        })
    }

    /// Records a subscription check. Returns true if the status changed.
    pub(crate) fn note_subscription(&self, queue: &Queue, subscribed: bool) -> bool {
        let mut queues = self.lock();
        let counts = queues.entry(queue.clone()).or_default();
        counts.checked_at = Some(Instant::now());
        std::mem::replace(&mut counts.subscribed, subscribed) != subscribed
    }

    pub(crate) fn started(&self, queue: &Queue) {
        let mut queues = self.lock();
        let counts = queues.entry(queue.clone()).or_default();
        counts.starts += 1;
        counts.running += 1;
    }

    pub(crate) fn ended(&self, queue: &Queue, came: AttemptResult) {
        let mut queues = self.lock();
        let counts = queues.entry(queue.clone()).or_default();
        counts.running = counts.running.saturating_sub(1);
        match came {
            AttemptResult::Succeeded => counts.succeeded += 1,
            AttemptResult::Failed => counts.failed += 1,
            AttemptResult::HandedBack => counts.handed_back += 1,
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Queue, QueueGauges>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(3600);

    fn queue(name: &str) -> Queue {
        Queue::new(name).unwrap()
    }

    #[test]
    fn attempts_are_counted_by_queue() {
        let gauges = WorkerGauges::default();
        for came in [AttemptResult::Succeeded, AttemptResult::Failed, AttemptResult::HandedBack] {
            gauges.started(&queue("a"));
            gauges.ended(&queue("a"), came);
        }
        gauges.started(&queue("b"));
        let counts = gauges.queues();
        let a = counts[&queue("a")];
        assert_eq!((a.starts, a.running), (3, 0));
        assert_eq!((a.succeeded, a.failed, a.handed_back), (1, 1, 1));
        assert_eq!((counts[&queue("b")].starts, counts[&queue("b")].running), (1, 1));
    }

    #[test]
    fn an_unhealthy_worker_reports_the_cause() {
        let gauges = WorkerGauges::default();
        let fault = |silent| gauges.fault(silent).unwrap_or_default();
        assert!(fault(LONG).contains("any queue"));
        gauges.note_subscription(&queue("a"), false);
        assert_eq!(fault(LONG), "not subscribed to queue `a`");
        gauges.note_subscription(&queue("a"), true);
        assert_eq!(fault(LONG), "");
        let (one, other) = (gauges.deliveries.hold(), gauges.deliveries.hold());
        drop(one);
        assert!(fault(LONG).contains("store"));
        drop(other);
        assert_eq!(fault(LONG), "");
        let stale = Instant::now().checked_sub(Duration::from_secs(2)).unwrap();
        gauges.lock().get_mut(&queue("a")).unwrap().checked_at = Some(stale);
        assert!(fault(Duration::from_secs(1)).contains("has stalled"));
    }
}
