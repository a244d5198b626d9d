//! Reads and signs due webhook deliveries, and records their outcomes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value;
use standfast_domain::commit::{CommitId, IndexChange, Scope};
use standfast_domain::ids::TaskId;
use standfast_domain::state::index::{DELIVERIES, entries, parse_outbox_member};
use standfast_domain::state::record::{Key, Outgoing, Record};
use standfast_domain::time::{Span, Time};

use super::Engine;
use crate::EngineError;
use crate::installation::hmac::hmac_sha256;
use crate::installation::webhooks::{Delivery, Webhook, WebhookFailure};
use crate::ports::StoreError;

/// The waits after each failed try; after the last one there is no other.
const PAUSES: [Span; 8] = [
    Span::from_secs(2),
    Span::from_secs(10),
    Span::from_secs(60),
    Span::from_secs(10 * 60),
    Span::from_secs(60 * 60),
    Span::from_secs(4 * 60 * 60),
    Span::from_secs(8 * 60 * 60),
    Span::from_secs(12 * 60 * 60),
];

/// A delivery that is due, ready to be sent.
#[derive(Clone, Debug)]
pub struct DueDelivery {
    /// Names it within the installation, for whoever sends many at a time.
    pub member: String,
    /// Where to.
    pub url: String,
    /// Its id: the same on every try.
    pub id: String,
    /// When it is sent, in seconds since 1970.
    pub timestamp: String,
    /// Proves who has sent it: `v1,` and the HMAC over id, time and body in base64.
    pub signature: String,
    /// The body.
    pub body: String,
    task: TaskId,
    key: Key,
    version: CommitId,
    outgoing: Outgoing,
    delivery: Delivery,
}

/// What became of a try.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// The receiver has it.
    Delivered,
    /// The receiver wants nothing more (410).
    Unwanted,
    /// Another try may do better.
    Failed(String),
}

impl Engine {
    /// Reads deliveries by their members of the index. Those of a webhook that is gone or disabled
    /// are dropped, and members that lead to nothing.
    pub async fn due_deliveries(
        &self,
        members: Vec<String>,
    ) -> Result<Vec<DueDelivery>, EngineError> {
        let (webhooks, now) = (self.webhooks().await?, self.now().await?);
        let mut due = Vec::new();
        for member in members {
            let Some((_, task, id)) = parse_outbox_member(&member) else { continue };
            let (key, scope) = (Key::Delivery(id), Scope::Task(task.clone()));
            let [stored] = self.load_stored(scope.clone(), [key.field()]).await?;
            let Some(stored) = stored else {
                self.change_indexes(scope, vec![IndexChange::remove((DELIVERIES, member))]).await?;
                continue;
            };
            let corrupt = |text: String| StoreError::Corrupt(format!("{}: {text}", key.field()));
            let record = Record::decode(&key, &stored.bytes);
            let Record::Outgoing(outgoing) = record.map_err(|error| corrupt(error.to_string()))?
            else {
                continue;
            };
            let delivery = Delivery::deserialize(&outgoing.message);
            let delivery = delivery.map_err(|error| corrupt(error.to_string()))?;
            let webhook = webhooks.iter().find(|one| one.name == delivery.webhook && !one.disabled);
            let Some(webhook) = webhook else {
                self.drop_delivery(&task, &key, stored.version, &outgoing).await?;
                continue;
            };
            let (id, body) = (event_id(&delivery.event), delivery.event.to_string());
            let timestamp = now.0.div_euclid(1_000).to_string();
            let signed = format!("{id}.{timestamp}.{body}");
            let signature = STANDARD.encode(hmac_sha256(&webhook.secret, signed.as_bytes()));
            due.push(DueDelivery {
                member,
                url: webhook.url.clone(),
                id,
                timestamp,
                signature: format!("v1,{signature}"),
                body,
                task,
                key,
                version: stored.version,
                outgoing,
                delivery,
            });
        }
        Ok(due)
    }

    /// Notes what became of a try: it is done, or due again later, or given up.
    pub async fn settle_delivery(
        &self,
        due: &DueDelivery,
        outcome: DeliveryOutcome,
    ) -> Result<(), EngineError> {
        let (now, name) = (self.now().await?, &due.delivery.webhook);
        let message = match outcome {
            DeliveryOutcome::Delivered => {
                self.note_webhook(name, |webhook| webhook.failing = None).await?;
                return self.drop_delivery(&due.task, &due.key, due.version, &due.outgoing).await;
            }
            DeliveryOutcome::Unwanted => {
                let message = "the endpoint returned 410 Gone".to_owned();
                self.disable_webhook(name, now, message).await?;
                return self.drop_delivery(&due.task, &due.key, due.version, &due.outgoing).await;
            }
            DeliveryOutcome::Failed(message) => message,
        };
        let Some(pause) = PAUSES.get(due.delivery.failures as usize) else {
            let id = &due.id;
            tracing::warn!(webhook = name, id, message, "webhook delivery abandoned");
            let since = due.delivery.since;
            let silent = self.webhooks().await?.into_iter().any(|one| {
                one.name == *name && one.failing.is_some_and(|failing| failing.since <= since)
            });
            if silent {
                self.disable_webhook(name, now, message).await?;
            }
            return self.drop_delivery(&due.task, &due.key, due.version, &due.outgoing).await;
        };
        tracing::info!(webhook = name, id = due.id, message, "webhook delivery failed; retrying");
        self.note_webhook(name, |webhook| {
            let since = webhook.failing.as_ref().map_or(due.delivery.since, |old| old.since);
            webhook.failing = Some(WebhookFailure { since, message: message.clone() });
        })
        .await?;
        let delivery = Delivery { failures: due.delivery.failures + 1, ..due.delivery.clone() };
        let next = Record::Outgoing(delivery.outgoing(now.after(*pause)));
        let before = Record::Outgoing(due.outgoing.clone());
        let removed = entries(&due.task, &due.key, &before).into_iter().map(IndexChange::remove);
        let added = entries(&due.task, &due.key, &next).into_iter().map(IndexChange::add);
        let commit = self.new_commit(Scope::Task(due.task.clone()));
        let commit = commit.guard(due.key.field(), Some(due.version));
        let commit = commit.put(due.key.field(), next.encode());
        self.commit_raw(commit.change_indexes(removed.chain(added))).await?;
        Ok(())
    }

    async fn disable_webhook(
        &self,
        name: &str,
        now: Time,
        message: String,
    ) -> Result<(), EngineError> {
        tracing::warn!(
            webhook = name,
            message,
            "webhook disabled; enable it with `standfast webhook enable`"
        );
        self.note_webhook(name, |webhook| {
            let since = webhook.failing.as_ref().map_or(now, |old| old.since);
            webhook.failing = Some(WebhookFailure { since, message: message.clone() });
            webhook.disabled = true;
        })
        .await
    }

    async fn note_webhook(
        &self,
        name: &str,
        note: impl Fn(&mut Webhook),
    ) -> Result<(), EngineError> {
        self.change_webhooks(|all| all.iter_mut().find(|one| one.name == name).map(&note)).await?;
        Ok(())
    }

    async fn drop_delivery(
        &self,
        task: &TaskId,
        key: &Key,
        version: CommitId,
        outgoing: &Outgoing,
    ) -> Result<(), EngineError> {
        let gone = entries(task, key, &Record::Outgoing(outgoing.clone()));
        let commit = self.new_commit(Scope::Task(task.clone()));
        let commit = commit.guard(key.field(), Some(version)).remove(key.field());
        self.commit_raw(commit.change_indexes(gone.into_iter().map(IndexChange::remove))).await?;
        Ok(())
    }
}

fn event_id(event: &Value) -> String {
    event["id"].as_str().unwrap_or_default().to_owned()
}
