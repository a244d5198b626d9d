//! Side effects as handlers see them. A handler requests permission before it sends the step's
//! declared effect, and reports the result afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use standfast_domain::state::record::EffectClass;

use super::{HandlerFailure, HandlerReport, HandlerSuccess};

/// Whether an effect may be sent.
#[derive(Debug)]
pub enum SendPermission {
    /// Allowed, if sending starts before this time of [`IntentRecorder::monotonic`].
    Before(Duration),
    /// The effect has already happened. Holds its receipt.
    AlreadyConfirmed(Value),
    /// The attempt must end with this failure, without sending.
    Ended(HandlerFailure),
}

/// Records an attempt's intent to send an effect.
#[async_trait]
pub trait IntentRecorder: Send + Sync {
    /// Records that the step's declared effect is about to be sent by a request that takes at
    /// most `request_timeout`.
    async fn may_send(&self, request_timeout: Duration) -> SendPermission;

    /// Returns the time of the worker's monotonic clock.
    fn monotonic(&self) -> Duration;
}

/// The one effect that a step declares, as its handler sees it.
pub struct HandlerEffect {
    pub class: EffectClass,
    /// The idempotency key for the remote service, unchanged across retries.
    pub key: String,
    /// True if an earlier attempt may have sent it under the same key.
    pub is_repeated: bool,
    intents: Arc<dyn IntentRecorder>,
    is_requested: AtomicBool,
}

/// The state of an effect after its attempt has failed.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum SendOutcome {
    /// It may or may not have happened.
    #[default]
    Unknown,
    /// It was not sent.
    NotSent,
    /// The remote service refused it.
    Refused,
    /// It has happened despite the failure. Holds the receipt.
    Confirmed(Value),
}

impl HandlerEffect {
    /// Creates an effect that no earlier attempt has sent.
    pub fn new(class: EffectClass, key: String, intents: Arc<dyn IntentRecorder>) -> Self {
        Self { class, key, is_repeated: false, intents, is_requested: AtomicBool::new(false) }
    }

    /// Sets whether an earlier attempt may have sent the effect.
    pub fn repeated(self, is_repeated: bool) -> Self {
        Self { is_repeated, ..self }
    }

    /// Requests permission to send the effect now.
    pub async fn may_send(&self, request_timeout: Duration) -> SendPermission {
        let answer = self.intents.may_send(request_timeout).await;
        if matches!(answer, SendPermission::Before(_)) {
            self.is_requested.store(true, Ordering::SeqCst);
        }
        answer
    }

    /// Returns true if the deadline `moment` has not passed. Call this immediately before sending.
    pub fn can_still_send(&self, moment: Duration) -> bool {
        self.intents.monotonic() < moment
    }

    /// Returns true once permission to send has been granted.
    pub fn may_have_been_sent(&self) -> bool {
        self.is_requested.load(Ordering::SeqCst)
    }
}

/// Requests permission to send the effect, if there is one. Returns `None` to proceed, or the
/// report with which the attempt ends instead.
pub(super) async fn request_permission(
    effect: Option<&HandlerEffect>,
    request_timeout: Duration,
) -> Option<HandlerReport> {
    let effect = effect?;
    match effect.may_send(request_timeout).await {
        SendPermission::Before(moment) if effect.can_still_send(moment) => None,
        SendPermission::Before(_) => {
            let message = "the send window expired while the effect was being recorded";
            let failure = HandlerFailure::new(super::HandlerFailureClass::Retryable, message);
            Some(HandlerFailure { send_outcome: SendOutcome::NotSent, ..failure }.into())
        }
        SendPermission::AlreadyConfirmed(receipt) => {
            Some(HandlerReport::Succeeded(HandlerSuccess {
                output: receipt,
                is_already_confirmed: true,
                ..HandlerSuccess::default()
            }))
        }
        SendPermission::Ended(failure) => Some(failure.into()),
    }
}
