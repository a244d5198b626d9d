//! Utilities for tests. [`TestTask`] runs durable functions on the real engine, which needs the
//! `standfast` command. [`replay()`] and [`run_handler`] need no server.
//!
//! ```
//! use standfast_sdk::{Context, HandlerError, testing};
//!
//! async fn double(context: Context, input: u32) -> Result<u32, HandlerError> {
//!     context.log("doubling");
//!     Ok(input * 2)
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() {
//! let ended = testing::run_handler(double, 21).await;
//! assert_eq!(ended.output(), Some(&42.into()));
//! assert_eq!(ended.log, "doubling\n");
//! # }
//! ```

mod functions;
mod observer;
pub(crate) mod replay;
mod run;
mod server;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use standfast_attempt::Input;
use standfast_protocol::claims::{Claim, Outcome};
use standfast_protocol::effects::{
    EffectClass, EffectResult, IntentRequest, IntentResponse, NotAppliedReason,
};
use standfast_protocol::results::ErrorDetails;

pub use self::functions::{Decision, TaskRun, TestError, TestTask, TestedCall};
pub use self::replay::replay;
use crate::handler::{HandlerError, erase};
use crate::worker::{Context, ContextBackend, flatten_result, to_outcome};

/// The result of running a handler in a test.
#[derive(Clone, Debug)]
pub struct TestRun {
    /// The outcome that a worker would report.
    pub outcome: Outcome,
    /// The task result that the handler set, if it succeeded.
    pub result: Option<Value>,
    /// The type, cause and stack trace of the handler's error.
    pub error: Option<ErrorDetails>,
    /// The attempt's log.
    pub log: String,
    /// The uploaded artifacts, by name.
    pub artifacts: BTreeMap<String, Bytes>,
    /// The details of the last heartbeat.
    pub details: Option<String>,
    /// The recorded side effects, by name.
    pub effects: BTreeMap<String, TestedEffect>,
}

/// A side effect recorded by a handler under test.
#[derive(Clone, Debug, PartialEq)]
pub struct TestedEffect {
    /// The effect class.
    pub class: EffectClass,
    /// The request. `null` stands for the step's input.
    pub request: Value,
    /// The affected resource or recipient.
    pub target: Option<String>,
    /// The effect's description.
    pub says: Option<String>,
    /// The receipt, if the effect was applied.
    pub receipt: Option<Value>,
    /// The evidence that the effect was not applied. If both this and `receipt` are `None`, the
    /// outcome is uncertain.
    pub not_landed: Option<NotAppliedReason>,
}

impl TestRun {
    /// Returns the output, if the handler succeeded.
    pub fn output(&self) -> Option<&Value> {
        match &self.outcome {
            Outcome::Succeeded { output, .. } => Some(output),
            Outcome::Failed { .. } => None,
        }
    }
}

/// A configurable test attempt. It defaults to task `test`, step `step`, attempt 1 and round 1.
#[derive(Clone, Debug)]
pub struct TestAttempt {
    claim: Claim,
    api: MockApi,
    cancelled: bool,
}

impl Default for TestAttempt {
    fn default() -> Self {
        let claim = Claim {
            task: "test".to_owned(),
            step: "step".to_owned(),
            attempt: 1,
            epoch: 1,
            round: 1,
            handler: "test".to_owned(),
            input: Value::Null,
            failure: None,
            attempt_deadline_ms: None,
            heartbeat_ms: 10_000,
            heartbeat_timeout_ms: None,
            last_details: None,
            expires_ms: u64::from(u32::MAX), // nobody renews it
            inputs: Vec::new(),
            artifact: None,
            effect: None,
            traceparent: None,
            limited: Vec::new(),
            restricts_tools: false,
            approved: false,
            tenant: None,
            user: None,
            sensitive: None,
            workspace: None,
            encoding: None,
        };
        Self { claim, api: MockApi::default(), cancelled: false }
    }
}

impl TestAttempt {
    fn of(task: &str, step: &str, attempt: u32, input: Value) -> Self {
        let (task, step, default) = (task.to_owned(), step.to_owned(), Self::default());
        Self { claim: Claim { task, step, attempt, input, ..default.claim }, ..default }
    }

    pub(crate) fn context(&self) -> Context {
        let backend = ContextBackend::Mock(self.api.clone());
        let context = Context::new(self.claim.clone(), Instant::now(), "test".to_owned(), backend);
        context.driver().handle(Input::HandlerReady);
        context
    }

    /// Provides an artifact from one of the step's dependencies.
    pub fn input_artifact(self, step: &str, name: &str, bytes: impl Into<Bytes>) -> Self {
        self.api.lock().inputs.insert((step.to_owned(), name.to_owned()), bytes.into());
        self
    }

    /// Sets the round and the failure that triggered it.
    pub fn round(mut self, round: u32, failure: Value) -> Self {
        self.claim.round = round;
        self.claim.failure = Some(failure);
        self
    }

    /// Sets the progress reported by the previous attempt.
    pub fn last_details(mut self, details: impl Into<String>) -> Self {
        self.claim.last_details = Some(details.into());
        self
    }

    /// Simulates a side effect confirmed by an earlier attempt. The handler receives this receipt
    /// instead of sending the request.
    pub fn confirmed_effect(self, effect: &str, receipt: Value) -> Self {
        self.intent(effect, IntentResponse::Kept { receipt })
    }

    /// Overrides the response to an effect's intent until the handler reports an outcome.
    pub fn intent(self, effect: &str, answer: IntentResponse) -> Self {
        self.api.lock().answers.insert(effect.to_owned(), answer);
        self
    }

    /// Cancels the attempt before the handler starts.
    pub fn cancelled(mut self) -> Self {
        self.cancelled = true;
        self
    }

    /// Runs a handler, passing its input and output through JSON as a worker would. A panic is
    /// reported as a failure.
    pub async fn run<I, O, F, Fut>(self, handler: F, input: impl Serialize) -> TestRun
    where
        I: DeserializeOwned + Send + 'static,
        O: Serialize + Send + 'static,
        F: Fn(Context, I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<O, HandlerError>> + Send + 'static,
    {
        let context = self.context();
        if self.cancelled {
            context.cancellation().cancel();
        }
        let ended = match serde_json::to_value(input) {
            Ok(input) => flatten_result(tokio::spawn(erase(handler)(context.clone(), input)).await),
            Err(error) => Err(HandlerError::permanent(format!("invalid test input: {error}"))),
        };
        let state = self.api.lock().clone();
        TestRun {
            result: context.result().filter(|_| ended.is_ok()),
            error: ended.as_ref().err().map(HandlerError::details),
            outcome: to_outcome(&context, ended),
            log: context.log_buffer().unsent_text(),
            artifacts: state.artifacts,
            details: context.details(),
            effects: state.effects,
        }
    }
}

/// Runs a handler in a default [`TestAttempt`].
pub async fn run_handler<I, O, F, Fut>(handler: F, input: impl Serialize) -> TestRun
where
    I: DeserializeOwned + Send + 'static,
    O: Serialize + Send + 'static,
    F: Fn(Context, I) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<O, HandlerError>> + Send + 'static,
{
    TestAttempt::default().run(handler, input).await
}

/// Artifacts and effects in memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct MockApi {
    state: Arc<Mutex<MockApiState>>,
}

#[derive(Clone, Debug, Default)]
struct MockApiState {
    inputs: BTreeMap<(String, String), Bytes>,
    artifacts: BTreeMap<String, Bytes>,
    answers: BTreeMap<String, IntentResponse>,
    effects: BTreeMap<String, TestedEffect>,
}

impl MockApi {
    /// Records an intent and returns the configured response, or `send`.
    pub(crate) fn intend(
        &self,
        context: &Context,
        name: &str,
        intent: IntentRequest,
    ) -> IntentResponse {
        let mut state = self.lock();
        let effect = TestedEffect {
            class: intent.class,
            request: intent.request.unwrap_or_default(),
            target: intent.target,
            says: intent.says,
            receipt: None,
            not_landed: None,
        };
        state.effects.insert(name.to_owned(), effect);
        let key = format!("{}/{}/{name}/1", context.task(), context.step());
        state.answers.get(name).cloned().unwrap_or(IntentResponse::Send { key })
    }

    pub(crate) fn report_effect(&self, name: &str, end: EffectResult) {
        let mut state = self.lock();
        state.answers.remove(name);
        let Some(effect) = state.effects.get_mut(name) else { return };
        match end {
            EffectResult::Landed(receipt) => effect.receipt = Some(receipt),
            EffectResult::NotLanded(how) => effect.not_landed = Some(how),
        }
    }

    pub(crate) fn save_artifact(&self, name: &str, bytes: Bytes) {
        self.lock().artifacts.insert(name.to_owned(), bytes);
    }

    pub(crate) fn input(&self, step: &str, name: &str) -> Option<Bytes> {
        self.lock().inputs.get(&(step.to_owned(), name.to_owned())).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, MockApiState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
