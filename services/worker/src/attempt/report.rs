//! Sends an attempt's final report whenever its state machine requests it.

use standfast_attempt::{Input, ReportAnswer, ReportedFailure};
use standfast_engine::EngineError;
use standfast_engine::dispatch::claims::{ChainedClaim, ClaimedAttempt, OutcomeReport};
use standfast_engine::ports::StoreError;

use super::held_claim::HeldClaim;
use super::intents::ClaimIntentRecorder;
use super::{AttemptEnd, RETRY_PAUSE, outcome};
use crate::gauges::AttemptResult;

/// Reports the end of one attempt.
pub(super) struct AttemptReporter<'a> {
    pub claim: &'a HeldClaim,
    pub claimed: &'a ClaimedAttempt,
    pub intents: Option<&'a ClaimIntentRecorder>,
    pub chained: Option<ChainedClaim>,
    /// The handler's outcome. `None` if it never started, or once it has been taken for reporting.
    pub outcome: Option<OutcomeReport>,
    /// The report to resend, while the store has not responded to it.
    report: Option<OutcomeReport>,
    is_logged: bool,
    /// Whether an output with a program's standard output was accepted.
    pub has_stdout: bool,
    end: AttemptEnd,
}

impl<'a> AttemptReporter<'a> {
    pub(super) fn new(
        claim: &'a HeldClaim,
        claimed: &'a ClaimedAttempt,
        intents: Option<&'a ClaimIntentRecorder>,
        chained: Option<ChainedClaim>,
        outcome: Option<OutcomeReport>,
    ) -> Self {
        let (report, is_logged) = (None, false);
        let end = AttemptEnd { reported: false, result: AttemptResult::HandedBack, next: None };
        Self {
            claim,
            claimed,
            intents,
            chained,
            outcome,
            report,
            is_logged,
            has_stdout: false,
            end,
        }
    }

    /// Reports the outcome, or the failure that replaces it.
    pub(super) async fn complete(&mut self, failure: Option<ReportedFailure>) {
        let report = self.report.take().or_else(|| match failure {
            Some(failure) => {
                let silence = self.claimed.heartbeat;
                Some(outcome::ended_for(failure, self.outcome.take(), silence))
            }
            None => self.outcome.take(),
        });
        let report = report.expect("a handler that has ended has an outcome");
        let answer = self.send(&report).await;
        if answer == ReportAnswer::Unreachable {
            self.report = Some(report);
        }
        self.claim.driver.handle(Input::ReportAnswered { answer });
    }

    async fn send(&mut self, report: &OutcomeReport) -> ReportAnswer {
        let HeldClaim { claims, task, at, actor, driver, .. } = self.claim;
        let (at, actor, chained) = (at.clone(), actor.clone(), self.chained.clone());
        let requested_at = driver.now();
        let completing = claims.complete_and_claim_next(task, at, report.clone(), actor, chained);
        let answer = tokio::select! {
            biased;
            answer = completing => answer,
            () = driver.ended() => return ReportAnswer::Unreachable,
        };
        match answer {
            Ok(next) => {
                self.end.next = next.map(|next| (Box::new(next), requested_at));
                self.has_stdout = matches!(report,
                    OutcomeReport::Succeeded { output, .. } if output.get("stdout").is_some());
                self.end.result = match report {
                    OutcomeReport::Succeeded { .. } => AttemptResult::Succeeded,
                    OutcomeReport::Failed { .. } => AttemptResult::Failed,
                };
                ReportAnswer::Accepted
            }
            Err(EngineError::Refused(refusal)) => {
                let ClaimedAttempt { task, step, attempt, .. } = self.claimed;
                let result = outcome::label(report);
                tracing::info!(%task, %step, attempt, result, %refusal, "result rejected");
                // The effect's result is still valid, so record it.
                Box::pin(self.report_effect(report)).await;
                ReportAnswer::Fenced
            }
            Err(EngineError::Store(error)) => self.held(error),
        }
    }

    /// Hands the attempt back. A hand-back carries no effect result, so that is reported first.
    pub(super) async fn hand_back(&mut self) {
        if let Some(outcome) = self.outcome.take() {
            self.report_effect(&outcome).await;
        }
        let HeldClaim { claims, task, at, actor, driver, .. } = self.claim;
        let why = "its worker is shutting down".to_owned();
        let answer = match claims.hand_back(task, at.clone(), why, actor.clone()).await {
            Ok(()) => ReportAnswer::Accepted,
            Err(EngineError::Refused(refusal)) => {
                let ClaimedAttempt { task, step, attempt, .. } = self.claimed;
                tracing::info!(%task, %step, attempt, %refusal, "failed to hand back the attempt");
                ReportAnswer::Fenced
            }
            Err(EngineError::Store(error)) => self.held(error),
        };
        driver.handle(Input::ReportAnswered { answer });
    }

    /// Returns how the attempt ended. Logs a result that was never reported.
    pub(super) fn end(mut self, acknowledge: bool) -> AttemptEnd {
        if let Some(unheard) = self.report.or(self.outcome) {
            let ClaimedAttempt { task, step, attempt, .. } = self.claimed;
            let result = outcome::label(&unheard);
            let why = match acknowledge {
                true => "the attempt had already ended",
                false => "the store was still unavailable at shutdown",
            };
            tracing::info!(%task, %step, attempt, result, why, "result dropped");
        }
        self.end.reported = acknowledge;
        self.end
    }

    fn held(&mut self, error: StoreError) -> ReportAnswer {
        let outage = EngineError::Store(error.clone()).is_outage(); // outages are logged centrally
        if !outage && !self.is_logged {
            let ClaimedAttempt { task, step, .. } = self.claimed;
            tracing::warn!(%task, %step, %error, "failed to store the result; retrying");
            self.is_logged = true;
        }
        ReportAnswer::Unreachable
    }

    async fn report_effect(&self, outcome: &OutcomeReport) {
        let Some(intents) = self.intents else { return };
        let effect = outcome::effect_of(outcome);
        while intents.report(effect.clone()).await == ReportAnswer::Unreachable {
            tokio::select! {
                biased;
                () = self.claim.driver.ended() => return,
                () = tokio::time::sleep(RETRY_PAUSE) => {}
            }
        }
    }
}
