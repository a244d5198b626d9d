//! The interface between a feed and the worker that it supplies.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use standfast_domain::ids::{Principal, Queue, StepId, TaskId, WorkerId};
use standfast_domain::plan::definition::HandlerSet;
use standfast_domain::state::record::ClaimRequestId;
use standfast_domain::time::Span;
use tokio::sync::Notify;

use crate::dispatch::claims::{ChainedClaim, ClaimedAttempt, StepClaimRequest};
use crate::runtime::labeled_counter::LabeledCounter;

/// Runs the attempts that a feed claims.
pub trait Worker: Send + Sync + 'static {
    /// True for a worker in another process. It returns each slot itself, because a handler can
    /// outlive its attempt, and it cannot read the store, so its feed scans for lost steps.
    const IS_REMOTE: bool;

    /// Returns a new ID for a claim request. Retries under one ID return the same claim.
    fn claim_request(&self) -> ClaimRequestId;

    /// Waits until claims can be made for this worker.
    fn available(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Runs an attempt until its result is stored or the attempt is abandoned.
    fn run(&self, assignment: Assignment<'_>) -> impl Future<Output = Finished> + Send;

    /// Called every few seconds with the state of a queue's subscription.
    fn subscription_checked(&self, _queue: &Queue, _is_subscribed: bool) {}
}

/// The identity and capabilities of a worker that claims steps.
#[derive(Clone, Debug)]
pub struct Claimant {
    pub worker: WorkerId,
    /// The principal that it acts as.
    pub principal: Principal,
    pub handlers: Arc<HandlerSet>,
    /// How long its claims last without a heartbeat.
    pub length: Span,
}

impl Claimant {
    /// Builds the request that claims a step.
    pub fn request(
        &self,
        task: TaskId,
        step: StepId,
        attempt: Option<u32>,
        request: Option<ClaimRequestId>,
    ) -> StepClaimRequest {
        let Self { worker, principal, handlers, length } = self.clone();
        let handlers = Some(handlers);
        StepClaimRequest { task, step, attempt, worker, principal, length, handlers, request }
    }

    pub(super) fn chain(&self, queue: &Queue, request: ClaimRequestId) -> ChainedClaim {
        let Self { worker, principal, handlers, length } = self.clone();
        let (queue, request) = (queue.clone(), Some(request));
        ChainedClaim { queue, worker, principal, length, handlers, request }
    }
}

/// A claimed attempt for a worker to run.
pub struct Assignment<'q> {
    /// The step's queue.
    pub queue: &'q Queue,
    pub claimed: Box<ClaimedAttempt>,
    /// When the claim was requested, on the local monotonic clock.
    pub requested_at: Duration,
    /// Notified when the attempt may have been cancelled.
    pub cancel_notice: Arc<Notify>,
    /// If set, the completion may claim the task's next step for the same slot.
    pub chain: Option<ChainedClaim>,
}

/// How an assignment ended.
pub struct Finished {
    /// Whether the step's message can be acknowledged.
    pub ack: bool,
    /// The attempt that the completion claimed, and when that was requested.
    pub next: Option<(Box<ClaimedAttempt>, Duration)>,
}

/// Counts of step messages that started no attempt.
#[derive(Debug, Default)]
pub struct DeliveryGauges {
    /// Messages whose step could not be claimed, by reason.
    pub unneeded: LabeledCounter,
    /// Messages that could not be parsed.
    pub malformed: AtomicU64,
    /// Messages that are waiting because the store is unavailable.
    pub held: AtomicU64,
}

impl DeliveryGauges {
    /// Counts a message as held until the guard is dropped.
    pub fn hold(&self) -> impl Drop {
        self.held.fetch_add(1, Ordering::Relaxed);
        HeldDelivery(self)
    }
}

struct HeldDelivery<'g>(&'g DeliveryGauges);

impl Drop for HeldDelivery<'_> {
    fn drop(&mut self) {
        self.0.held.fetch_sub(1, Ordering::Relaxed);
    }
}
