//! Signals: external events that tasks wait for.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// A signal. Later versions may add optional fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SignalRequest {
    /// The signal name, as declared in the plan.
    pub name: String,
    /// The correlation key, such as an order number. It must match the waiting step's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "crate::string_or_integer")]
    pub key: Option<String>,
    /// The deduplication ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The payload, which becomes the output of the waiting step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Value>,
}

/// The result of sending a signal to one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SignalTaskResponse {
    /// The task's ID.
    pub task: String,
    /// `taken` if a waiting step received the signal, `kept` if it was buffered, or `known` if it
    /// is a duplicate.
    pub became: String,
}

/// The result of broadcasting a signal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SignalResponse {
    /// The tasks that received the signal. Never empty.
    pub tasks: Vec<String>,
}
