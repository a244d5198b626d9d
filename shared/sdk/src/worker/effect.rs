//! Changes to the outside world: intended, sent at most once by one attempt, and reported.
//!
//! ```text
//!   intend ──▶ send ──▶ the closure, with the key ──▶ receipt      it has happened
//!      │                                         └──▶ not landed   it is known not to have
//!      ├─────▶ kept ──▶ its receipt, nothing is sent
//!      ├─────▶ check ─▶ the check, then reported, and asked again if it has not happened
//!      └─────▶ ended ─▶ an error that ends the handler; nothing is reported
//! ```
//!
//! When each of these is done, and that nothing is sent unless the claim surely holds, is decided
//! by the attempt's machine (`standfast-attempt`). What the api is told has a task of its own,
//! which a handler that is dropped does not take along.
//!
//! Not excluded: a process that is frozen between the last look at its clock and the write to its
//! socket, and sends when it is thawed. That is why nothing is repeated before the window and
//! the request's time are over, and why the key travels along.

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

/// Why an effect was not carried out, and what is known of it.
///
/// Every error of the standard library's trait becomes [`SendError::unknown`], so `?` never
/// claims more than is known. Only what is proven may be said to be not sent or refused: then
/// the effect may be sent again.
#[derive(Clone, Debug, PartialEq)]
pub struct SendError {
    not_applied: Option<NotAppliedReason>,
    error: HandlerError,
}

impl SendError {
    /// Makes an error that came before anything was sent: a name that does not resolve, a
    /// refused connection, a check of one's own.
    pub fn not_sent(error: impl Into<HandlerError>) -> Self {
        Self { not_applied: Some(NotAppliedReason::NotSent), error: error.into() }
    }

    /// Makes an error for when the other side has said no and changed nothing.
    pub fn refused(error: impl Into<HandlerError>) -> Self {
        Self { not_applied: Some(NotAppliedReason::Refused), error: error.into() }
    }

    /// Makes an error after which nobody knows whether it has happened: a time-out, a broken
    /// connection.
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

/// What an effect's intent says.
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

/// A change to the outside world that is about to be made; awaiting it makes it. See
/// [`Context::effect`].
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
    /// Changes the outside world once, however often this handler is started.
    ///
    /// The intent is stored first: the name within the step, the class, and the exact request.
    /// Only then, and only if the answer came within the window, `send` is called with the
    /// request and a key that is the same on every repeat; pass that key on as the other side's
    /// idempotency key. What `send` gives is the receipt: it is stored, and a later attempt or
    /// round gets it without sending.
    ///
    /// The class says what a later attempt may do if this one dies in between:
    /// [`EffectClass::Idempotent`]: send again; [`EffectClass::Irreversible`]: nothing, a person
    /// is asked. For [`EffectClass::Checkable`] use [`Context::checkable`].
    ///
    /// The error ends the handler; return it with `?`. When the attempt is over, as after a
    /// stop, the worker reports nothing of it, whatever the handler returns.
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

    /// Changes the outside world once, as [`Context::effect`] does, where the other side can be
    /// asked. If an earlier attempt may have sent the request, `check` is called with it and
    /// its key: it gives the receipt if that has happened, and nothing if it has not, in which
    /// case `send` sends it.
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
    /// Says whom or what it touches, for people; at most 256 bytes.
    pub fn target(mut self, target: impl Into<String>) -> Self {
        self.options.target = Some(target.into());
        self
    }

    /// Says what it does, for people; at most 256 bytes.
    pub fn description(mut self, description: impl Into<String>) -> Self {
        self.options.description = Some(description.into());
        self
    }

    /// The former name of [`Effect::description`].
    #[deprecated(note = "renamed to `description`")]
    pub fn says(self, description: impl Into<String>) -> Self {
        self.description(description)
    }

    /// Sets how long after its intent it may be sent; 10 seconds by default.
    pub fn window(mut self, window: Duration) -> Self {
        self.options.window = window;
        self
    }

    /// Sets how long the request may take; 60 seconds by default. Then it is dropped, and
    /// nobody knows what became of it. A worker that is told to end an attempt waits for it so
    /// long, since a receipt that is not heard has to be found out by a person.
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
            HandlerError::permanent(format!("the request cannot be written as JSON: {error}"))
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
                        None => Err(HandlerError::retryable("it was checked once already")),
                    };
                    let result = checked(&exchange, found, &mut value);
                    Input::EffectChecked { effect, result }
                }
                HandlerStep::Send { before } => {
                    // The last look at the clock.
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

/// What is to be done by the handler's own code.
enum HandlerStep {
    Check,
    Send { before: Duration },
}

/// Notes what a check has found.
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

/// Waits for what is sent, and notes what came of it.
async fn sent<R: Serialize>(
    exchange: &EffectExchange,
    sending: impl Future<Output = Result<R, SendError>>,
    value: &mut Option<R>,
) -> SendResult {
    let EffectOptions { name, request_timeout, .. } = exchange.options();
    let late = || {
        let seconds = request_timeout.as_secs_f64();
        let why = format!("effect `{name}` had no answer within {seconds} s");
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

/// Returns the handler what came of its effect.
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
                let why = "has happened, and its receipt does not fit";
                HandlerError::permanent(format!("effect `{name}` {why}: {error}"))
            })
        }
        (EffectEnd::Reported, Some(value)) => Ok(value),
        (EffectEnd::Cancelled, _) => Err(HandlerError::cancelled()),
        (EffectEnd::TooLate, _) => {
            let why = format!("effect `{name}` was not sent: the answers came too late");
            Err(HandlerError::retryable(why))
        }
        (
            EffectEnd::Reported
            | EffectEnd::ReportRefused
            | EffectEnd::Unknown
            | EffectEnd::IntentRefused,
            _,
        ) => Err(HandlerError::retryable(format!("effect `{name}` was not carried out"))),
    }
}

/// Writes what the outside world answered; null if it cannot be written.
fn receipt(answer: &impl Serialize) -> Value {
    serde_json::to_value(answer).unwrap_or_else(|error| {
        tracing::error!(%error, "a receipt cannot be written as JSON");
        Value::Null
    })
}
