//! Outbox messages, stored with a commit and sent afterwards.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::time::Time;

/// An outbox entry. It is written in the commit that causes it, and removed once its delivery is
/// confirmed. No rule reads it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outgoing {
    /// When it was committed, by the store's clock; set by the decision that created it. The sweep
    /// selects entries by age.
    pub at: Time,
    /// The message and its destination, as the engine encoded them. Opaque to the domain.
    pub message: Value,
}

/// Queues that receive one task's result. A publisher adds one each time it restarts with a new
/// private queue, so the oldest are dropped.
pub const RESULT_QUEUES_MAX: usize = 16;

/// A publisher's queue for the result of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultQueue {
    /// The queue's name.
    pub queue: String,
    /// Copied to each message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub correlation_id: Option<String>,
}

/// An outbox message that delivers the task's result, which is read when the message is sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultDelivery {
    /// The recipient.
    pub result_to: ResultRecipient,
}

/// The recipient of a [`ResultDelivery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResultRecipient {
    /// A publisher.
    Queue(ResultQueue),
    /// The parent task, if this one is blocked. The end of a child task goes through the inbox.
    Parent,
}
