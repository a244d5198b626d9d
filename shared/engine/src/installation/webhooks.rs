//! Webhook subscriptions.
//!
//! The commit that clears a notification from the outbox creates a delivery for each subscriber, so
//! none is lost. Schedulers send deliveries and retry them with backoff for a day. A webhook that
//! fails for a whole day is disabled until an operator enables it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use standfast_domain::ids::Principal;
use standfast_domain::state::notification::Occurrence;
use standfast_domain::state::record::Outgoing;
use standfast_domain::time::Time;

use crate::ports::StoreError;

/// Webhooks of an installation: each notification is delivered to each that wants it.
pub const WEBHOOKS_MAX: usize = 50;
/// The record that holds them.
pub(crate) const FIELD: &str = "webhooks";

/// An address that is told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    /// Its name.
    pub name: String,
    /// Where it is told.
    pub url: String,
    /// What it is told; nothing: everything.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub events: BTreeSet<Occurrence>,
    /// Who made it.
    pub created_by: Principal,
    /// When.
    pub created_at: Time,
    /// The key of its signatures. Whoever signs must have it, so it is kept as it is.
    pub secret: Vec<u8>,
    /// Since when, and why, it has taken nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing: Option<WebhookFailure>,
    /// True if it is told nothing any more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
}

/// Why a webhook takes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebhookFailure {
    /// When it first failed after it had last worked.
    pub since: Time,
    /// How.
    pub message: String,
}

impl Webhook {
    /// True if it is to be told of this.
    pub fn wants(&self, occurrence: Occurrence) -> bool {
        !self.disabled && (self.events.is_empty() || self.events.contains(&occurrence))
    }
}

/// What stands against a new webhook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebhookConflict {
    /// There is one of that name.
    NameTaken,
    /// There are as many as there may be.
    TooMany,
}

/// A delivery as it is kept.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Delivery {
    /// The webhook's name.
    pub webhook: String,
    /// The event.
    pub event: Value,
    /// When it was first to be sent.
    pub since: Time,
    /// How often that has failed.
    #[serde(default)]
    pub failures: u32,
}

impl Delivery {
    /// Gives what is stored of it until it is due.
    pub fn outgoing(&self, due: Time) -> Outgoing {
        Outgoing { at: due, message: serde_json::to_value(self).expect("plain data") }
    }
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Vec<Webhook>, StoreError> {
    serde_json::from_slice(bytes)
        .map_err(|error| StoreError::Corrupt(format!("record `{FIELD}`: {error}")))
}

/// The webhooks as a process knows them, and since when.
pub(crate) type KnownWebhooks = Option<(Duration, Arc<Vec<Webhook>>)>;
