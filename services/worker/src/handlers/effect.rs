//! The gate to the outside world: a handler asks it before it sends anything that its step
//! declares as an effect, and says afterwards what it knows of it.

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
    /// Yes, if sending begins before this moment of [`IntentRecorder::monotonic`].
    Before(Duration),
    /// No: it has happened, and this is its receipt.
    AlreadyConfirmed(Value),
    /// No: the attempt has ended this way.
    Ended(HandlerFailure),
}

/// Records what an attempt is about to send.
#[async_trait]
pub trait IntentRecorder: Send + Sync {
    /// Records that the step's declared effect is about to be sent by a request that takes at
    /// most `request_timeout`.
    async fn may_send(&self, request_timeout: Duration) -> SendPermission;

    /// Gives the sender's own monotonic time.
    fn monotonic(&self) -> Duration;
}

/// The one effect that a step declares, as its handler sees it.
pub struct HandlerEffect {
    /// Its class.
    pub class: EffectClass,
    /// The key under which the outside world may know it, the same on every repeat.
    pub key: String,
    /// True if an earlier attempt may have sent it under the same key.
    pub is_repeated: bool,
    intents: Arc<dyn IntentRecorder>,
    is_requested: AtomicBool,
}

/// What is known of an effect when its attempt has failed.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum SendOutcome {
    /// Nothing: it may have happened.
    #[default]
    Unknown,
    /// It was not sent.
    NotSent,
    /// The other side refused it.
    Refused,
    /// It has happened all the same; this is the receipt.
    Confirmed(Value),
}

impl HandlerEffect {
    /// Makes the effect of one attempt, which no earlier one has sent.
    pub fn new(class: EffectClass, key: String, intents: Arc<dyn IntentRecorder>) -> Self {
        Self { class, key, is_repeated: false, intents, is_requested: AtomicBool::new(false) }
    }

    /// Says whether an earlier attempt may have sent it.
    pub fn repeated(self, is_repeated: bool) -> Self {
        Self { is_repeated, ..self }
    }

    /// Asks whether it may be sent now.
    pub async fn may_send(&self, request_timeout: Duration) -> SendPermission {
        let answer = self.intents.may_send(request_timeout).await;
        if matches!(answer, SendPermission::Before(_)) {
            self.is_requested.store(true, Ordering::SeqCst);
        }
        answer
    }

    /// True while sending may still begin; asked right before it does.
    pub fn can_still_send(&self, moment: Duration) -> bool {
        self.intents.monotonic() < moment
    }

    /// True once it may have been sent.
    pub fn may_have_been_sent(&self) -> bool {
        self.is_requested.load(Ordering::SeqCst)
    }
}

/// Asks the gate, where there is one, and gives the report of an attempt that ends here.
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
