//! Sends an attempt's heartbeats, which renew its claim, report the handler's progress and detect
//! cancellation. A handler that may block runs on another thread, so it cannot delay them.

use std::convert::Infallible;
use std::time::Duration;

use standfast_attempt::{Action, HeartbeatAnswer, Input, ProgressNews};
use standfast_engine::EngineError;
use standfast_engine::dispatch::claims::ProgressUpdate;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::held_claim::HeldClaim;
use crate::handlers::ProgressSignal;

/// Sends the heartbeats of one attempt.
pub(super) struct ClaimRenewer<'a> {
    pub claim: &'a HeldClaim,
    pub progress: &'a ProgressSignal,
    /// How long the claim holds after a heartbeat.
    pub length: Duration,
    /// Notified when a cancel notice arrives for the attempt.
    pub cancel_notice: &'a Notify,
    /// Cancelled when running attempts are to be handed back.
    pub force_shutdown: &'a CancellationToken,
}

impl ClaimRenewer<'_> {
    /// Drives the attempt's timers and heartbeats until the future is dropped.
    pub(super) async fn run(&self) -> Infallible {
        tokio::select! {
            biased;
            never = self.claim.driver.pass_on(self.cancel_notice, self.force_shutdown) => never,
            never = self.send_heartbeats() => never,
            never = self.interrupt_at_forced_shutdown() => never,
        }
    }

    async fn interrupt_at_forced_shutdown(&self) -> Infallible {
        self.force_shutdown.cancelled().await;
        self.claim.interrupted.cancel();
        std::future::pending().await
    }

    async fn send_heartbeats(&self) -> Infallible {
        let heartbeat = |action: &Action| match action {
            Action::SendHeartbeat { progress } => Some(*progress),
            _ => None,
        };
        while let Some(news) = self.claim.driver.next(heartbeat).await {
            // Boxed to keep this future small: most attempts end before their first heartbeat.
            let answer = Box::pin(self.renew(news)).await;
            if matches!(answer, HeartbeatAnswer::EndRequested { .. } | HeartbeatAnswer::Refused) {
                self.claim.interrupted.cancel();
            }
            self.claim.driver.handle(Input::HeartbeatAnswered { answer });
        }
        std::future::pending().await
    }

    async fn renew(&self, news: ProgressNews) -> HeartbeatAnswer {
        let HeldClaim { claims, task, at, actor, driver, .. } = self.claim;
        let sent_at = driver.now();
        let details = (news == ProgressNews::Details).then(|| self.progress.details()).flatten();
        let news = ProgressUpdate { details, is_alive: news != ProgressNews::None, cost: None };
        let renewed = async {
            let renewal = claims.renew(task, at.clone(), news, actor.clone()).await?;
            Ok((renewal, claims.engine().now().await?))
        };
        match renewed.await {
            Ok((renewal, now)) => {
                // The attempt's deadline may shorten the claim, but a clock jump must not extend
                // it.
                let took = driver.now().saturating_sub(sent_at);
                let expires = (renewal.expires_at.since(now).to_std() + took).min(self.length);
                match renewal.should_stop {
                    true => HeartbeatAnswer::EndRequested { expires },
                    false => HeartbeatAnswer::Renewed { expires },
                }
            }
            Err(EngineError::Refused(refusal)) => {
                let attempt = at.attempt;
                tracing::info!(%task, step = %at.step, attempt, %refusal, "claim lost");
                HeartbeatAnswer::Refused
            }
            Err(EngineError::Store(error)) => {
                tracing::debug!(%task, step = %at.step, %error, "failed to store a heartbeat");
                HeartbeatAnswer::Unreachable
            }
        }
    }
}
