//! The request that completes an attempt.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::claims::Outcome;
use crate::results::ErrorDetails;

/// Completes an attempt with its outcome and cost.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Complete)]
#[non_exhaustive]
pub struct Completion {
    /// The worker's ID.
    pub worker: String,
    /// The attempt number.
    pub attempt: u32,
    /// The task's epoch.
    pub epoch: u32,
    /// Whether the attempt succeeded or failed.
    pub outcome: Outcome,
    /// The attempt's cost by meter: `usd` in dollars, and any other that a lease may limit, such
    /// as `tokens`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, f64>)]
    pub cost: BTreeMap<String, Value>,
    /// With a failed outcome: the exception that the handler raised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorDetails>,
    /// With a successful outcome: sets the task's result, which may be `null`.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub result: Option<Value>,
}

impl Completion {
    /// Creates a completion without cost, error details or task result.
    pub fn new(worker: impl Into<String>, attempt: u32, epoch: u32, outcome: Outcome) -> Self {
        let (worker, cost) = (worker.into(), BTreeMap::new());
        Self { worker, attempt, epoch, outcome, cost, error: None, result: None }
    }
}

/// Distinguishes `null` from an absent field.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}
