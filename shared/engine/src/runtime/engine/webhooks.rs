//! Reads and updates the list of webhooks.

use std::sync::atomic::Ordering;

use standfast_domain::commit::{CommitId, Scope};

use super::Engine;
use crate::installation::webhooks::{FIELD, WEBHOOKS_MAX, Webhook, WebhookConflict, decode};
use crate::{EngineError, retry_on_conflict};

impl Engine {
    /// Lists the webhooks, the oldest first.
    pub async fn webhooks(&self) -> Result<Vec<Webhook>, EngineError> {
        Ok(self.stored_webhooks().await?.0)
    }

    /// Adds a webhook.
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
        .map(|done| done.expect("it was decided"))
    }

    /// Removes a webhook; says whether there was one. What it was still to be told is dropped.
    pub async fn remove_webhook(&self, name: &str) -> Result<bool, EngineError> {
        let removed = self.change_webhooks(|all| {
            let before = all.len();
            all.retain(|one| one.name != name);
            (all.len() < before).then_some(())
        });
        Ok(removed.await?.is_some())
    }

    /// Lets a webhook be told again; gives it, if there is one.
    pub async fn enable_webhook(&self, name: &str) -> Result<Option<Webhook>, EngineError> {
        self.change_webhooks(|all| {
            let found = all.iter_mut().find(|one| one.name == name)?;
            (found.disabled, found.failing) = (false, None);
            Some(found.clone())
        })
        .await
    }

    /// Changes the list; nothing is written if `change` gives nothing.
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
            Ok(self.commit_raw(commit.put(FIELD, bytes)).await?.then_some(done))
        })
        .await;
        self.core.forget_webhooks();
        done
    }

    async fn stored_webhooks(&self) -> Result<(Vec<Webhook>, Option<CommitId>), EngineError> {
        let [stored] = self.load_stored(Scope::Installation, [FIELD.to_owned()]).await?;
        let Some(stored) = stored else { return Ok((Vec::new(), None)) };
        Ok((decode(&stored.bytes)?, Some(stored.version)))
    }

    /// Lets others be told from now on what happens to tasks. It costs a message and an entry of
    /// the outbox each time, so a process over a folder does it only once there is a webhook.
    pub fn start_notifications(&self) {
        self.core.notifies.store(true, Ordering::Relaxed);
    }
}
