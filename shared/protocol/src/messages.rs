//! Messages that are addressed by a business key, and wait in a mailbox for their receiver.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

/// A signal that is addressed by key. With `keep` or `start`, it is stored until one task receives
/// it. Otherwise it goes to all tasks that are waiting for it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct MessageRequest {
    /// The signal's name. Omit it if `start` is a conversation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The business key, such as an order number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "crate::string_or_integer")]
    pub key: Option<String>,
    /// The deduplication ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "crate::string_or_integer")]
    pub id: Option<String>,
    /// The value that the wait returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Value>,
    /// How long it waits for its receiver, such as `1h`. With `start`, the default is seven days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<Value>,
    /// The principal whose tasks may receive it. Defaults to the sender.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// What to start if no open task has the key: a function's name, `{"function": NAME}` with
    /// options, or a plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Value>,
}

impl MessageRequest {
    /// Creates a signal without a payload.
    pub fn new(name: impl Into<String>, key: impl Into<String>) -> Self {
        Self { name: Some(name.into()), key: Some(key.into()), ..Self::default() }
    }
}

/// The result of sending a signal or message.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct MessageResponse {
    /// The tasks that have received it, or for which it waits.
    pub tasks: Vec<String>,
    /// Its position in its mailbox. Absent without `keep` and `start`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u64>,
    /// The status of the stored message, such as `waiting` or `delivered`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<String>,
    /// Whether it has started its task.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub started: bool,
    /// Why it has not reached a task that waits for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// Whether a message with this ID was already stored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

/// A stored message.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct MessageView {
    /// Its position in its mailbox, starting at 1. A turn has the number of its message.
    pub number: u64,
    /// The deduplication ID.
    pub id: String,
    /// The signal's name. Absent in a conversation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The business key.
    pub key: String,
    /// Its content.
    pub payload: Value,
    /// Whether its function has sensitive fields. If so, the whole payload is masked.
    #[serde(default, skip_serializing_if = "crate::is_false")]
    pub sensitive: bool,
    /// How an SDK has encoded the payload. Absent for plain JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    /// The sender.
    pub sent_by: String,
    /// The trigger that sent it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trigger: Option<String>,
    /// When it was stored.
    pub sent_at: String,
    /// `waiting`, `delivered`, `steered` into an earlier turn, `expired`, or `discarded` when its
    /// conversation was closed.
    pub status: String,
    /// The task that has received it, or for which it waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Whether it has started that task.
    pub started: bool,
    /// When a signal expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// Why a signal was not delivered, or why a turn was stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// Selects stored signals.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SignalQuery {
    /// `waiting` (the default) or `expired`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<String>,
    /// The `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// Up to 50 messages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct MessagePage {
    /// Signals, newest first, or the messages of a conversation in order.
    pub messages: Vec<MessageView>,
    /// The cursor of the next page of signals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}
