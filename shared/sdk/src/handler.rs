//! Typed handlers and their errors.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use standfast_protocol::claims::{FailureClass, Outcome};
use standfast_protocol::effects::{EffectResult, NotAppliedReason};
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::results::ErrorDetails;

use crate::error::Error;
use crate::functions::CallError;
use crate::trace::{Trace, catch_panic, shorten};
use crate::worker::Context;

/// Sources of an error that are recorded. A faulty `source` can form a cycle.
const CAUSES_MAX: usize = 32;

/// A handler's failure, and whether to retry it.
///
/// Any [`std::error::Error`] converts into a retryable failure, so `?` works in a handler. Its
/// type, sources and location are stored with the step. That conversion is also why this type
/// cannot implement the trait itself. A [`CallError`] converts into a permanent failure.
#[derive(Clone, Debug, PartialEq)]
pub struct HandlerError {
    class: FailureClass,
    message: String,
    retry_after: Option<Duration>,
    // Boxed to keep the error small.
    output: Box<Value>,
    effect: Option<Box<EffectResult>>,
    /// True for invalid input and for a rejected reservation.
    precedes_effect: bool,
    trace: Arc<Trace>,
}

impl HandlerError {
    /// Creates an error that is retried.
    #[track_caller]
    pub fn retryable(message: impl Into<String>) -> Self {
        Self::new(FailureClass::Retryable, message)
    }

    /// Creates an error that is not retried.
    #[track_caller]
    pub fn permanent(message: impl Into<String>) -> Self {
        Self::new(FailureClass::Permanent, message)
    }

    /// Creates an error that is retried after a delay.
    #[track_caller]
    pub fn rate_limited(message: impl Into<String>, retry_after: Duration) -> Self {
        Self { retry_after: Some(retry_after), ..Self::new(FailureClass::RateLimited, message) }
    }

    /// Creates the error of an attempt that was cancelled.
    #[track_caller]
    pub fn cancelled() -> Self {
        Self::new(FailureClass::Cancelled, "the attempt was cancelled")
    }

    /// Creates an error of any class.
    #[track_caller]
    pub fn new(class: FailureClass, message: impl Into<String>) -> Self {
        Self::traced(class, message.into(), Trace::capture(Some("HandlerError"), Vec::new()))
    }

    /// Creates a retryable error from a `Box<dyn Error>` or an `anyhow::Error`, with its sources.
    #[track_caller]
    pub fn from_boxed(error: impl Into<Box<dyn std::error::Error>>) -> Self {
        Self::from_chain(None, &*error.into())
    }

    /// Changes the class, for example to make a converted error permanent.
    pub fn with_class(self, class: FailureClass) -> Self {
        Self { class, ..self }
    }

    #[track_caller]
    fn from_chain(type_name: Option<&'static str>, error: &dyn std::error::Error) -> Self {
        let sources = std::iter::successors(error.source(), |cause| cause.source());
        let causes: Vec<String> = sources.take(CAUSES_MAX).map(ToString::to_string).collect();
        let mut message = error.to_string();
        for cause in &causes {
            if !message.ends_with(cause) {
                message = format!("{message}: {cause}");
            }
        }
        Self::traced(FailureClass::Retryable, message, Trace::capture(type_name, causes))
    }

    fn traced(class: FailureClass, message: String, trace: Trace) -> Self {
        let (output, trace) = (Box::default(), Arc::new(trace));
        Self {
            class,
            message,
            retry_after: None,
            output,
            effect: None,
            precedes_effect: false,
            trace,
        }
    }

    pub(crate) fn details(&self) -> ErrorDetails {
        self.trace.details(&self.message)
    }

    /// Attaches partial output, which is available as `failure.output` after a `redo`.
    pub fn with_output(mut self, output: Value) -> Self {
        *self.output = output;
        self
    }

    /// Reports whether the step's declared side effect was applied. Otherwise the effect is
    /// uncertain, and its class determines how it is recovered.
    pub fn with_effect(mut self, end: EffectResult) -> Self {
        self.effect = Some(Box::new(end));
        self
    }

    /// Returns the declared effect's outcome, if this error implies one.
    pub(crate) fn effect_result(&self) -> Option<EffectResult> {
        let is_unsent = self.precedes_effect || self.class == FailureClass::RateLimited;
        let not_sent = EffectResult::NotLanded(NotAppliedReason::NotSent);
        self.effect.as_deref().cloned().or(is_unsent.then_some(not_sent))
    }

    /// Copies the declared effect's outcome from another error.
    pub(crate) fn with_effect_of(self, other: Self) -> Self {
        Self { effect: other.effect, ..self }
    }

    /// Returns the class.
    pub fn class(&self) -> FailureClass {
        self.class
    }

    /// Returns the message.
    pub fn message(&self) -> &str {
        &self.message
    }

    pub(crate) fn into_outcome(self, cost_usd_micros: u64) -> Outcome {
        let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        Outcome::Failed {
            class: self.class,
            message: shorten(&self.message),
            retry_after_ms: self.retry_after.map(millis),
            output: *self.output,
            cost_usd_micros,
            effect: self.effect.map(|end| *end),
        }
    }
}

impl std::fmt::Display for HandlerError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl<E: std::error::Error + 'static> From<E> for HandlerError {
    #[track_caller]
    fn from(error: E) -> Self {
        let own = (&error as &dyn std::error::Error).downcast_ref::<Error>();
        let precedes_effect =
            matches!(own.and_then(Error::problem), Some(ProblemKind::LimitReached));
        let is_replayed = (&error as &dyn std::error::Error).is::<CallError>();
        let class = if is_replayed { FailureClass::Permanent } else { FailureClass::Retryable };
        Self {
            class,
            precedes_effect,
            ..Self::from_chain(Some(std::any::type_name::<E>()), &error)
        }
    }
}

/// A handler without its types: JSON in, JSON out.
pub(crate) type ErasedHandler =
    Arc<dyn Fn(Context, Value) -> BoxFuture<'static, Result<Value, HandlerError>> + Send + Sync>;

/// Wraps a typed handler. Encoding errors are permanent, and panics are retryable.
pub(crate) fn erase<I, O, F, Fut>(handler: F) -> ErasedHandler
where
    I: DeserializeOwned + Send + 'static,
    O: Serialize + Send + 'static,
    F: Fn(Context, I) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<O, HandlerError>> + Send + 'static,
{
    let handler = Arc::new(handler);
    Arc::new(move |context, input| {
        let handler = Arc::clone(&handler);
        let call = async move {
            let input = serde_path_to_error::deserialize(input).map_err(|error| {
                let message = format!("invalid input for the handler: {error}");
                HandlerError { precedes_effect: true, ..HandlerError::permanent(message) }
            })?;
            encode("output", handler(context, input).await?)
        };
        Box::pin(async move {
            catch_panic(call).await.unwrap_or_else(|(text, trace)| {
                let message = format!("the handler panicked: {text}");
                Err(HandlerError::traced(FailureClass::Retryable, message, *trace))
            })
        })
    })
}

/// Converts a value to JSON, or returns a permanent error that names the path.
#[track_caller]
pub(crate) fn encode(what: &str, value: impl Serialize) -> Result<Value, HandlerError> {
    match serde_path_to_error::serialize(&value, serde_json::value::Serializer) {
        Ok(value) => Ok(value),
        Err(error) => {
            Err(HandlerError::permanent(format!("the {what} is not JSON-serializable: {error}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_error_becomes_retryable_with_its_causes() {
        let inner = std::io::Error::other("disk on fire");
        let error = Error::File { path: "a.txt".to_owned(), source: inner };
        let error = HandlerError::from(error);
        assert_eq!(error.class(), FailureClass::Retryable);
        assert_eq!(error.message(), "read a.txt: disk on fire");
    }
}
