//! Steps that a person does instead of a worker, and questions that go to somebody else.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::states::TaskState;
use crate::steps::StepState;

/// Body of a take: a person does the step instead of a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TakeRequest {
    /// The reason, stored in the history; at most [`crate::limits::NOTE_BYTES_MAX`] bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Body of an escalation: somebody else is asked too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EscalateRequest {
    /// Who: `user:ben`, `group:finance`.
    pub to: String,
    /// The reason, stored in the history; at most [`crate::limits::NOTE_BYTES_MAX`] bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Where step and task stand after a person has changed who does what.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StepChangeResponse {
    /// The task's id.
    pub task: String,
    /// The step.
    pub step: String,
    /// False if it was so already.
    pub changed: bool,
    /// The task's state.
    pub state: TaskState,
    /// The step's state.
    pub step_state: StepState,
}
