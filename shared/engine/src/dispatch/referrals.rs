//! Passes on steps whose message reached a worker that cannot run them.
//!
//! The workers of a queue may have different handlers, but the broker picks any consumer.
//! Requeueing would loop while no suitable worker has a free slot. So the message is acknowledged
//! and the step is broadcast to the backlogs of all processes.

use std::time::Duration;

use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::functions::offers::BuildMatch;

use super::ready_step::{ReadyStep, StepMessage};
use super::registry::WorkerInfo;
use super::{Claimant, Dispatcher};
use crate::EngineError;
use crate::ports::Topic;

/// How long a message is held before it is republished for a worker that consumes AMQP itself. It
/// bounds the rate at which messages circulate while that worker is busy.
const REPUBLISH_DELAY: Duration = Duration::from_millis(100);

impl Dispatcher {
    /// Refers a message's step to other workers, unless it is obsolete or suits `recipient`.
    /// Failures are left to scans and to the scheduler's sweep.
    pub(super) async fn refer(&self, message: &StepMessage, recipient: Option<&Claimant>) {
        if let Err(error) = self.try_refer(message, recipient).await {
            tracing::debug!(task = %message.task, %error, "failed to refer a step");
        }
    }

    async fn try_refer(
        &self,
        message: &StepMessage,
        recipient: Option<&Claimant>,
    ) -> Result<(), EngineError> {
        let Some(step) = ReadyStep::read(self.engine(), &[message.ids()]).await?.pop() else {
            return Ok(());
        };
        let suits = recipient.is_some_and(|recipient| step.suits(recipient));
        if suits || step.message.attempt != message.attempt {
            return Ok(());
        }
        self.broadcast(&step);
        let workers = self.registry.workers().await?;
        if step.is_call && !workers.iter().any(|it| it.serves(&step.queue, &step.handler)) {
            let (connected, call) = (self.registry.connected_builds().await?, message.step.clone());
            let request = BuildMatch { step: call, connected, follows_mismatch: false };
            return self.registry.match_builds(&message.task, request).await;
        }
        if self.needs_message(&step, &workers) {
            tokio::time::sleep(REPUBLISH_DELAY).await;
            self.engine().resend_wakes(&[step.message.wake(&step.queue)]).await;
        }
        Ok(())
    }

    /// Offers steps that are prefetched for a busy worker to all others.
    pub(super) async fn share(&self, steps: &[(TaskId, StepId)]) {
        match ReadyStep::read(self.engine(), steps).await {
            Ok(ready) => ready.iter().for_each(|step| self.broadcast(step)),
            Err(error) => tracing::debug!(%error, "failed to share prefetched steps"),
        }
    }

    fn broadcast(&self, step: &ReadyStep) {
        let body = serde_json::to_vec(step).expect("names and numbers are JSON");
        self.engine().broker().notify_listeners(Topic::Referrals, body.into());
    }

    /// Returns whether a worker that can run the step may depend on step messages alone.
    fn needs_message(&self, step: &ReadyStep, workers: &[WorkerInfo]) -> bool {
        workers.iter().any(|worker| {
            worker.serves(&step.queue, &step.handler)
                && step.admits(&worker.process.build, |queue, name| worker.serves(queue, name))
                && !worker.process.receives_referrals
                && !self.is_polling(&worker.worker)
        })
    }
}
