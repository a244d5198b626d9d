//! Taking over steps manually and adding approvers.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::states::TaskState;
use crate::steps::StepState;

/// A request to perform a step manually instead of on a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TakeRequest {
    /// The reason to record in the task's history. At most 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A request to add an approver to a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EscalateRequest {
    /// The principal to add, such as `user:ben` or `group:finance`.
    pub to: String,
    /// The reason to record in the task's history. At most 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The result of taking over or escalating a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StepChangeResponse {
    /// The task's ID.
    pub task: String,
    /// The step's ID.
    pub step: String,
    /// Whether the request changed anything.
    pub changed: bool,
    /// The task's state.
    pub state: TaskState,
    /// The step's state.
    pub step_state: StepState,
}
