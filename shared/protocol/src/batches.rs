//! Submitting many tasks in one request.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::problem::Problem;
use crate::tasks::SubmitResponse;

/// Submits several tasks. Each is accepted or rejected independently.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct BatchRequest {
    /// The tasks to submit.
    pub tasks: Vec<BatchItem>,
}

/// One task of a batch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct BatchItem {
    /// The task's plan.
    pub plan: Value,
    /// Equivalent to the `Idempotency-Key` header of a single submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// The absolute path of the plan file's directory. Only a loopback API accepts it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_dir: Option<String>,
    /// The W3C trace context. The default is the request's `traceparent` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
}

/// The response to a batch submission.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BatchResponse {
    /// One result per task, in request order.
    pub results: Vec<BatchResult>,
}

/// Whether one task of a batch was accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BatchResult {
    /// The task was created, or already existed under its idempotency key.
    Submitted(SubmitResponse),
    /// The task was rejected.
    Problem(Problem),
}
