//! Reads and signs due webhook deliveries, and records their outcomes.

use async_recursion::async_recursion as boxed;
use serde::Deserialize;
use standfast_domain::commit::{Commit, CommitId, IndexChange, Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::state::index::{DELIVERIES, OUTBOX, entries, parse_outbox_member, time_key};
use standfast_domain::state::record::{Header, Key, Record};
use standfast_domain::time::{Span, Time};

use super::Engine;
use crate::EngineError;
use crate::installation::webhooks::{
    Delivery, FIELD, OLD_KEYS_FIELD, Webhook, WebhookFailure, decode,
};
use crate::ports::{IndexRange, LoadRequest, StoreError};

/// The shortest delay after each failure. Together they last a little over a day.
const RETRY_DELAYS: [Span; 8] = [
    Span::from_secs(2),
    Span::from_secs(10),
    Span::from_secs(60),
    Span::from_secs(10 * 60),
    Span::from_secs(60 * 60),
    Span::from_secs(4 * 60 * 60),
    Span::from_secs(8 * 60 * 60),
    Span::from_secs(12 * 60 * 60),
];
/// The longest `Retry-After` that applies, so that a delivery still ends within two days.
const RETRY_AFTER_MAX: Span = Span::from_secs(60 * 60);
/// How long a webhook fails before it is disabled.
const FAILING_MAX: Span = Span::from_secs(24 * 60 * 60);
/// Consecutive failures that stand in for an abandoned delivery when disabling a webhook. Behind a
/// large backlog, no single delivery uses up its retries.
const STREAK_MAX: u32 = 100;

/// A signed delivery that is ready to be sent.
#[derive(Clone, Debug)]
pub struct DueDelivery {
    /// The webhook's URL.
    pub url: String,
    /// The event's ID, which is the same for every retry.
    pub id: String,
    /// When it was signed, in Unix seconds.
    pub timestamp: String,
    /// The signatures of the ID, timestamp and body.
    pub signature: String,
    pub body: String,
    /// The webhook's failure when the delivery was read.
    failing: Option<WebhookFailure>,
    stored: StoredDelivery,
}

#[derive(Clone, Debug)]
struct StoredDelivery {
    member: String,
    holder: TaskId,
    key: Key,
    version: CommitId,
    delivery: Delivery,
}

/// The result of one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeliveryOutcome {
    /// The receiver accepted the event.
    Delivered,
    /// The receiver unsubscribed with 410.
    Unwanted,
    /// The request failed and may be retried.
    Failed {
        message: String,
        /// The response's `Retry-After`.
        retry_after: Option<Span>,
    },
}

impl Engine {
    /// Reads and signs the delivery of an index entry. If there is nothing to send, because the
    /// entry is stale or its webhook is removed or disabled, deletes it and returns `None`.
    #[boxed]
    pub async fn due_delivery(&self, member: &str) -> Result<Option<DueDelivery>, EngineError> {
        let Some((due, holder, id)) = parse_outbox_member(member) else { return Ok(None) };
        let (key, scope) = (Key::Delivery(id), Scope::Task(holder.clone()));
        let fields = vec![FIELD.to_owned(), OLD_KEYS_FIELD.to_owned()];
        let loads = [
            LoadRequest { scope: Scope::Installation, fields },
            LoadRequest { scope: scope.clone(), fields: vec![key.field()] },
        ];
        let (now, loaded) = self.store().load(&loads).await?;
        let mut loaded = loaded.into_iter().flatten();
        let [webhooks, old_keys, record] = std::array::from_fn(|_| loaded.next().flatten());
        let found = record.map(|record| decode_delivery(&key, &record)).transpose()?;
        let Some((_, version, delivery)) = found.filter(|(at, ..)| *at == due) else {
            self.change_indexes(scope, vec![IndexChange::remove((DELIVERIES, member))]).await?;
            return Ok(None);
        };
        let stored = StoredDelivery { member: member.to_owned(), holder, key, version, delivery };
        let mut webhooks = decode(webhooks.as_ref(), old_keys.as_ref())?.into_iter();
        let Some(webhook) = webhooks.find(|it| it.name == stored.delivery.webhook && !it.disabled)
        else {
            self.end_delivery(&stored, "dropped").await?;
            return Ok(None);
        };
        let event = &stored.delivery.event;
        let (id, body) = (event["id"].as_str().unwrap_or_default().to_owned(), event.to_string());
        let timestamp = now.0.div_euclid(1_000).to_string();
        let signature = webhook.sign(&format!("{id}.{timestamp}.{body}"), now);
        let Webhook { url, failing, .. } = webhook;
        Ok(Some(DueDelivery { url, id, timestamp, signature, body, failing, stored }))
    }

    /// Deletes a delivery or schedules its retry. `streak` counts the webhook's consecutive
    /// failures before this request.
    #[boxed]
    pub async fn settle_delivery(
        &self,
        due: &DueDelivery,
        outcome: DeliveryOutcome,
        streak: u32,
    ) -> Result<(), EngineError> {
        let (now, stored) = (self.now().await?, &due.stored);
        let (name, failures) = (&stored.delivery.webhook, stored.delivery.failures);
        let (message, retry_after) = match outcome {
            DeliveryOutcome::Delivered => {
                if due.failing.is_some() {
                    self.update_webhook(name, |webhook| webhook.failing = None).await?;
                }
                return self.end_delivery(stored, "delivered").await;
            }
            DeliveryOutcome::Unwanted => {
                self.note_failure(name, now, "the endpoint returned 410 Gone", true).await?;
                return self.end_delivery(stored, "dropped").await;
            }
            DeliveryOutcome::Failed { message, retry_after } => (message, retry_after),
        };
        let delay = retry_delay(failures, retry_after, self.random()[0]);
        let has_failed_for_a_day =
            due.failing.as_ref().is_some_and(|it| now.since(it.since) >= FAILING_MAX);
        let disables = has_failed_for_a_day && (delay.is_none() || streak >= STREAK_MAX);
        if disables || due.failing.as_ref().is_none_or(|it| it.message != message) {
            self.note_failure(name, now, &message, disables).await?;
        }
        let Some(delay) = delay else {
            tracing::warn!(webhook = name, id = due.id, message, "webhook delivery abandoned");
            return self.end_delivery(stored, "abandoned").await;
        };
        tracing::info!(webhook = name, id = due.id, message, "webhook delivery failed; retrying");
        self.core.counters.webhook_deliveries.add("failed");
        let delivery = Delivery { failures: failures + 1, ..stored.delivery.clone() };
        let next = Record::Outgoing(delivery.outgoing(now.after(delay)));
        let added = entries(&stored.holder, &stored.key, &next).into_iter().map(IndexChange::add);
        let commit = self.unlist(stored).put(stored.key.field(), next.encode());
        self.commit_raw(commit.change_indexes(added)).await?;
        Ok(())
    }

    /// Returns whether a finished task has notifications in the outbox. Deleting it would lose
    /// them. Once they have left the outbox, their deliveries no longer depend on the task.
    #[boxed]
    pub async fn has_unsent_notifications(
        &self,
        task: &TaskId,
        header: &Header,
    ) -> Result<bool, EngineError> {
        let times = (time_key(header.created_at), time_key(header.changed_at.after(Span(1))));
        let all = IndexRange::first_page(task.partition(), OUTBOX).between(times);
        let mut next = Some(IndexRange { reverse: true, ..all });
        // Only a notification's ID is an event number.
        let is_own = |member: &String| {
            parse_outbox_member(member)
                .is_some_and(|(_, of, id)| of == *task && id.parse::<u64>().is_ok())
        };
        while let Some(range) = next {
            let page = self.read_page(&range).await?;
            if page.iter().any(is_own) {
                return Ok(true);
            }
            next = range.next_page(&page);
        }
        Ok(false)
    }

    async fn note_failure(
        &self,
        name: &str,
        now: Time,
        message: &str,
        disables: bool,
    ) -> Result<(), EngineError> {
        if disables {
            let advice = "webhook disabled; enable it with `standfast webhook enable`";
            tracing::warn!(webhook = name, error = message, "{advice}");
        }
        self.update_webhook(name, |webhook| {
            let since = webhook.failing.as_ref().map_or(now, |old| old.since);
            webhook.failing = Some(WebhookFailure { since, message: message.to_owned() });
            webhook.disabled |= disables;
        })
        .await
    }

    async fn update_webhook(
        &self,
        name: &str,
        update: impl Fn(&mut Webhook),
    ) -> Result<(), EngineError> {
        self.change_webhooks(|all| all.iter_mut().find(|it| it.name == name).map(&update)).await?;
        Ok(())
    }

    async fn end_delivery(
        &self,
        stored: &StoredDelivery,
        outcome: &'static str,
    ) -> Result<(), EngineError> {
        self.commit_raw(self.unlist(stored).remove(stored.key.field())).await?;
        self.core.counters.webhook_deliveries.add(outcome);
        Ok(())
    }

    /// Starts a commit that removes a delivery's index entry, unless its record has changed.
    fn unlist(&self, stored: &StoredDelivery) -> Commit {
        self.new_commit(Scope::Task(stored.holder.clone()))
            .guard(stored.key.field(), Some(stored.version))
            .change_indexes([IndexChange::remove((DELIVERIES, &stored.member))])
    }
}

/// Returns a record's due time, version and delivery.
fn decode_delivery(
    key: &Key,
    stored: &StoredRecord,
) -> Result<(Time, CommitId, Delivery), StoreError> {
    let corrupt = |text: String| StoreError::Corrupt(format!("{}: {text}", key.field()));
    let record = Record::decode(key, &stored.bytes).map_err(|error| corrupt(error.to_string()))?;
    let Record::Outgoing(outgoing) = record else {
        return Err(corrupt("expected a delivery".to_owned()));
    };
    let delivery = Delivery::deserialize(&outgoing.message);
    Ok((outgoing.at, stored.version, delivery.map_err(|error| corrupt(error.to_string()))?))
}

/// Returns the delay after a failure, or `None` if no retry is left. Jitter adds up to a quarter,
/// so that deliveries that failed together do not return together.
fn retry_delay(failures: u32, retry_after: Option<Span>, random: u8) -> Option<Span> {
    let requested = retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
    let Span(delay) = requested.max(*RETRY_DELAYS.get(failures as usize)?);
    Some(Span(delay + delay / 4 * u64::from(random) / u64::from(u8::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_waits_for_backoff_or_retry_after_plus_jitter() {
        for (failures, retry_after, random, seconds) in [
            (2, None, 0, Some(60)),
            (2, None, 255, Some(75)),
            (2, Some(1), 0, Some(60)),
            (0, Some(120), 0, Some(120)),
            (0, Some(120), 255, Some(150)),
            (0, Some(u64::MAX), 0, Some(3_600)),
            (8, Some(120), 0, None),
        ] {
            let delay = retry_delay(failures, retry_after.map(Span::from_secs), random);
            assert_eq!(delay, seconds.map(Span::from_secs), "{failures} {retry_after:?}");
        }
    }

    #[test]
    fn the_retries_outlast_the_time_that_disables_a_webhook() {
        assert!(RETRY_DELAYS.iter().map(|delay| delay.0).sum::<u64>() > FAILING_MAX.0);
    }
}
