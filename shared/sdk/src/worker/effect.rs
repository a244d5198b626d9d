//! Side effects: record the intent, send the request at most once per attempt, report the outcome.
//!
//! The state machine in `standfast-attempt` orders these operations and allows sending only while
//! the claim is valid. API requests run in a separate Tokio task, which outlives a dropped handler.
//!
//! A process can still be suspended between its last clock check and the socket write. For that
//! reason, retries wait for the send window and request timeout, and requests carry an idempotency
//! key.

use std::fmt;
use std::future::{Future, IntoFuture};
use std::time::Duration;

use futures::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use standfast_attempt::{Action, CheckResult, EffectEnd, Input, SendResult};
use standfast_protocol::claims::FailureClass;
use standfast_protocol::effects::{DeclaredEffect, EffectClass, NotAppliedReason};
use standfast_protocol::limits::{SEND_TIMEOUT_MS_DEFAULT, SEND_WINDOW_MS_DEFAULT};

use super::context::Context;
use super::effect_exchange::EffectExchange;
use super::handler_intent::HANDLER_EFFECT;
use crate::handler::HandlerError;

/// An error from sending a side effect, and whether the effect may have been applied.
///
/// Any [`std::error::Error`] converts to [`SendError::unknown`], so `?` is always safe. Use
/// [`SendError::not_sent`] or [`SendError::refused`] only when you are certain, because they allow
/// the request to be sent again.
#[derive(Clone, Debug, PartialEq)]
pub struct SendError {
    not_applied: Option<NotAppliedReason>,
    error: HandlerError,
}

impl SendError {
    /// Creates an error for a request that was never sent, such as after a DNS or connect failure.
    pub fn not_sent(error: impl Into<HandlerError>) -> Self {
        Self { not_applied: Some(NotAppliedReason::NotSent), error: error.into() }
    }

    /// Creates an error for a request that the external system rejected without making changes.
    pub fn refused(error: impl Into<HandlerError>) -> Self {
        Self { not_applied: Some(NotAppliedReason::Refused), error: error.into() }
    }

    /// Creates an error for a request with an unknown outcome, such as after a timeout.
    pub fn unknown(error: impl Into<HandlerError>) -> Self {
        Self { not_applied: None, error: error.into() }
    }
}

impl<E: std::error::Error + 'static> From<E> for SendError {
    fn from(error: E) -> Self {
        Self::unknown(error)
    }
}

impl From<HandlerError> for SendError {
    fn from(error: HandlerError) -> Self {
        Self::unknown(error)
    }
}

/// Finds out whether an effect has happened.
type EffectCheckFn<'a, R> =
    Box<dyn FnOnce(String) -> BoxFuture<'a, Result<Option<R>, HandlerError>> + Send + 'a>;

/// The fields of an effect's intent.
#[derive(Clone, Debug)]
pub(super) struct EffectOptions {
    pub(super) name: String,
    pub(super) class: EffectClass,
    pub(super) window: Duration,
    pub(super) request_timeout: Duration,
    pub(super) target: Option<String>,
    pub(super) description: Option<String>,
}

impl EffectOptions {
    fn requested(&self) -> Input {
        // Unlike a request in flight, a cancelled handler gets no extra time.
        let is_handler = self.name == HANDLER_EFFECT;
        Input::EffectRequested {
            effect: self.name.clone(),
            intent: true,
            window: self.window,
            request_timeout: if is_handler { Duration::ZERO } else { self.request_timeout },
        }
    }
}

/// A side effect that runs when awaited. Created by [`Context::effect`].
#[must_use = "nothing is sent before it is awaited"]
pub struct Effect<'a, Q, R, S> {
    context: &'a Context,
    options: EffectOptions,
    request: Q,
    check: Option<EffectCheckFn<'a, R>>,
    send: S,
}

impl<Q, R, S> fmt::Debug for Effect<'_, Q, R, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Effect").field("ask", &self.options).finish_non_exhaustive()
    }
}

impl Context {
    /// Performs a side effect and records it, so that retries do not repeat it.
    ///
    /// The name, class and request are stored first. If that succeeds within the send window,
    /// `send` is called with the request and a stable idempotency key, which you should pass to the
    /// external system. Its return value is stored as the receipt. Later attempts and rounds
    /// receive that receipt without calling `send`.
    ///
    /// If the worker crashes before storing the receipt, the class determines what happens:
    ///
    /// - [`EffectClass::Idempotent`]: the request is sent again with the same key.
    /// - [`EffectClass::Irreversible`]: the step is held for an operator.
    /// - [`EffectClass::Checkable`]: the outcome is checked first. Use [`Context::checkable`].
    ///
    /// Propagate errors with `?`. If the attempt has already ended, for example after a
    /// cancellation, the handler's return value is ignored.
    ///
    /// ```
    /// # use standfast_sdk::{Context, EffectClass, HandlerError, SendError, testing};
    /// # async fn post(_: u32, _: String) -> Result<String, std::io::Error> { Ok("p-7".into()) }
    /// async fn pay(context: Context, amount: u32) -> Result<String, HandlerError> {
    ///     let class = EffectClass::Irreversible;
    ///     let paid = context.effect("pay", class, amount, |amount, key| async move {
    ///         match post(amount, key).await {
    ///             Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
    ///                 Err(SendError::not_sent(error))
    ///             }
    ///             other => Ok(other?),
    ///         }
    ///     });
    ///     paid.target("the bank").description(format!("Pays {amount} €")).await
    /// }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() {
    /// let ended = testing::run_handler(pay, 10).await;
    /// assert_eq!(ended.effects["pay"].receipt, Some("p-7".into()));
    /// # }
    /// ```
    pub fn effect<'a, Q, R, S, Fut>(
        &'a self,
        name: impl Into<String>,
        class: EffectClass,
        request: Q,
        send: S,
    ) -> Effect<'a, Q, R, S>
    where
        Q: Serialize + Send + 'a,
        R: Serialize + DeserializeOwned + Send + 'a,
        S: FnOnce(Q, String) -> Fut + Send + 'a,
        Fut: Future<Output = Result<R, SendError>> + Send + 'a,
    {
        let ask = EffectOptions {
            name: name.into(),
            class,
            window: Duration::from_millis(SEND_WINDOW_MS_DEFAULT),
            request_timeout: Duration::from_millis(SEND_TIMEOUT_MS_DEFAULT),
            target: None,
            description: None,
        };
        Effect { context: self, options: ask, request, check: None, send }
    }

    /// Like [`Context::effect`], for an external system that can be queried for the outcome.
    ///
    /// If an earlier attempt may have sent the request, `check` is called with the request and its
    /// key. Return the receipt if the effect was applied, or `None` to have `send` called.
    pub fn checkable<'a, Q, R, C, S, Found, Fut>(
        &'a self,
        name: impl Into<String>,
        request: Q,
        check: C,
        send: S,
    ) -> Effect<'a, Q, R, S>
    where
        Q: Serialize + Clone + Send + 'a,
        R: Serialize + DeserializeOwned + Send + 'a,
        C: FnOnce(Q, String) -> Found + Send + 'a,
        Found: Future<Output = Result<Option<R>, HandlerError>> + Send + 'a,
        S: FnOnce(Q, String) -> Fut + Send + 'a,
        Fut: Future<Output = Result<R, SendError>> + Send + 'a,
    {
        let asked = request.clone();
        let check: EffectCheckFn<'a, R> = Box::new(move |key| Box::pin(check(asked, key)));
        let effect = self.effect(name, EffectClass::Checkable, request, send);
        Effect { check: Some(check), ..effect }
    }

    /// Returns the effect that the step declares in its plan. If it is idempotent the claim was
    /// its intent, and an output is its receipt. Otherwise the worker records an intent around the
    /// whole handler, and withdraws it if the handler calls [`Context::effect`].
    pub fn declared_effect(&self) -> Option<&DeclaredEffect> {
        self.claim().effect.as_ref()
    }

    /// Returns the idempotency key of the declared effect. It stays the same across rounds.
    pub fn effect_key(&self) -> Option<&str> {
        self.handler_intent().key().or(self.declared_effect().map(|effect| effect.key.as_str()))
    }
}

impl<'a, Q, R, S> Effect<'a, Q, R, S> {
    /// Sets the affected resource or recipient, as shown to operators. At most 256 bytes.
    pub fn target(mut self, target: impl Into<String>) -> Self {
        self.options.target = Some(target.into());
        self
    }

    /// Sets the description shown to operators. At most 256 bytes.
    pub fn description(mut self, description: impl Into<String>) -> Self {
        self.options.description = Some(description.into());
        self
    }

    /// Sets how long after recording the intent the request may be sent. The default is 10 seconds.
    pub fn window(mut self, window: Duration) -> Self {
        self.options.window = window;
        self
    }

    /// Sets the request timeout. The default is 60 seconds.
    ///
    /// On timeout, the request is dropped and its outcome is uncertain. A cancelled attempt waits
    /// up to this long for an in-flight request, so that its receipt is not lost.
    pub fn request_timeout(mut self, request_timeout: Duration) -> Self {
        self.options.request_timeout = request_timeout;
        self
    }

    async fn execute<Fut>(self) -> Result<R, HandlerError>
    where
        Q: Serialize + Send + 'a,
        R: Serialize + DeserializeOwned + Send + 'a,
        S: FnOnce(Q, String) -> Fut + Send + 'a,
        Fut: Future<Output = Result<R, SendError>> + Send + 'a,
    {
        let Self { context, options: ask, request, mut check, send } = self;
        if ask.class == EffectClass::Checkable && check.is_none() {
            let why = format!("effect `{}` is checkable: use `Context::checkable`", ask.name);
            return Err(HandlerError::permanent(why));
        }
        let exact = serde_json::to_value(&request).map_err(|error| {
            HandlerError::permanent(format!("the request is not JSON-serializable: {error}"))
        })?;
        if context.is_cancelled() {
            return Err(HandlerError::cancelled());
        }
        context.handler_intent().withdraw().await;
        let (attempt, name) = (context.driver(), ask.name.clone());
        attempt.handle(ask.requested());
        let handler_step = |action: &Action| match action {
            Action::CheckEffect { effect } if *effect == name => Some(HandlerStep::Check),
            Action::SendEffect { effect, before } if *effect == name => {
                Some(HandlerStep::Send { before: *before })
            }
            _ => None,
        };
        let exchange = EffectExchange::new(context.clone(), ask, exact);
        let mut talking = tokio::spawn(exchange.clone().run());
        let (mut value, mut sending) = (None, Some((request, send)));
        loop {
            let step = tokio::select! {
                biased;
                Some(step) = attempt.next(handler_step) => step,
                end = &mut talking => {
                    return result(&exchange, &name, end.unwrap_or(EffectEnd::Unknown), value);
                }
            };
            let (effect, key) = (name.clone(), exchange.learned().key.clone());
            attempt.handle(match step {
                HandlerStep::Check => {
                    let found = match check.take() {
                        Some(check) => check(key).await,
                        None => Err(HandlerError::retryable("the effect was already checked")),
                    };
                    let result = checked(&exchange, found, &mut value);
                    Input::EffectChecked { effect, result }
                }
                HandlerStep::Send { before } => {
                    // Check the clock as late as possible.
                    let result = match sending.take_if(|_| attempt.now() < before) {
                        Some((request, send)) => {
                            sent(&exchange, send(request, key), &mut value).await
                        }
                        None => SendResult::TooLate,
                    };
                    Input::EffectSent { effect, result }
                }
            });
        }
    }
}

impl<'a, Q, R, S, Fut> IntoFuture for Effect<'a, Q, R, S>
where
    Q: Serialize + Send + 'a,
    R: Serialize + DeserializeOwned + Send + 'a,
    S: FnOnce(Q, String) -> Fut + Send + 'a,
    Fut: Future<Output = Result<R, SendError>> + Send + 'a,
{
    type Output = Result<R, HandlerError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.execute())
    }
}

/// An action that runs user code.
enum HandlerStep {
    Check,
    Send { before: Duration },
}

/// Records the result of a check.
fn checked<R: Serialize>(
    exchange: &EffectExchange,
    found: Result<Option<R>, HandlerError>,
    value: &mut Option<R>,
) -> CheckResult {
    match found {
        Ok(Some(found)) => {
            exchange.learned().receipt = receipt(&found);
            *value = Some(found);
            CheckResult::Happened
        }
        Ok(None) => CheckResult::NotHappened,
        Err(error) => {
            exchange.learned().error = Some(error);
            CheckResult::Unknown
        }
    }
}

/// Awaits the external request and records its result.
async fn sent<R: Serialize>(
    exchange: &EffectExchange,
    sending: impl Future<Output = Result<R, SendError>>,
    value: &mut Option<R>,
) -> SendResult {
    let EffectOptions { name, request_timeout, .. } = exchange.options();
    let late = || {
        let seconds = request_timeout.as_secs_f64();
        let why = format!("effect `{name}` timed out after {seconds} s");
        Err(SendError::unknown(HandlerError::new(FailureClass::Timeout, why)))
    };
    let ended = tokio::time::timeout(*request_timeout, sending).await;
    match ended.unwrap_or_else(|_| late()) {
        Ok(answer) => {
            exchange.learned().receipt = receipt(&answer);
            *value = Some(answer);
            SendResult::Confirmed
        }
        Err(SendError { not_applied, error }) => {
            exchange.learned().error = Some(error);
            match not_applied {
                None => SendResult::Unknown,
                Some(NotAppliedReason::NotSent) => SendResult::NotSent,
                Some(NotAppliedReason::Refused | NotAppliedReason::Checked) => SendResult::Refused,
            }
        }
    }
}

/// Converts an effect's outcome to the handler's result.
fn result<R: DeserializeOwned>(
    exchange: &EffectExchange,
    name: &str,
    end: EffectEnd,
    value: Option<R>,
) -> Result<R, HandlerError> {
    let mut learned = exchange.learned();
    if let Some(error) = learned.error.take() {
        return Err(error);
    }
    match (end, value) {
        (EffectEnd::AlreadyConfirmed, _) => {
            serde_json::from_value(learned.receipt.take()).map_err(|error| {
                let why = "was applied, but its receipt does not have the expected type";
                HandlerError::permanent(format!("effect `{name}` {why}: {error}"))
            })
        }
        (EffectEnd::Reported, Some(value)) => Ok(value),
        (EffectEnd::Cancelled, _) => Err(HandlerError::cancelled()),
        (EffectEnd::TooLate, _) => {
            let why = format!("effect `{name}` was not sent: the send window expired");
            Err(HandlerError::retryable(why))
        }
        (
            EffectEnd::Reported
            | EffectEnd::ReportRefused
            | EffectEnd::Unknown
            | EffectEnd::IntentRefused,
            _,
        ) => Err(HandlerError::retryable(format!("effect `{name}` did not complete"))),
    }
}

/// Serializes a receipt, falling back to `null`.
fn receipt(answer: &impl Serialize) -> Value {
    serde_json::to_value(answer).unwrap_or_else(|error| {
        tracing::error!(%error, "a receipt is not JSON-serializable");
        Value::Null
    })
}
