//! Creates webhook deliveries when a notification leaves the outbox.

use std::sync::Arc;
use std::time::Duration;

use standfast_domain::commit::{Commit, IndexChange, Scope};
use standfast_domain::ids::TaskId;
use standfast_domain::state::index::entries;
use standfast_domain::state::notification::Notification;
use standfast_domain::state::record::{Key, Record};

use super::EngineCore;
use crate::installation::webhooks::{Delivery, FIELD, Webhook, decode};
use crate::ports::{LoadRequest, StoreError};
use crate::runtime::notifications;

/// How long a process believes what it knows of the webhooks.
const KNOWN_FOR: Duration = Duration::from_secs(5);
/// How long reading them goes on when the store does not answer.
const STORE_RETRY_TIMEOUT: Duration = Duration::from_secs(5);
impl EngineCore {
    /// Makes the commit that clears a notification and writes what webhooks are to be told of it.
    pub(crate) fn hand_to_webhooks(
        &self,
        mut clear: Commit,
        task: &TaskId,
        notification: &Notification,
        webhooks: &[Webhook],
    ) -> Commit {
        let wanting = webhooks.iter().filter(|one| one.wants(notification.occurrence));
        for webhook in wanting {
            let since = self.now().unwrap_or(notification.at);
            let delivery = Delivery {
                webhook: webhook.name.clone(),
                event: notifications::cloud_event(task, notification),
                since,
                failures: 0,
            };
            let key = Key::Delivery(format!("{}.{}", notification.sequence, webhook.name));
            let record = Record::Outgoing(delivery.outgoing(since));
            let added = entries(task, &key, &record).into_iter().map(IndexChange::add);
            clear = clear.put(key.field(), record.encode()).change_indexes(added);
        }
        clear
    }

    /// Gives the webhooks as they were a moment ago.
    pub(crate) async fn known_webhooks(&self) -> Result<Arc<Vec<Webhook>>, StoreError> {
        let now = self.clock().monotonic();
        let known = self.webhooks.lock().expect("no panic while held").clone();
        if let Some((_, all)) = known.filter(|(at, _)| now.saturating_sub(*at) < KNOWN_FOR) {
            return Ok(all);
        }
        let load = LoadRequest { scope: Scope::Installation, fields: vec![FIELD.to_owned()] };
        let stored = self.load(&[load], STORE_RETRY_TIMEOUT).await?.into_iter().flatten().next();
        let all = stored.flatten().map(|stored| decode(&stored.bytes)).transpose()?;
        let all = Arc::new(all.unwrap_or_default());
        *self.webhooks.lock().expect("no panic while held") = Some((now, all.clone()));
        Ok(all)
    }

    pub(crate) fn forget_webhooks(&self) {
        *self.webhooks.lock().expect("no panic while held") = None;
    }
}
