//! The record of a `once` key, which all tasks of an app and tenant share.
//!
//! It names the only attempt that may start under the key. What that attempt and its predecessors
//! have sent is in their task, and is copied here only before that task is deleted.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::partition_of;
use crate::canonical::digest_of;
use crate::ids::{AppName, Partition, StepId, TaskId, Tenant};
use crate::time::{Span, Time};

/// The digest of a key and its scope. The key itself may be personal data, and outlives a purge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnceKey(pub String);

impl OnceKey {
    pub fn new(app: Option<&AppName>, tenant: Option<&Tenant>, key: &str) -> Self {
        Self(digest_of(&(app, tenant, key)))
    }

    /// Returns the name of its record.
    pub fn field(&self) -> String {
        format!("once/{}", self.0)
    }

    pub fn partition(&self) -> Partition {
        partition_of(&self.field())
    }
}

/// Identifies an attempt that has yet to be claimed. A step never returns to an earlier ticket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnceTicket {
    pub task: TaskId,
    /// When the task was created, because another one can have its ID after its deletion.
    pub created_at: Time,
    pub step: StepId,
    pub epoch: u32,
    pub round: u32,
    pub attempt: u32,
    /// Digest of the step's `once` and request, from which its key follows.
    pub terms_sha256: String,
}

/// Proves that a key's record names an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OncePermit {
    pub key: OnceKey,
    pub ticket: OnceTicket,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnceRecord {
    /// Increases with each change, which orders the copies in the recovery log.
    pub changed_at: Time,
    /// `None` once its task has been deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<OnceHolder>,
    /// An effect that the holder's task has no record of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent: Option<SentMark>,
}

/// The step that has last acquired a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnceHolder {
    pub ticket: OnceTicket,
    /// The job under which the recovery log lists its effects.
    pub job: TaskId,
    pub handler: String,
    pub request_sha256: String,
    /// How long its effect keeps the key. `None`: for ever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period: Option<Span>,
    /// The first generation of each effect of the step that falls under this key, if it is not 1.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub generations: BTreeMap<String, u32>,
    /// The idempotency key of an idempotent step, whose claim is its intent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim_key: Option<String>,
}

/// The fact that an effect was sent, or may have been.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentMark {
    /// Its idempotency key.
    pub key: String,
    /// When the `once` key becomes free. `None`: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Time>,
    /// True if a restore has lost the claim of the holder, which may resend it under `key`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lost_claim: bool,
}

impl OnceRecord {
    /// Returns the `changed_at` of the record that replaces this one.
    pub fn next_change(&self, now: Time) -> Time {
        now.max(self.changed_at.after(Span(1)))
    }
}

impl SentMark {
    pub fn has_expired(&self, now: Time) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}
