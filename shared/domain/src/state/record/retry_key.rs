//! The idempotency keys that failed calls leave to their retries.
//!
//! A call can fail although its `idempotent` effect has happened. If the code then makes the same
//! request in a new call, the provider must see the same key.

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Effects, Key, Record, StepStatus};
use crate::canonical::digest_hex;
use crate::ids::{StepId, TaskId};
use crate::state::hold::Hold;
use crate::state::superseded::{SupersededEffect, shard_of_text};
use crate::time::{Span, Time};

/// The number of keys that pass to the next turn or generation. One event lists them.
pub(crate) const CARRIED_KEYS_MAX: usize = 1_000;
/// The age up to which they pass, so that a long conversation does not accumulate them.
pub(crate) const CARRIED_KEY_AGE_MAX: Span = Span::from_secs(30 * 24 * 3600);

/// The key of an effect whose outcome was unknown when its call failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryKey {
    pub request: RequestId,
    /// Identifies the call's arguments, if its request also has captured values. The key is then
    /// listed under both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub args: Option<RequestId>,
    pub request_sha256: String,
    pub key: String,
    /// The task and step of the call.
    pub task: TaskId,
    pub step: StepId,
    /// When the call failed.
    pub at: Time,
    /// Where the call failed; `None` in a later turn or generation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<FailedCall>,
}

impl RetryKey {
    /// Returns the records that list it.
    pub(crate) fn records(&self) -> impl Iterator<Item = Key> {
        self.args.iter().chain([&self.request]).map(RequestId::record)
    }
}

/// The journal entry of a call that has settled without succeeding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedCall {
    pub function: StepId,
    /// Its position in the function's journal.
    pub position: u32,
}

/// A digest of a handler, the name of one of its effects, and that effect's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestId(String);

impl RequestId {
    pub(crate) fn new(handler: &str, name: &str, request_sha256: &str) -> Self {
        const CHARS: usize = 32;
        Self(digest_hex(&json!([handler, name, request_sha256]))[..CHARS].to_owned())
    }

    /// Returns the record that lists the request's keys.
    pub(crate) fn record(&self) -> Key {
        Key::RetryKeys(shard_of_text(&self.0))
    }
}

impl SupersededEffect {
    pub(crate) fn needs_retry_keys_format(&self) -> bool {
        self.is_retry || self.args_sha256.is_some()
    }

    pub(crate) fn request_id(&self) -> RequestId {
        RequestId::new(&self.handler, &self.name, &self.request_sha256)
    }
}

impl Hold {
    pub(crate) fn needs_retry_keys_format(&self) -> bool {
        self.repeats.as_deref().is_some_and(SupersededEffect::needs_retry_keys_format)
    }

    /// Returns true if the held call has the arguments of a failed one whose outcome was unknown.
    /// `keep` then gets the result from the provider, under the earlier key.
    pub fn may_be_retry(&self) -> bool {
        self.repeats.as_ref().is_some_and(|it| it.args_sha256.is_some() && it.receipt.is_none())
    }
}

impl Record {
    /// Returns true if it contains something that [`super::RETRY_KEYS_FORMAT`] introduced.
    pub(super) fn needs_retry_keys_format(&self) -> bool {
        let has_retry = |effects: &Effects| effects.values().any(|it| it.is_retry || it.is_moved());
        match self {
            Self::RetryKeys(_) => true,
            Self::Header(header) => header.retry_keys > 0,
            Self::Effects(effects) => has_retry(effects),
            Self::Inherited(step) => has_retry(&step.effects),
            Self::Superseded(list) => {
                list.effects.iter().any(SupersededEffect::needs_retry_keys_format)
            }
            Self::Step(state) => {
                matches!(&state.status, StepStatus::Held { hold } if hold.needs_retry_keys_format())
            }
            _ => false,
        }
    }
}
