//! Reports an attempt's completion or hand-back.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use standfast_attempt::{
    FailureCause, FailureClass as ReportedClass, Input, ReportAnswer, ReportedFailure,
};
use standfast_protocol::claims::{FailureClass, HandBackRequest, Outcome};
use standfast_protocol::completions::Completion;
use standfast_protocol::problem::Fault;
use standfast_protocol::results::ErrorDetails;

use super::answers::{report_answer, wait_as_asked};
use super::context::Context;
use super::heartbeat::send_log;
use super::link::Slot;
use super::requests::{COMPLETE, HAND_BACK, Route, Transport};
use crate::error::Error;
use crate::functions::runtime::StoredOutput;

/// How long the rest of a log may hold up a result.
const FINAL_LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// The response to a report.
#[derive(Deserialize)]
struct Reported {
    #[serde(default)]
    errors: Vec<Fault>,
    /// The journal position and stored output of a function's call.
    position: Option<u32>,
    #[serde(default)]
    output: Value,
}

/// Reports the end of one attempt.
pub(super) struct AttemptReporter<'a> {
    transport: &'a Transport,
    context: &'a Context,
    /// The handler's outcome, or `None` if it never started.
    pub(super) outcome: Option<Outcome>,
    pub(super) error: Option<ErrorDetails>,
    pub(super) stored: Option<StoredOutput>,
    /// Why the API rejected the outcome.
    refusal: Option<String>,
    is_log_sent: bool,
}

impl<'a> AttemptReporter<'a> {
    pub(super) fn new(transport: &'a Transport, context: &'a Context) -> Self {
        Self {
            transport,
            context,
            error: None,
            outcome: None,
            stored: None,
            refusal: None,
            is_log_sent: false,
        }
    }

    /// Reports the outcome, or the failure that takes its place.
    pub(super) async fn complete(
        &mut self,
        failure: Option<ReportedFailure>,
        slot: Option<&mut Slot>,
    ) {
        let outcome = match failure {
            Some(failure) => self.failed(failure),
            None => self.outcome.clone().expect("a handler that has ended has an outcome"),
        };
        let holder = self.context.holder();
        let mut body = Completion::new(&holder.worker, holder.attempt, holder.epoch, outcome);
        body.cost = self.context.usage();
        match body.outcome {
            Outcome::Succeeded { .. } => body.result = self.context.result(),
            Outcome::Failed { .. } if failure.is_none() => body.error = self.error.clone(),
            Outcome::Failed { .. } => {}
        }
        self.send(&COMPLETE, &body, slot).await;
    }

    /// Hands the attempt back.
    pub(super) async fn hand_back(&mut self, slot: Option<&mut Slot>) {
        let holder = self.context.holder();
        let body = HandBackRequest {
            worker: holder.worker.clone(),
            attempt: holder.attempt,
            epoch: holder.epoch,
            reason: Some("the worker is shutting down".to_owned()),
        };
        self.send(&HAND_BACK, &body, slot).await;
    }

    async fn send(&mut self, route: &Route, body: &impl Serialize, slot: Option<&mut Slot>) {
        if !std::mem::replace(&mut self.is_log_sent, true) {
            self.send_rest_of_log().await;
        }
        let attempt = self.context.driver();
        let sending = async {
            let answer = self.transport.request(route, self.context, body, slot).await;
            wait_as_asked(&answer).await;
            answer
        };
        let answer = tokio::select! {
            answer = sending => answer,
            () = attempt.ended() => return,
        };
        let meaning = report_answer(&answer);
        match answer {
            Ok(Reported { errors, position, output }) => {
                self.stored = position.map(|position| StoredOutput { position, output });
                for Fault { pointer, message } in errors {
                    let (task, step) = (self.context.task(), self.context.step());
                    tracing::error!(task, step, pointer, message, "an added step was rejected");
                }
            }
            Err(error) => self.log(&error, meaning),
        }
        attempt.handle(Input::ReportAnswered { answer: meaning });
    }

    async fn send_rest_of_log(&self) {
        let log =
            tokio::time::timeout(FINAL_LOG_TIMEOUT, send_log(&self.transport.http, self.context))
                .await;
        if !matches!(log, Ok(Ok(()))) {
            let (task, step) = (self.context.task(), self.context.step());
            tracing::warn!(task, step, "failed to upload the end of the log");
        }
    }

    fn log(&mut self, error: &Error, meaning: ReportAnswer) {
        let (task, step) = (self.context.task(), self.context.step());
        match meaning {
            ReportAnswer::Accepted => {}
            ReportAnswer::Fenced => {
                tracing::warn!(%error, task, step, "discarding the result of a lost claim");
            }
            ReportAnswer::Refused => {
                tracing::error!(%error, task, step, "the result was rejected");
                self.refusal = Some(match error {
                    Error::Problem(problem) => problem.to_string(),
                    other => other.to_string(),
                });
            }
            ReportAnswer::Denied => {
                tracing::error!(%error, task, step, "the result could not be reported");
            }
            ReportAnswer::Unreachable => {
                tracing::warn!(%error, task, step, "failed to report the result; retrying")
            }
        }
    }

    /// Builds the failure that replaces the handler's outcome.
    fn failed(&self, failure: ReportedFailure) -> Outcome {
        let class = match failure.class {
            ReportedClass::Retryable => FailureClass::Retryable,
            ReportedClass::Permanent => FailureClass::Permanent,
            ReportedClass::RateLimited => FailureClass::RateLimited,
            ReportedClass::Timeout => FailureClass::Timeout,
            ReportedClass::Cancelled => FailureClass::Cancelled,
        };
        let (own, output, effect) = match &self.outcome {
            Some(Outcome::Failed { message, output, effect, .. }) => {
                // The output may be the reason why the first report was rejected.
                let output = if self.refusal.is_some() { Value::Null } else { output.clone() };
                (message.as_str(), output, effect.clone())
            }
            Some(Outcome::Succeeded { .. }) | None => {
                ("cancelled before the handler started", Value::Null, None)
            }
        };
        let message = match failure.cause {
            FailureCause::Deadline => format!("the attempt timed out: {own}"),
            FailureCause::Silence => {
                "the handler reported no progress within the step's `timeout.heartbeat`, or a \
                 function's `timeout`"
                    .to_owned()
            }
            FailureCause::Cancelled => own.to_owned(),
            FailureCause::OutcomeRefused => {
                let why = self.refusal.as_deref().unwrap_or_default();
                format!("the outcome was rejected: {why}")
            }
        };
        Outcome::Failed {
            class,
            message,
            retry_after_ms: None,
            output,
            cost_usd_micros: self.context.cost_usd_micros(),
            effect,
        }
    }
}
