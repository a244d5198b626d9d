//! Runs the attempts that the worker's feed claims.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use standfast_domain::ids::Queue;
use standfast_domain::state::record::ClaimRequestId;
use standfast_engine::dispatch::{Assignment, Finished, Worker};
use tokio::sync::Notify;

use super::WorkerService;
use crate::attempt::AttemptRunner;

/// A running built-in worker.
pub(super) struct WorkerRuntime {
    pub worker: Arc<WorkerService>,
    pub runner: AttemptRunner,
    /// The number of running attempts.
    pub running: AtomicU32,
    /// Notified when a subscription is gained or lost.
    pub subscriptions_changed: Notify,
    /// Notified when the worker becomes full, or has a free slot again.
    pub load_changed: Notify,
    claim_requests: AtomicU64,
}

impl WorkerRuntime {
    pub(super) fn new(worker: Arc<WorkerService>, runner: AttemptRunner) -> Self {
        let (running, subscriptions_changed, load_changed, claim_requests) = Default::default();
        Self { worker, runner, running, subscriptions_changed, load_changed, claim_requests }
    }

    fn notify_if_full(&self, running: u32) {
        if running == u32::from(self.worker.settings.concurrency) {
            self.load_changed.notify_one();
        }
    }
}

impl Worker for WorkerRuntime {
    const IS_REMOTE: bool = false;

    fn claim_request(&self) -> ClaimRequestId {
        let number = self.claim_requests.fetch_add(1, Ordering::Relaxed);
        ClaimRequestId { id: number.to_string(), indexed: false }
    }

    async fn run(&self, assignment: Assignment<'_>) -> Finished {
        let Assignment { queue, claimed, requested_at, cancel_notice, chain } = assignment;
        let Some(handler) = self.worker.handlers.get(claimed.handler.as_str()) else {
            return Finished { ack: false, next: None }; // the claim has checked the handler
        };
        self.worker.gauges.started(queue);
        self.notify_if_full(self.running.fetch_add(1, Ordering::Relaxed) + 1);
        let ended = self.runner.run(claimed, requested_at, cancel_notice, handler, chain).await;
        self.notify_if_full(self.running.fetch_sub(1, Ordering::Relaxed));
        self.worker.gauges.ended(queue, ended.result);
        Finished { ack: ended.reported, next: ended.next }
    }

    fn subscription_checked(&self, queue: &Queue, is_subscribed: bool) {
        if self.worker.gauges.note_subscription(queue, is_subscribed) {
            self.subscriptions_changed.notify_one();
        }
    }
}
