//! The idempotency keys that failed calls leave to their retries.
//!
//! A call can fail although its `idempotent` effect has happened. If the code then makes the same
//! request in a new call, the provider must see the same key.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Call, EffectClass, Key, StepState};
use crate::canonical::digest_hex;
use crate::ids::{StepId, TaskId};
use crate::state::hold::Hold;
use crate::state::superseded::{RetryHold, SupersededEffect, shard_of_text};
use crate::time::{Span, Time};

/// The number of keys that are copied to the next turn or generation. One event lists them, so a
/// task with more becomes a [`KeySource`].
pub(crate) const CARRIED_KEYS_MAX: usize = 1_000;
/// The age up to which they pass, so that a long conversation does not accumulate them.
pub(crate) const CARRIED_KEY_AGE_MAX: Span = Span::from_secs(30 * 24 * 3600);

/// Begins the advice of a hold whose earlier effect has no receipt. Stored holds contain it.
const NO_RESPONSE: &str = "No response was stored";

/// The key of an effect that a failed call has sent, or may have.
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
    /// Where the call failed, if that was in the task that lists the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<FailedCall>,
    /// The call whose child task has passed the key up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub child_call: Option<StepId>,
    /// The effect's class, unless that is `idempotent`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<EffectClass>,
    /// Describes the call in other tasks, which may outlive its definition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<Box<CallSummary>>,
    /// Why a retry cannot take the key without a decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<RetryHold>,
    /// Whether the call has succeeded, in or below a child task or turn that has not returned.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_succeeded: bool,
}

/// What relates the effects of two calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallSummary {
    /// The call's handler, or the kind of its child task.
    pub target: String,
    /// Short digests of the strings and numbers in its request. Empty if any value may be there.
    pub values: BTreeSet<String>,
}

/// Another task whose retry keys a task reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeySource {
    pub task: TaskId,
    /// Its call that leads to the reader. Without one, a retry is always held.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<StepId>,
    /// When its keys expire. `None` for an ancestor without keys, below one that has some.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys_until: Option<Time>,
}

impl RetryKey {
    /// Creates the key of a ledger entry that `reader` has read.
    pub(crate) fn of_entry(entry: &SupersededEffect, reader: &TaskId, at: Time) -> Self {
        let (task, step) = entry.sent_by(reader);
        let args = entry.args_sha256.as_ref();
        Self {
            request: entry.request_id(),
            args: args.map(|args| RequestId::new(&entry.handler, &entry.name, args)),
            request_sha256: entry.request_sha256.clone(),
            key: entry.key.clone(),
            task: task.clone(),
            step: step.clone(),
            at,
            call: None,
            child_call: None,
            class: Some(entry.class).filter(|it| *it != EffectClass::Idempotent),
            summary: None,
            hold: entry.retry_hold.clone(),
            has_succeeded: false,
        }
    }

    /// Returns the call of the listing task whose result told the code of the failure.
    pub(crate) fn reported_by(&self) -> Option<&StepId> {
        self.call.as_ref().map(|_| &self.step).or(self.child_call.as_ref())
    }

    pub(crate) fn holder(&self) -> KeyHolder {
        KeyHolder::new(&self.task, &self.step, &self.key)
    }

    /// Returns the records that list it.
    pub(crate) fn records(&self) -> impl Iterator<Item = Key> {
        self.args.iter().chain([&self.request]).map(RequestId::record)
    }
}

/// A digest of a key, and of the call that last sent it. It names an entry of a task's
/// [matches](crate::state::superseded::Matched), which other tasks of the job can write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyHolder(pub(crate) String);

impl KeyHolder {
    pub(crate) fn new(task: &TaskId, step: &StepId, key: &str) -> Self {
        const CHARS: usize = 20;
        Self(digest_hex(&json!([task, step, key]))[..CHARS].to_owned())
    }

    pub(crate) fn record(&self) -> Key {
        Key::Matched(shard_of_text(&self.0))
    }
}

/// The journal entry of a call that has settled without succeeding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedCall {
    pub function: StepId,
    /// Its position in the function's journal.
    pub position: u32,
}

/// When a function's code stopped waiting for a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallEnd {
    /// The position of its result in the journal.
    pub position: Option<u32>,
    /// The number of its cancellation. The code continues without waiting for that result.
    pub cancellation: Option<u32>,
}

impl CallEnd {
    pub(crate) fn of(state: &StepState) -> Self {
        let cancellation = state.cancellation.filter(|(round, _)| *round == state.round);
        Self {
            position: state.position.filter(|_| state.is_settled()),
            cancellation: cancellation.map(|it| it.1),
        }
    }

    /// Returns true if the code made a call afterwards.
    pub(crate) fn precedes(self, call: &Call) -> bool {
        self.position.is_some_and(|it| it < call.seen)
            || self.cancellation.is_some_and(|it| it <= call.cancellations)
    }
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
    pub(crate) fn request_id(&self) -> RequestId {
        RequestId::new(&self.handler, &self.name, &self.request_sha256)
    }
}

impl Hold {
    /// Returns true if the held call has the arguments of a failed one whose outcome was unknown.
    /// `keep` then gets the result from the provider, under the earlier key.
    pub fn may_be_retry(&self) -> bool {
        let (Some(held), Some(earlier)) = (&self.effect, &self.repeats) else { return false };
        (earlier.args_sha256.is_some() || earlier.retry_hold.is_some())
            && earlier.receipt.is_none()
            && earlier.class == EffectClass::Idempotent
            && earlier.name == held.name
    }

    /// Returns true if `keep` sends nothing, although the earlier effect may not have happened.
    /// Its entry does not show that, because the receipt may be in another task.
    pub fn repeats_unconfirmed_effect(&self) -> bool {
        let is_unconfirmed = |it: &SupersededEffect| it.receipt.is_none() && !it.is_manual;
        self.repeats.as_deref().is_some_and(is_unconfirmed) && self.message.contains(NO_RESPONSE)
    }

    /// Says how to choose between `keep` and `send_also`, where the requests do not decide that.
    pub fn repeat_advice(&self, task: &TaskId, has_receipt: bool) -> Option<String> {
        let earlier = self.repeats.as_deref()?;
        if has_receipt || self.may_be_retry() {
            return earlier.retry_hold.as_ref().map(RetryHold::advice);
        }
        let (task, step) = earlier.sent_by(task);
        Some(format!(
            "{NO_RESPONSE}: check the target system for key {}, and answer `send_also` if it did \
             not happen or was reversed. `keep` sends nothing, and the step's result is then null, \
             unless you first run `standfast answer {task}/{step} happened --receipt JSON`",
            earlier.key
        ))
    }

    /// Returns true if only an operator can tell a retry from a new request.
    pub(crate) fn has_retry_hold(&self) -> bool {
        self.repeats.as_ref().is_some_and(|it| it.retry_hold.is_some())
    }
}
