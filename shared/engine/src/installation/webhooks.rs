//! Webhook subscriptions, their signing keys and their pending deliveries.
//!
//! A notification leaves the outbox only after a delivery is stored for each subscriber. Schedulers
//! send deliveries and retry them with backoff for a day. A webhook that fails for a whole day is
//! disabled until an operator enables it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use standfast_domain::commit::StoredRecord;
use standfast_domain::ids::Principal;
use standfast_domain::state::notification::Occurrence;
use standfast_domain::state::record::Outgoing;
use standfast_domain::time::{Span, Time};

use crate::installation::hmac::hmac_sha256;
use crate::ports::StoreError;

/// The maximum number of webhooks per installation. Each notification is stored once per
/// subscriber.
pub const WEBHOOKS_MAX: usize = 50;
/// How long the old key keeps signing after a rotation, unless the operator overrides it.
pub const OVERLAP_DEFAULT: Span = Span::from_secs(24 * 60 * 60);
/// The longest overlap. A key that signs for longer is not being retired.
pub const OVERLAP_MAX: Span = Span::from_secs(30 * 24 * 60 * 60);
/// The maximum number of old keys per webhook. Each adds a signature to every request.
pub const OLD_KEYS_MAX: usize = 4;
/// The record that holds all webhooks.
pub(crate) const FIELD: &str = "webhooks";
/// The record that holds their old keys.
pub(crate) const OLD_KEYS_FIELD: &str = "webhook-keys";

/// An HTTP endpoint that receives events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    pub name: String,
    pub url: String,
    /// The subscribed events. Empty means all.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub events: BTreeSet<Occurrence>,
    pub created_by: Principal,
    pub created_at: Time,
    /// The current signing key. Signing needs the key itself, so it is not hashed.
    pub secret: Vec<u8>,
    /// The keys that rotations have replaced, newest first.
    #[serde(skip)]
    pub old_keys: Vec<OldKey>,
    /// Set while its deliveries fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing: Option<WebhookFailure>,
    /// Whether delivery has stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
}

/// A replaced signing key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldKey {
    pub secret: Vec<u8>,
    /// When it stops signing.
    pub expires_at: Time,
}

/// An entry of [`OLD_KEYS_FIELD`].
#[derive(Serialize, Deserialize)]
struct StoredKeys {
    webhook: String,
    /// Distinguishes a later webhook with the same name.
    created_at: Time,
    keys: Vec<OldKey>,
}

/// Why a webhook's deliveries fail.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebhookFailure {
    /// The first failure after the last success.
    pub since: Time,
    /// The latest error.
    pub message: String,
}

/// Why a webhook cannot be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebhookConflict {
    /// A webhook with this name exists.
    NameTaken,
    /// There are [`WEBHOOKS_MAX`] webhooks.
    TooMany,
}

/// Why a key cannot be rotated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RotationError {
    /// The webhook does not exist.
    NotFound,
    /// [`OLD_KEYS_MAX`] old keys still sign.
    TooManyKeys,
}

impl Webhook {
    /// Returns whether it receives this event.
    pub fn wants(&self, occurrence: Occurrence) -> bool {
        !self.disabled && (self.events.is_empty() || self.events.contains(&occurrence))
    }

    /// Returns the old keys that still sign.
    pub fn valid_old_keys(&self, now: Time) -> impl Iterator<Item = &OldKey> {
        self.old_keys.iter().filter(move |key| key.expires_at > now)
    }

    /// Returns the `webhook-signature` header: one Standard Webhooks signature per valid key.
    pub(crate) fn sign(&self, content: &str, now: Time) -> String {
        let old = self.valid_old_keys(now).map(|key| &key.secret);
        let signatures = std::iter::once(&self.secret)
            .chain(old)
            .map(|key| format!("v1,{}", STANDARD.encode(hmac_sha256(key, content.as_bytes()))));
        Vec::from_iter(signatures).join(" ")
    }

    /// Replaces the key. No earlier key signs for longer than `overlap`, so zero revokes them all.
    pub(crate) fn rotate(
        &mut self,
        secret: Vec<u8>,
        now: Time,
        overlap: Span,
    ) -> Result<(), RotationError> {
        let end = now.after(overlap);
        let mut keys = vec![OldKey { secret: self.secret.clone(), expires_at: end }];
        let shorten = |key: &OldKey| OldKey { expires_at: key.expires_at.min(end), ..key.clone() };
        keys.extend(self.old_keys.iter().map(shorten));
        keys.retain(|key| key.expires_at > now);
        if keys.len() > OLD_KEYS_MAX {
            return Err(RotationError::TooManyKeys);
        }
        (self.secret, self.old_keys) = (secret, keys);
        Ok(())
    }
}

/// A stored delivery.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Delivery {
    /// The webhook's name.
    pub webhook: String,
    /// The event.
    pub event: Value,
    /// When it was first due.
    pub since: Time,
    /// The number of failed requests.
    #[serde(default)]
    pub failures: u32,
}

impl Delivery {
    /// Returns the record that is stored until it is due.
    pub fn outgoing(&self, due: Time) -> Outgoing {
        Outgoing { at: due, message: serde_json::to_value(self).expect("plain data") }
    }
}

/// Returns the ID of a delivery, which is also the end of its index entry.
pub(crate) fn delivery_id(sequence: u64, webhook: &str) -> String {
    format!("{sequence}.{webhook}")
}

/// Returns the name of the webhook that an entry of the `deliveries` index is for.
pub fn webhook_of(member: &str) -> &str {
    member.split_once('.').map_or("", |(_, name)| name)
}

/// Decodes the records [`FIELD`] and [`OLD_KEYS_FIELD`].
pub(crate) fn decode(
    webhooks: Option<&StoredRecord>,
    old_keys: Option<&StoredRecord>,
) -> Result<Vec<Webhook>, StoreError> {
    let mut webhooks: Vec<Webhook> = decode_list(FIELD, webhooks)?;
    for stored in decode_list::<StoredKeys>(OLD_KEYS_FIELD, old_keys)? {
        let mut owners = webhooks.iter_mut().filter(|it| it.created_at == stored.created_at);
        if let Some(owner) = owners.find(|it| it.name == stored.webhook) {
            owner.old_keys = stored.keys;
        }
    }
    Ok(webhooks)
}

fn decode_list<T: DeserializeOwned>(
    field: &str,
    stored: Option<&StoredRecord>,
) -> Result<Vec<T>, StoreError> {
    let Some(stored) = stored else { return Ok(Vec::new()) };
    serde_json::from_slice(&stored.bytes)
        .map_err(|error| StoreError::Corrupt(format!("record `{field}`: {error}")))
}

/// Encodes [`OLD_KEYS_FIELD`] without expired keys. Returns `None` if it would be empty.
pub(crate) fn encode_old_keys(webhooks: &[Webhook], now: Time) -> Option<Vec<u8>> {
    let stored = webhooks.iter().map(|webhook| StoredKeys {
        webhook: webhook.name.clone(),
        created_at: webhook.created_at,
        keys: webhook.valid_old_keys(now).cloned().collect(),
    });
    let stored = Vec::from_iter(stored.filter(|it| !it.keys.is_empty()));
    (!stored.is_empty()).then(|| serde_json::to_vec(&stored).expect("plain data"))
}

/// A process's cached webhooks, and when they were read.
pub(crate) type KnownWebhooks = Option<(Duration, Arc<Vec<Webhook>>)>;

#[cfg(test)]
mod tests {
    use standfast_domain::commit::CommitId;

    use super::*;

    const RELEASED: &str = concat!(
        r#"[{"name":"a.b","url":"https://receiver.example/","created_by":"user:local","#,
        r#""created_at":5,"secret":[1]}]"#,
    );

    fn record(bytes: impl Into<Vec<u8>>) -> StoredRecord {
        StoredRecord { version: CommitId(1), bytes: bytes.into() }
    }

    fn webhook() -> Webhook {
        decode(Some(&record(RELEASED)), None).unwrap().remove(0)
    }

    #[test]
    fn the_old_key_signs_until_the_overlap_ends() {
        let mut rotated = webhook();
        rotated.rotate(vec![2], Time(100), Span(50)).unwrap();
        let old = webhook().sign("body", Time(0));
        let new = Webhook { secret: vec![2], ..webhook() }.sign("body", Time(0));
        assert_eq!(rotated.sign("body", Time(149)), format!("{new} {old}"));
        assert_eq!(rotated.sign("body", Time(150)), new);
    }

    #[test]
    fn repeated_rotations_keep_the_first_key_until_one_revokes_it() {
        let mut webhook = webhook();
        for key in 2..=5 {
            webhook.rotate(vec![key], Time(0), Span(50)).unwrap();
        }
        assert_eq!(webhook.rotate(vec![6], Time(0), Span(50)), Err(RotationError::TooManyKeys));
        assert_eq!((&webhook.secret, &webhook.old_keys[3].secret), (&vec![5], &vec![1]));
        webhook.rotate(vec![6], Time(0), Span(0)).unwrap();
        assert_eq!((webhook.secret, webhook.old_keys), (vec![6], vec![]));
    }

    #[test]
    fn a_rotation_keeps_the_released_form_of_the_record() {
        let mut all = vec![webhook()];
        all[0].rotate(vec![2], Time(0), Span(50)).unwrap();
        let stored = serde_json::to_string(&all).unwrap();
        assert_eq!(stored, RELEASED.replace("[1]", "[2]"));
        let keys = record(encode_old_keys(&all, Time(0)).unwrap());
        assert_eq!(decode(Some(&record(stored.clone())), Some(&keys)).unwrap(), all);
        assert_eq!(encode_old_keys(&all, Time(50)), None);

        let recreated = record(stored.replace(":5,", ":6,"));
        assert_eq!(decode(Some(&recreated), Some(&keys)).unwrap()[0].old_keys, []);
    }

    #[test]
    fn an_index_entry_names_its_webhook() {
        let member = format!("000000000000001|t00-0000000000000|{}", delivery_id(7, "a.b"));
        assert_eq!(webhook_of(&member), "a.b");
    }
}
