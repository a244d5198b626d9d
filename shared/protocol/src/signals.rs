//! Signals: what other programs tell tasks that wait for it.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// A signal. Later versions may add optional fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SignalRequest {
    /// Its name, as in the plan.
    pub name: String,
    /// What it is about, such as an order's number. It must be the one that the step names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The deduplication ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The output of the step that waits for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Value>,
}

/// What became of a signal to one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SignalTaskResponse {
    /// The task.
    pub task: String,
    /// `taken` by a step that waited, `kept` until one does, or `known` since it came before.
    pub became: String,
}

/// What became of a signal to all that wait for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SignalResponse {
    /// The tasks that have taken it; at least one.
    pub tasks: Vec<String>,
}
