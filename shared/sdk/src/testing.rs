//! Runs handlers without a server, for the tests of those who write them.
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

use crate::handler::{HandlerError, erase};
use crate::worker::{Context, ContextBackend, flatten_result, to_outcome};

/// What came of a handler that was run without a server.
#[derive(Clone, Debug)]
pub struct TestRun {
    /// What a worker would have reported.
    pub outcome: Outcome,
    /// The task result that the handler set, if it succeeded.
    pub result: Option<Value>,
    /// The type, cause and stack trace of the handler's error.
    pub error: Option<ErrorDetails>,
    /// All that was logged.
    pub log: String,
    /// The artifacts left, by name.
    pub artifacts: BTreeMap<String, Bytes>,
    /// The details of the last heartbeat.
    pub details: Option<String>,
    /// The effects that were intended, by name.
    pub effects: BTreeMap<String, TestedEffect>,
}

/// An effect that a handler under test has intended, and what it told of it.
#[derive(Clone, Debug, PartialEq)]
pub struct TestedEffect {
    /// Its class.
    pub class: EffectClass,
    /// The exact request; null: the step's input.
    pub request: Value,
    /// Whom or what it touches.
    pub target: Option<String>,
    /// What it does.
    pub says: Option<String>,
    /// Its receipt, if the handler told that it has happened.
    pub receipt: Option<Value>,
    /// How it is known that it has not happened, if the handler told that. With neither, it is
    /// uncertain.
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

/// An attempt to run a handler in: task `test`, step `step`, attempt and round 1.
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
        };
        Self { claim, api: MockApi::default(), cancelled: false }
    }
}

impl TestAttempt {
    /// Adds an artifact of a step that this one needs.
    pub fn input_artifact(self, step: &str, name: &str, bytes: impl Into<Bytes>) -> Self {
        self.api.lock().inputs.insert((step.to_owned(), name.to_owned()), bytes.into());
        self
    }

    /// Runs in a later round, which a failure led to.
    pub fn round(mut self, round: u32, failure: Value) -> Self {
        self.claim.round = round;
        self.claim.failure = Some(failure);
        self
    }

    /// Runs after an attempt that said this of its progress and did not succeed.
    pub fn last_details(mut self, details: impl Into<String>) -> Self {
        self.claim.last_details = Some(details.into());
        self
    }

    /// Says that an effect has happened in an earlier attempt, with this receipt: a handler that
    /// intends it is not to send it.
    pub fn confirmed_effect(self, effect: &str, receipt: Value) -> Self {
        self.intent(effect, IntentResponse::Kept { receipt })
    }

    /// The former name of [`TestAttempt::confirmed_effect`].
    #[deprecated(note = "renamed to `confirmed_effect`")]
    pub fn kept(self, effect: &str, receipt: Value) -> Self {
        self.confirmed_effect(effect, receipt)
    }

    /// Answers the intents of an effect with this rather than with `send`, until the handler
    /// tells what became of it.
    pub fn intent(self, effect: &str, answer: IntentResponse) -> Self {
        self.api.lock().answers.insert(effect.to_owned(), answer);
        self
    }

    /// Tells the handler to end before it begins.
    pub fn cancelled(mut self) -> Self {
        self.cancelled = true;
        self
    }

    /// Runs a handler with an input, through JSON as a worker does. A panic is caught and
    /// becomes a failure.
    pub async fn run<I, O, F, Fut>(self, handler: F, input: impl Serialize) -> TestRun
    where
        I: DeserializeOwned + Send + 'static,
        O: Serialize + Send + 'static,
        F: Fn(Context, I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<O, HandlerError>> + Send + 'static,
    {
        let backend = ContextBackend::Mock(self.api.clone());
        let context = Context::new(self.claim, Instant::now(), "test".to_owned(), backend);
        context.driver().handle(Input::HandlerReady);
        if self.cancelled {
            context.cancellation().cancel();
        }
        let ended = match serde_json::to_value(input) {
            Ok(input) => flatten_result(tokio::spawn(erase(handler)(context.clone(), input)).await),
            Err(error) => Err(HandlerError::permanent(format!("write the input: {error}"))),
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

/// Runs a handler with an input in an attempt of its own.
pub async fn run_handler<I, O, F, Fut>(handler: F, input: impl Serialize) -> TestRun
where
    I: DeserializeOwned + Send + 'static,
    O: Serialize + Send + 'static,
    F: Fn(Context, I) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<O, HandlerError>> + Send + 'static,
{
    TestAttempt::default().run(handler, input).await
}

/// The former name of [`TestAttempt`].
#[deprecated(note = "renamed to `TestAttempt`")]
pub type Attempt = TestAttempt;

/// The former name of [`TestRun`].
#[deprecated(note = "renamed to `TestRun`")]
pub type Ended = TestRun;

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
    /// Records an intent and answers it as the test says, or with `send`.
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
