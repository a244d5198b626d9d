//! Sends one side effect's intent and outcome to the API, driven by the attempt state machine.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use reqwest::Method;
use serde_json::Value;
use standfast_attempt::{Action, EffectEnd, EffectFact, Input, IntentAnswer, ReportAnswer};
use standfast_protocol::claims::{EndAttemptResponse, FailureClass};
use standfast_protocol::effects::{
    EffectResult, IntentRequest, IntentResponse, NotAppliedReason, NotAppliedRequest,
    ReceiptRequest,
};
use standfast_protocol::paths::{self, fill};

use super::answers::{intent_answer, report_answer, wait_as_asked};
use super::context::{Context, ContextBackend};
use super::effect::EffectOptions;
use crate::error::Error;
use crate::handler::HandlerError;
use crate::http::HttpClient;

/// The name of the one effect that a step declares in its plan.
const DECLARED_EFFECT: &str = "main";

/// The API requests for one side effect. Clones share their state.
#[derive(Clone)]
pub(super) struct EffectExchange {
    context: Context,
    options: EffectOptions,
    request: Value,
    learned: Arc<Mutex<Learned>>,
}

/// The effect's state so far.
#[derive(Default)]
pub(super) struct Learned {
    /// The idempotency key.
    pub(super) key: String,
    /// The response from the external system.
    pub(super) receipt: Value,
    /// The error to return to the handler.
    pub(super) error: Option<HandlerError>,
}

/// An action that calls the API.
enum ApiStep {
    Record,
    Report(EffectFact),
    End(EffectEnd),
}

impl EffectExchange {
    pub(super) fn new(context: Context, options: EffectOptions, request: Value) -> Self {
        Self { context, options, request, learned: Arc::default() }
    }

    pub(super) fn options(&self) -> &EffectOptions {
        &self.options
    }

    pub(super) fn learned(&self) -> MutexGuard<'_, Learned> {
        self.learned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the required API requests until the effect ends.
    pub(super) async fn run(self) -> EffectEnd {
        let name = &self.options.name;
        let api_step = |action: &Action| match action {
            Action::RecordIntent { effect } if effect == name => Some(ApiStep::Record),
            Action::ReportEffect { effect, fact } if effect == name => Some(ApiStep::Report(*fact)),
            Action::EndEffect { effect, end } if effect == name => Some(ApiStep::End(*end)),
            _ => None,
        };
        while let Some(step) = self.context.driver().next(api_step).await {
            let effect = name.clone();
            self.context.driver().handle(match step {
                ApiStep::Record => Input::IntentAnswered { effect, answer: self.intend().await },
                ApiStep::Report(fact) => {
                    Input::EffectReported { effect, answer: self.report(fact).await }
                }
                ApiStep::End(end) => return end,
            });
        }
        EffectEnd::Cancelled
    }

    async fn intend(&self) -> IntentAnswer {
        let (context, options) = (&self.context, &self.options);
        let millis = |span: Duration| Some(u64::try_from(span.as_millis()).unwrap_or(u64::MAX));
        let holder = context.holder();
        let body = IntentRequest {
            worker: holder.worker.clone(),
            attempt: holder.attempt,
            epoch: holder.epoch,
            class: options.class,
            request: (!self.request.is_null()).then(|| self.request.clone()),
            window_ms: millis(options.window),
            request_timeout_ms: millis(options.request_timeout),
            target: options.target.clone(),
            says: options.description.clone(),
        };
        let answer = match context.backend() {
            ContextBackend::Mock(api) => Ok(api.intend(context, &options.name, body)),
            ContextBackend::Api(http) => {
                let path = fill(paths::EFFECT, &[context.task(), context.step(), &options.name]);
                match http.call(Method::POST, &path).json(&body) {
                    Ok(call) => http.fetch(call).await,
                    Err(error) => Err(error),
                }
            }
        };
        wait_as_asked(&answer).await;
        let meaning = intent_answer(&answer);
        self.learn(answer, meaning);
        meaning
    }

    fn learn(&self, answer: Result<IntentResponse, Error>, meaning: IntentAnswer) {
        let name = &self.options.name;
        let mut learned = self.learned();
        match answer {
            Ok(IntentResponse::Send { key } | IntentResponse::Check { key }) => learned.key = key,
            Ok(IntentResponse::Kept { receipt }) => learned.receipt = receipt,
            Ok(IntentResponse::Ended) => {
                let why = "the attempt ended because its task is ending or needs an operator";
                learned.error = Some(HandlerError::new(FailureClass::Cancelled, why));
            }
            Err(error) if meaning == IntentAnswer::Refused => {
                let why = format!("the intent of effect `{name}` was rejected: {error}");
                learned.error = Some(HandlerError::permanent(why));
            }
            Err(error) => tracing::debug!(%error, effect = name, "failed to record an intent"),
        }
    }

    /// Reports the outcome. A rejected receipt is replaced by `null`, so that the effect is still
    /// recorded as applied.
    async fn report(&self, fact: EffectFact) -> ReportAnswer {
        let result = match fact {
            EffectFact::Confirmed => EffectResult::Landed(self.learned().receipt.clone()),
            EffectFact::NotSent => EffectResult::NotLanded(NotAppliedReason::NotSent),
            EffectFact::Refused => EffectResult::NotLanded(NotAppliedReason::Refused),
            EffectFact::NotHappened => EffectResult::NotLanded(NotAppliedReason::Checked),
        };
        let http = match self.context.backend() {
            ContextBackend::Mock(api) => {
                api.report_effect(&self.options.name, result);
                return ReportAnswer::Accepted;
            }
            ContextBackend::Api(http) => http,
        };
        let name = &self.options.name;
        let mut answer = self.report_once(http, result.clone()).await;
        if fact == EffectFact::Confirmed
            && let Err(Error::Problem(problem)) = &answer
            && matches!(problem.status, 400 | 413 | 422)
        {
            tracing::error!(%problem, effect = name, "receipt rejected; storing null instead");
            answer = self.report_once(http, EffectResult::Landed(Value::Null)).await;
        }
        wait_as_asked(&answer).await;
        let meaning = report_answer(&answer);
        if let Err(error) = answer
            && meaning != ReportAnswer::Unreachable
        {
            let unreported = not_reported(name, &error, result);
            let mut learned = self.learned();
            learned.error = Some(match learned.error.take() {
                Some(own) => own.with_effect_of(unreported),
                None => unreported,
            });
        }
        meaning
    }

    async fn report_once(&self, http: &HttpClient, result: EffectResult) -> Result<(), Error> {
        let (context, holder) = (&self.context, self.context.holder());
        let (worker, attempt, epoch) = (holder.worker.clone(), holder.attempt, holder.epoch);
        let place = [context.task(), context.step(), &self.options.name];
        let call = match result {
            EffectResult::Landed(receipt) => http
                .call(Method::POST, &fill(paths::EFFECT_RECEIPT, &place))
                .json(&ReceiptRequest { worker, attempt, epoch, receipt })?,
            EffectResult::NotLanded(how) => http
                .call(Method::POST, &fill(paths::EFFECT_NOT_APPLIED, &place))
                .json(&NotAppliedRequest { worker, attempt, epoch, how })?,
        };
        http.fetch::<EndAttemptResponse>(call).await.map(drop)
    }
}

/// Creates the error for an outcome that the API rejected. For the declared effect, the error
/// carries the outcome, so that the completion reports it instead.
fn not_reported(name: &str, error: &Error, result: EffectResult) -> HandlerError {
    let happened = match &result {
        EffectResult::Landed(_) => "was applied, but its receipt could not be stored",
        EffectResult::NotLanded(_) => "was not applied, but this could not be recorded",
    };
    let failure = HandlerError::retryable(format!("effect `{name}` {happened}: {error}"));
    if name == DECLARED_EFFECT { failure.with_effect(result) } else { failure }
}
