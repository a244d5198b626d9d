//! Runs one step in one slot: claim, run, follow the chain, acknowledge.

use std::sync::atomic::Ordering;
use std::time::Duration;

use standfast_domain::error::CommandRejection;
use standfast_domain::ids::Queue;
use tokio::sync::OwnedSemaphorePermit;

use super::backlog::lock;
use super::feed::{Feed, FeedQueue};
use super::ready_step::StepMessage;
use super::{Assignment, Worker};
use crate::EngineError;
use crate::dispatch::claims::ClaimedAttempt;
use crate::ports::Acker;
use crate::ports::crash;
use crate::runtime::cancel_notices::CancelListener;

/// The delay between tries of a claim while the store is unavailable.
const CLAIM_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The metric label of a step that exists but cannot be claimed by this worker now.
const NOT_CLAIMABLE: &str = "not_claimable";

enum ClaimResult {
    /// The attempt, and when it was requested on the local clock.
    Claimed(Box<ClaimedAttempt>, Duration),
    /// The reason, as a metric label.
    Rejected(&'static str),
    Stopped,
}

impl<W: Worker> Feed<W> {
    /// Claims and runs a step. A step from the backlog has no `acker`.
    pub(super) async fn attempt(
        &self,
        queue: &FeedQueue,
        message: StepMessage,
        acker: Option<Box<dyn Acker>>,
        slot: OwnedSemaphorePermit,
    ) {
        // A failover may have lost the claim of an attempt that is still running here.
        if acker.is_none() && self.defer_to_running(&message) {
            return;
        }
        // Listen first: a cancellation can arrive before the claim's response.
        let notices = &self.dispatcher.cancel_notices;
        let listener = notices.listen(&message.task, &message.step, message.attempt);
        match (self.claim(&message).await, acker) {
            (ClaimResult::Claimed(claimed, requested_at), acker) => {
                self.run_chain(queue, claimed, requested_at, listener, acker).await;
                if W::IS_REMOTE {
                    slot.forget();
                }
            }
            (ClaimResult::Rejected(reason), Some(acker)) => {
                drop(slot);
                self.settings.gauges.unneeded.add(reason);
                queue.backlog.repeat_turn();
                if reason == NOT_CLAIMABLE {
                    Box::pin(self.dispatcher.refer(&message, Some(&self.settings.claimant))).await;
                }
                acker.ack().await;
            }
            (ClaimResult::Stopped, Some(acker)) => {
                Box::pin(self.requeue(&queue.backlog.queue, message, acker)).await;
            }
            (ClaimResult::Rejected(_) | ClaimResult::Stopped, None) => {}
        }
    }

    /// Republishes an unused message, so that another worker gets it before this one has exited.
    pub(super) async fn requeue(&self, queue: &Queue, message: StepMessage, acker: Box<dyn Acker>) {
        if self.dispatcher.engine().resend_wakes(&[message.wake(queue)]).await == [true] {
            acker.ack().await;
        }
    }

    /// Claims a step, retrying while the store is unavailable.
    async fn claim(&self, message: &StepMessage) -> ClaimResult {
        let (StepMessage { task, step, attempt, .. }, stop) = (message, &self.settings.stop);
        let id = Some(self.worker.claim_request());
        let request =
            self.settings.claimant.request(task.clone(), step.clone(), Some(*attempt), id);
        let mut held = None;
        while stop.run_until_cancelled(self.worker.available()).await.is_some() {
            let requested_at = self.dispatcher.engine().clock().monotonic();
            match self.dispatcher.claims.claim(&request).await {
                Ok(claimed) => return ClaimResult::Claimed(Box::new(claimed), requested_at),
                Err(EngineError::Refused(rejection)) => {
                    tracing::debug!(%task, %step, %rejection, "step not claimed");
                    return ClaimResult::Rejected(label(&rejection));
                }
                Err(error) if error.is_outage() => {
                    held.get_or_insert_with(|| self.settings.gauges.hold());
                    stop.run_until_cancelled(tokio::time::sleep(CLAIM_RETRY_DELAY)).await;
                }
                Err(error) => {
                    tracing::error!(%task, %step, %error, "step skipped; run `standfast verify`");
                    return ClaimResult::Rejected("corrupt");
                }
            }
        }
        ClaimResult::Stopped
    }

    /// Runs an attempt and those that its completion claims in turn. The message belongs to the
    /// first attempt and is acknowledged once that result is stored.
    async fn run_chain(
        &self,
        queue: &FeedQueue,
        claimed: Box<ClaimedAttempt>,
        requested_at: Duration,
        listener: CancelListener<'_>,
        mut acker: Option<Box<dyn Acker>>,
    ) {
        let (name, claimant) = (&queue.backlog.queue, &self.settings.claimant);
        let mut next = Some((claimed, requested_at, listener));
        let mut left = self.settings.chained_steps_max;
        while let Some((claimed, requested_at, listener)) = next.take() {
            let may_chain = left > 0 && !self.dispatcher.engine().is_queue_paused(name).await;
            let chain = may_chain.then(|| claimant.chain(name, self.worker.claim_request()));
            left = left.saturating_sub(1);
            let next_listener = self.dispatcher.cancel_notices.listen_for_next(&claimed.task);
            let (task, step) = (claimed.task.clone(), claimed.step.clone());
            let id = StepMessage { task, step, epoch: claimed.epoch, attempt: claimed.attempt };
            let cancel_notice = listener.notify.clone();
            let assignment =
                Assignment { queue: name, claimed, requested_at, cancel_notice, chain };
            lock(&self.running).insert(id.clone(), false);
            let finished = self.worker.run(assignment).await;
            if lock(&self.running).remove(&id) == Some(true) {
                let dispatcher = self.dispatcher.clone();
                self.tasks.spawn(async move { Box::pin(dispatcher.refer(&id, None)).await });
            }
            queue.attempts_ended.fetch_add(1, Ordering::Relaxed);
            if let Some(acker) = acker.take_if(|_| finished.ack) {
                self.tasks.spawn(acknowledge(acker));
            }
            next = finished.next.map(|(claimed, requested_at)| {
                next_listener.set_attempt(&claimed.step, claimed.attempt);
                (claimed, requested_at, next_listener)
            });
        }
    }
}

async fn acknowledge(acker: Box<dyn Acker>) {
    crash::point("ack.before");
    acker.ack().await;
    crash::point("ack.after");
}

fn label(rejection: &CommandRejection) -> &'static str {
    match rejection {
        CommandRejection::TaskNotFound(_) => "no_task",
        CommandRejection::StepNotFound(_) => "no_step",
        CommandRejection::NotClaimable { .. } => NOT_CLAIMABLE,
        CommandRejection::Throttled(_) => "throttled",
        _ => "refused",
    }
}
