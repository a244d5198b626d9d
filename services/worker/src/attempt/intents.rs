//! Records the intent of a step's declared effect before it is sent, checks whether an earlier
//! attempt has already performed it, and reports its result.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use standfast_attempt::{
    Action, CheckResult, EffectEnd, EffectFact, Input, IntentAnswer, ReportAnswer,
};
use standfast_domain::error::CommandRejection;
use standfast_domain::rules::EffectReporter;
use standfast_domain::state::record::{MAIN_EFFECT, NotAppliedReason};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Span;
use standfast_engine::EngineError;
use standfast_engine::effects::{
    ClaimedEffect, EffectInstruction, EffectIntentRequest, ReportedEffect, SEND_WINDOW,
};

use super::effect_check::{EffectCheckResult, EffectChecker};
use super::held_claim::HeldClaim;
use crate::handlers::{
    HandlerFailure, HandlerFailureClass, IntentRecorder, SendOutcome, SendPermission,
};

/// Obtains permission for one attempt to send its step's effect.
#[derive(Clone)]
pub(super) struct ClaimIntentRecorder {
    pub claim: Arc<HeldClaim>,
    pub declared: Arc<ClaimedEffect>,
    /// Runs the effect's check. `None` if it has no check, or this worker lacks the check's
    /// handler.
    pub checker: Option<Arc<EffectChecker>>,
}

/// The state machine's actions that concern the effect.
enum EffectStep {
    Record,
    Check,
    Send(Duration),
    Report(EffectFact),
    End(EffectEnd),
}

fn effect_step(action: &Action) -> Option<EffectStep> {
    match action {
        Action::RecordIntent { .. } => Some(EffectStep::Record),
        Action::CheckEffect { .. } => Some(EffectStep::Check),
        Action::SendEffect { before, .. } => Some(EffectStep::Send(*before)),
        Action::ReportEffect { fact, .. } => Some(EffectStep::Report(*fact)),
        Action::EndEffect { end, .. } => Some(EffectStep::End(*end)),
        _ => None,
    }
}

/// The receipt or failure obtained while recording and checking an effect.
#[derive(Default)]
struct Learned {
    receipt: Option<Value>,
    failure: Option<HandlerFailure>,
}

#[async_trait]
impl IntentRecorder for ClaimIntentRecorder {
    async fn may_send(&self, request_timeout: Duration) -> SendPermission {
        self.claim.driver.handle(Input::EffectRequested {
            effect: MAIN_EFFECT.to_owned(),
            intent: self.declared.class.needs_known_outcome(),
            window: SEND_WINDOW.to_std(),
            request_timeout,
        });
        let allowed = |action: &Action| match action {
            Action::SendEffect { before, .. } => Some(*before),
            _ => None,
        };
        if let Some(before) = self.claim.driver.take(allowed) {
            return SendPermission::Before(before);
        }
        // Spawned, so that dropping the handler does not lose a pending report.
        let request = tokio::spawn(self.clone().run_actions(request_timeout));
        request.await.unwrap_or_else(|_| {
            let why = "its effect could not be recorded";
            SendPermission::Ended(unsent(HandlerFailureClass::Retryable, why))
        })
    }

    fn monotonic(&self) -> Duration {
        self.claim.driver.now()
    }
}

impl ClaimIntentRecorder {
    /// Performs the state machine's actions until the effect may be sent or has ended.
    async fn run_actions(self, request_timeout: Duration) -> SendPermission {
        let mut learned = Learned::default();
        let effect = MAIN_EFFECT.to_owned();
        while let Some(step) = self.claim.driver.next(effect_step).await {
            let input = match step {
                EffectStep::Record => {
                    let answer = self.record(request_timeout, &mut learned).await;
                    Input::IntentAnswered { effect: effect.clone(), answer }
                }
                EffectStep::Check => {
                    let result = self.check(request_timeout, &mut learned).await;
                    Input::EffectChecked { effect: effect.clone(), result }
                }
                EffectStep::Report(fact) => {
                    let report = match fact {
                        EffectFact::Confirmed => {
                            ReportedEffect::Confirmed(learned.receipt.clone().unwrap_or_default())
                        }
                        EffectFact::NotSent => not_applied(NotAppliedReason::NotSent),
                        EffectFact::Refused => not_applied(NotAppliedReason::Refused),
                        EffectFact::NotHappened => not_applied(NotAppliedReason::Checked),
                    };
                    let answer = self.report(report).await;
                    Input::EffectReported { effect: effect.clone(), answer }
                }
                EffectStep::Send(before) => return SendPermission::Before(before),
                EffectStep::End(end) => return ended(end, learned),
            };
            self.claim.driver.handle(input);
        }
        ended(EffectEnd::Cancelled, learned)
    }

    async fn record(&self, request_timeout: Duration, learned: &mut Learned) -> IntentAnswer {
        let HeldClaim { claims, task, at, actor, .. } = &*self.claim;
        let request = EffectIntentRequest {
            name: MAIN_EFFECT.to_owned(),
            class: self.declared.class,
            request: None,
            window: SEND_WINDOW,
            request_timeout: Span(u64::try_from(request_timeout.as_millis()).unwrap_or(u64::MAX)),
            target: self.declared.target.clone(),
            says: self.declared.says.clone(),
        };
        match claims.record_intent(task, at.clone(), request, actor.clone()).await {
            Ok(EffectInstruction::Send { .. }) => IntentAnswer::Send,
            Ok(EffectInstruction::AlreadyConfirmed { receipt }) => {
                learned.receipt = Some(receipt);
                IntentAnswer::AlreadyConfirmed
            }
            Ok(EffectInstruction::Check { .. }) => IntentAnswer::Check,
            Ok(EffectInstruction::AttemptEnded) => IntentAnswer::Ended,
            Err(EngineError::Refused(CommandRejection::Fenced { .. })) => IntentAnswer::Fenced,
            Err(EngineError::Refused(refusal)) => {
                let why = format!("failed to {refusal}");
                learned.failure = Some(unsent(HandlerFailureClass::Permanent, &why));
                IntentAnswer::Refused
            }
            Err(EngineError::Store(error)) => {
                tracing::debug!(%task, step = %at.step, %error,
                    "waiting for the store to record an effect");
                IntentAnswer::Unreachable
            }
        }
    }

    async fn check(&self, request_timeout: Duration, learned: &mut Learned) -> CheckResult {
        let HeldClaim { task, driver, .. } = &*self.claim;
        let found = match &self.checker {
            Some(checker) => checker.run(task, request_timeout, driver.cancellation()).await,
            None => EffectCheckResult::Unknown(unsent(
                HandlerFailureClass::Permanent,
                "this worker has no check for the effect",
            )),
        };
        match found {
            EffectCheckResult::Happened(receipt) => {
                learned.receipt = Some(receipt);
                CheckResult::Happened
            }
            EffectCheckResult::NotHappened => CheckResult::NotHappened,
            EffectCheckResult::Unknown(failure) => {
                learned.failure = Some(failure);
                CheckResult::Unknown
            }
        }
    }

    /// Reports the effect's result, without retrying.
    pub(super) async fn report(&self, effect: ReportedEffect) -> ReportAnswer {
        let HeldClaim { claims, task, at, actor, .. } = &*self.claim;
        let Attempt { step, attempt, epoch, worker } = at.clone();
        let by = EffectReporter { step, name: MAIN_EFFECT.to_owned(), attempt, epoch, worker };
        let reported = match effect {
            ReportedEffect::Unknown => return ReportAnswer::Accepted,
            ReportedEffect::Confirmed(receipt) => {
                claims.confirm_effect(task, by, receipt, actor.clone()).await
            }
            ReportedEffect::NotApplied(how) => {
                claims.retract_effect(task, by, how, actor.clone()).await
            }
        };
        match reported {
            Ok(()) => ReportAnswer::Accepted,
            Err(EngineError::Refused(refusal)) => {
                tracing::info!(%task, step = %at.step, %refusal,
                    "an effect report was rejected");
                ReportAnswer::Refused
            }
            Err(EngineError::Store(error)) => {
                tracing::debug!(%task, step = %at.step, %error,
                    "waiting for the store to record a receipt");
                ReportAnswer::Unreachable
            }
        }
    }
}

fn not_applied(how: NotAppliedReason) -> ReportedEffect {
    ReportedEffect::NotApplied(how)
}

/// Returns the response for a handler whose effect must not be sent.
fn ended(end: EffectEnd, learned: Learned) -> SendPermission {
    let (class, why) = match (end, learned) {
        (_, Learned { receipt: Some(receipt), .. }) => {
            return SendPermission::AlreadyConfirmed(receipt);
        }
        (_, Learned { failure: Some(failure), .. }) => return SendPermission::Ended(failure),
        (EffectEnd::Cancelled, _) => {
            (HandlerFailureClass::Cancelled, "cancelled before anything was sent")
        }
        (EffectEnd::TooLate, _) => (
            HandlerFailureClass::Retryable,
            "not sent: the store repeatedly responded after the send window",
        ),
        (
            EffectEnd::Reported
            | EffectEnd::ReportRefused
            | EffectEnd::AlreadyConfirmed
            | EffectEnd::Unknown
            | EffectEnd::IntentRefused,
            _,
        ) => (HandlerFailureClass::Retryable, "not sent: the effect report was rejected"),
    };
    SendPermission::Ended(unsent(class, why))
}

pub(super) fn unsent(class: HandlerFailureClass, why: &str) -> HandlerFailure {
    HandlerFailure { send_outcome: SendOutcome::NotSent, ..HandlerFailure::new(class, why) }
}
