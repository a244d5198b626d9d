//! Outbox messages, stored with a commit and sent afterwards.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::time::Time;

/// An entry of the outbox. It is written with the commit whose consequence it is, and removed
/// once the message is known to have arrived; no decision reads it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outgoing {
    /// When it was committed, by the store's clock; set by the decision that promised it. The
    /// sweep goes by age.
    pub at: Time,
    /// What is sent and where to, as the engine wrote it; opaque here.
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
