//! The intent that covers a whole handler whose step declares an effect.

use std::sync::{Mutex, OnceLock, PoisonError};

use standfast_protocol::effects::{EffectResult, NotAppliedReason};
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Not `main`, which a handler may record itself, with another request and receipt.
pub(super) const HANDLER_EFFECT: &str = "main.handler";

#[derive(Default)]
pub(super) struct HandlerIntent {
    key: OnceLock<String>,
    /// Set while the handler runs under the intent.
    result: Mutex<Option<oneshot::Sender<Option<EffectResult>>>>,
    recorded: CancellationToken,
}

impl HandlerIntent {
    pub(super) fn key(&self) -> Option<&str> {
        self.key.get().map(String::as_str)
    }

    /// Returns a guard to drop once the API has the effect's result.
    pub(super) fn recording(&self) -> DropGuard {
        self.recorded.clone().drop_guard()
    }

    /// Marks the intent as stored. The receiver gets the value passed to [`Self::close`].
    pub(super) fn open(&self, key: String) -> oneshot::Receiver<Option<EffectResult>> {
        let (sender, receiver) = oneshot::channel();
        self.key.get_or_init(|| key);
        *self.result.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender);
        receiver
    }

    /// Sets the effect's result, or `None` if it is unknown. Returns whether the intent was open.
    pub(super) fn close(&self, result: Option<EffectResult>) -> bool {
        let sender = self.result.lock().unwrap_or_else(PoisonError::into_inner).take();
        sender.map(|sender| sender.send(result)).is_some()
    }

    /// Withdraws the intent, if there is one, because the handler records its own effects.
    pub(super) async fn withdraw(&self) {
        if self.key().is_some() {
            self.close(Some(EffectResult::NotLanded(NotAppliedReason::NotSent)));
            self.recorded.cancelled().await;
        }
    }
}
