//! Reads and updates the list of webhooks.

use std::sync::atomic::Ordering;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{CommitId, Scope};
use standfast_domain::time::Span;

use super::Engine;
use crate::installation::webhooks::{
    FIELD, OLD_KEYS_FIELD, RotationError, WEBHOOKS_MAX, Webhook, WebhookConflict, decode,
    encode_old_keys,
};
use crate::{EngineError, retry_on_conflict};

impl Engine {
    /// Lists the webhooks, the oldest first.
    #[boxed]
    pub async fn webhooks(&self) -> Result<Vec<Webhook>, EngineError> {
        Ok(self.stored_webhooks().await?.0)
    }

    /// Adds a webhook.
    #[boxed]
    pub async fn add_webhook(
        &self,
        webhook: &Webhook,
    ) -> Result<Result<(), WebhookConflict>, EngineError> {
        self.start_notifications();
        self.change_webhooks(|all| {
            if all.iter().any(|one| one.name == webhook.name) {
                return Some(Err(WebhookConflict::NameTaken));
            }
            if all.len() >= WEBHOOKS_MAX {
                return Some(Err(WebhookConflict::TooMany));
            }
            all.push(webhook.clone());
            Some(Ok(()))
        })
        .await
        .map(|done| done.expect("the closure always returns a result"))
    }

    /// Removes a webhook, and returns whether it existed. Its pending deliveries are dropped.
    #[boxed]
    pub async fn remove_webhook(&self, name: &str) -> Result<bool, EngineError> {
        let removed = self.change_webhooks(|all| {
            let before = all.len();
            all.retain(|one| one.name != name);
            (all.len() < before).then_some(())
        });
        Ok(removed.await?.is_some())
    }

    /// Enables a webhook and clears its failure. Returns the webhook if it exists.
    #[boxed]
    pub async fn enable_webhook(&self, name: &str) -> Result<Option<Webhook>, EngineError> {
        self.change_webhooks(|all| {
            let found = all.iter_mut().find(|one| one.name == name)?;
            (found.disabled, found.failing) = (false, None);
            Some(found.clone())
        })
        .await
    }

    /// Replaces a webhook's signing key, and returns the webhook. Its old keys keep signing for at
    /// most `overlap`.
    #[boxed]
    pub async fn rotate_webhook(
        &self,
        name: &str,
        overlap: Span,
    ) -> Result<Result<Webhook, RotationError>, EngineError> {
        let (now, secret) = (self.now().await?, self.new_webhook_secret());
        let rotated = self.change_webhooks(|all| {
            let found = all.iter_mut().find(|one| one.name == name)?;
            Some(found.rotate(secret.clone(), now, overlap).map(|()| found.clone()))
        });
        Ok(rotated.await?.unwrap_or(Err(RotationError::NotFound)))
    }

    /// Generates a signing key.
    pub fn new_webhook_secret(&self) -> Vec<u8> {
        [self.random(), self.random()].concat()
    }

    /// Changes the list. Nothing is written if it stays the same.
    pub(super) async fn change_webhooks<T>(
        &self,
        change: impl Fn(&mut Vec<Webhook>) -> Option<T>,
    ) -> Result<Option<T>, EngineError> {
        let done: Result<_, EngineError> = retry_on_conflict(|| async {
            let (mut all, version) = self.stored_webhooks().await?;
            let before = all.clone();
            let done = change(&mut all);
            if all == before {
                return Ok(Some(done));
            }
            let bytes = serde_json::to_vec(&all).expect("plain data");
            let commit = self.new_commit(Scope::Installation).guard(FIELD, version);
            let commit = match encode_old_keys(&all, self.now().await?) {
                Some(keys) => commit.put(FIELD, bytes).put(OLD_KEYS_FIELD, keys),
                None => commit.put(FIELD, bytes).remove(OLD_KEYS_FIELD),
            };
            Ok(self.commit_raw(commit).await?.then_some(done))
        })
        .await;
        self.core.forget_webhooks();
        done
    }

    async fn stored_webhooks(&self) -> Result<(Vec<Webhook>, Option<CommitId>), EngineError> {
        let fields = [FIELD, OLD_KEYS_FIELD].map(str::to_owned);
        let [webhooks, old_keys] = self.load_stored(Scope::Installation, fields).await?;
        let all = decode(webhooks.as_ref(), old_keys.as_ref())?;
        Ok((all, webhooks.map(|stored| stored.version)))
    }

    /// Enables notifications for task events. Each costs a message and an outbox entry, so an
    /// embedded process enables them only once there is a webhook.
    pub fn start_notifications(&self) {
        self.core.notifies.store(true, Ordering::Relaxed);
    }
}
