//! An attempt in its slot, and those that the worker stays with: each is claimed in the commit
//! that takes the outcome of the one before.

use std::sync::Arc;
use std::time::Duration;

use standfast_domain::ids::Queue;
use standfast_engine::cancel_notices::CancelListener;
use standfast_engine::claims::{ChainedClaim, ClaimedAttempt};
use standfast_engine::crash;
use standfast_engine::ports::Acker;
use tokio::sync::{Notify, OwnedSemaphorePermit};

use super::WorkerService;
use super::deliveries::StepMessageBody;
use super::runtime::WorkerRuntime;
use crate::attempt::AttemptEnd;
use crate::gauges::AttemptResult;

/// What an attempt holds of its worker.
pub(super) struct AttemptSlot<'w> {
    pub acker: Box<dyn Acker>,
    pub slot: OwnedSemaphorePermit,
    pub listener: CancelListener<'w>,
}

/// An attempt that begins: when it was asked for, and what is told of cancel notices.
struct StartedAttempt {
    claimed: Box<ClaimedAttempt>,
    requested_at: Duration,
    cancel_notice: Arc<Notify>,
}

async fn acknowledge(acker: Box<dyn Acker>) {
    crash::point("ack.before");
    acker.ack().await;
    crash::point("ack.after");
}

impl WorkerService {
    /// Runs an attempt, and those that the worker stays with. The delivery woke for the first: it
    /// is acked as soon as that one's result is stored or refused.
    pub(super) async fn run_chained<'w>(
        &self,
        queue: &Queue,
        (claimed, requested_at): (Box<ClaimedAttempt>, Duration),
        AttemptSlot { acker, slot, listener }: AttemptSlot<'w>,
        runtime: &'w WorkerRuntime,
    ) {
        let (mut acker, mut left) = (Some(acker), self.settings.chained_steps_max);
        let mut next = Some((claimed, requested_at, listener));
        while let Some((claimed, requested_at, listener)) = next.take() {
            let chained = (left > 0).then(|| self.chain_terms(queue));
            left = left.saturating_sub(1);
            // Listens from before the next step is claimed: a stop may come before the answer.
            let next_listener = runtime.cancel_notices.listen_for_next(&claimed.task);
            let cancel_notice = listener.notify.clone();
            let started = StartedAttempt { claimed, requested_at, cancel_notice };
            let ended = self.run_attempt(queue, started, chained, runtime).await;
            next = ended.next.map(|(claimed, requested_at)| {
                next_listener.set_attempt(&claimed.step, claimed.attempt);
                (claimed, requested_at, next_listener)
            });
            let acked = acker.take_if(|_| ended.reported).map(acknowledge);
            match (acked, &next) {
                (Some(acked), Some(_)) => drop(runtime.running.spawn(acked)),
                (Some(acked), None) => {
                    drop(slot); // the next attempt need not wait for the ack
                    return acked.await;
                }
                (None, _) => {}
            }
        }
    }

    async fn run_attempt(
        &self,
        queue: &Queue,
        StartedAttempt { claimed, requested_at, cancel_notice }: StartedAttempt,
        chained: Option<ChainedClaim>,
        runtime: &WorkerRuntime,
    ) -> AttemptEnd {
        let Some(handler) = self.handlers.get(claimed.handler.as_str()) else {
            // it was asked for
            return AttemptEnd { reported: false, result: AttemptResult::HandedBack, next: None };
        };
        let (task, step) = (claimed.task.clone(), claimed.step.clone());
        let (epoch, attempt) = (claimed.epoch, claimed.attempt);
        let place = StepMessageBody { task, step, epoch, attempt };
        self.gauges.started(queue);
        runtime.running_steps().insert(place.clone());
        let ended =
            runtime.runner.run(claimed, requested_at, cancel_notice, handler, chained).await;
        runtime.running_steps().remove(&place);
        self.gauges.ended(queue, ended.result);
        ended
    }

    /// Says on what terms this worker stays with a task.
    fn chain_terms(&self, queue: &Queue) -> ChainedClaim {
        ChainedClaim {
            queue: queue.clone(),
            worker: self.settings.worker.clone(),
            principal: self.actor(),
            length: self.settings.claim_length,
            handlers: self.names.clone(),
            request: None,
        }
    }
}
