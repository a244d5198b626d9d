//! Stores webhook deliveries before a notification leaves the outbox.

use std::sync::Arc;
use std::time::Duration;

use standfast_domain::commit::{Commit, IndexChange, Scope};
use standfast_domain::ids::TaskId;
use standfast_domain::state::index::entries;
use standfast_domain::state::notification::Notification;
use standfast_domain::state::record::{Key, Record};

use super::EngineCore;
use crate::installation::webhooks::{Delivery, FIELD, Webhook, decode, delivery_id};
use crate::ports::{BATCH_MAX, LoadRequest, StoreError};
use crate::runtime::{notifications, outbox};

/// How long a process caches the webhooks.
const CACHE_TTL: Duration = Duration::from_secs(5);
/// How long a call is retried while the store is unavailable.
const STORE_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

impl EngineCore {
    /// Stores a delivery for each subscriber of each notification, and returns whether there were
    /// any. Repeating it leaves pending deliveries unchanged.
    pub(super) async fn store_deliveries(
        &self,
        notifications: &[(&TaskId, &Notification)],
    ) -> Result<bool, StoreError> {
        if notifications.is_empty() {
            return Ok(false);
        }
        let webhooks = self.known_webhooks().await?;
        let commits = notifications.iter().map(|(task, it)| self.deliveries(task, it, &webhooks));
        let commits = Vec::from_iter(commits.filter(|commit| !commit.writes.is_empty()));
        let Some(weight) = commits.iter().map(outbox::weight).max() else { return Ok(false) };
        for part in commits.chunks(BATCH_MAX / weight) {
            self.commit(part, STORE_RETRY_TIMEOUT).await?;
        }
        Ok(true)
    }

    /// Builds the commit that stores one notification's deliveries. They get an ID of their own, so
    /// that deleting or archiving the task does not affect them.
    fn deliveries(
        &self,
        task: &TaskId,
        notification: &Notification,
        webhooks: &[Webhook],
    ) -> Commit {
        // No step ID starts with `~`. The time distinguishes tasks that reuse an ID.
        let holder = TaskId::child(task, ["~webhooks", &notification.at.0.to_string()]);
        let mut commit = Commit::new(self.commit_id(), Scope::Task(holder.clone()));
        let since = self.now().unwrap_or(notification.at);
        for webhook in webhooks.iter().filter(|it| it.wants(notification.occurrence)) {
            let event = notifications::cloud_event(task, notification);
            let delivery = Delivery { webhook: webhook.name.clone(), event, since, failures: 0 };
            let key = Key::Delivery(delivery_id(notification.sequence, &webhook.name));
            let record = Record::Outgoing(delivery.outgoing(since));
            let added = entries(&holder, &key, &record).into_iter().map(IndexChange::add);
            commit = commit.guard(key.field(), None).put(key.field(), record.encode());
            commit = commit.change_indexes(added);
        }
        commit
    }

    async fn known_webhooks(&self) -> Result<Arc<Vec<Webhook>>, StoreError> {
        let now = self.clock().monotonic();
        let known = self.webhooks.lock().expect("no panic while held").clone();
        if let Some((_, all)) = known.filter(|(at, _)| now.saturating_sub(*at) < CACHE_TTL) {
            return Ok(all);
        }
        let load = LoadRequest { scope: Scope::Installation, fields: vec![FIELD.to_owned()] };
        let stored = self.load(&[load], STORE_RETRY_TIMEOUT).await?.into_iter().flatten().next();
        let all = Arc::new(decode(stored.flatten().as_ref(), None)?);
        *self.webhooks.lock().expect("no panic while held") = Some((now, all.clone()));
        Ok(all)
    }

    pub(crate) fn forget_webhooks(&self) {
        *self.webhooks.lock().expect("no panic while held") = None;
    }
}
