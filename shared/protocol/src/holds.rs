//! Holds and the answers that resolve them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::fault::Fault;
use crate::states::{StepState, TaskState};

/// Whether the hold is an expected wait or needs intervention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum HoldClass {
    /// The hold ends when a timer fires or the awaited event occurs.
    Waiting,
    /// The hold needs an operator.
    Blocked,
}

/// The reason a task or step is on hold, and how to resolve it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HoldView {
    /// The step's ID. Absent for a task-level hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The hold reason, such as `failures`. New values may be added.
    pub reason: String,
    /// Whether the hold is an expected wait or needs intervention.
    pub class: HoldClass,
    /// A description of the hold.
    pub message: String,
    /// Validation errors in the steps that the handler tried to add, if they caused the hold. The
    /// pointers are relative to the attempt's outcome.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<Fault>,
    /// Identifies the hold. An answer that includes it is refused once another hold has replaced
    /// this one. Absent for an approval, which is identified by the digest of its request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// When the hold was opened.
    pub since: String,
    /// When the hold expires, if it has a deadline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<String>,
    /// The action taken at the deadline: `fail`, `skip`, `escalate` or `go_on`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub then: Option<String>,
    /// The principals, such as `user:ana`, or events that can resolve the hold. Never empty.
    pub ends_by: Vec<String>,
    /// The accepted answers. Empty if only a timer or event can resolve the hold.
    #[serde(default)]
    pub answers: Vec<AnswerView>,
    /// The side effect that caused the hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<HeldEffectView>,
    /// For `replay_mismatch`: the call that the code does not repeat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<String>,
    /// The recommended answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suggested: Option<String>,
}

/// The side effect that caused the hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HeldEffectView {
    /// The effect's name within the step.
    pub name: String,
    /// The idempotency key for the external system. It is stable across retries.
    pub key: String,
    /// For `effect_changed`: the request that was sent, as JSON of up to 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_request: Option<String>,
    /// For `effect_changed`: the request that the step would send, in the same form.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
}

/// One possible answer to a hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AnswerView {
    /// The answer, such as `retry`.
    pub answer: String,
    /// The CLI command that submits this answer.
    pub command: String,
    /// A description of what the answer does.
    pub effect: String,
}

/// An answer to a hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AnswerRequest {
    /// One of the hold's answers, such as `approve`, `reject`, `retry`, `skip` or `stop`. Any other
    /// value fails with `not_applicable` and a list of the accepted answers.
    pub answer: String,
    /// The reason to record in the task's history. At most 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// For `happened` and `not_happened`: the effect's name, if several effects are uncertain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<String>,
    /// For `happened`: the response from the external system, which becomes the step's output.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<serde_json::Value>,
}

impl AnswerRequest {
    /// Creates an answer without optional fields.
    pub fn new(answer: impl Into<String>) -> Self {
        Self { answer: answer.into(), note: None, effect: None, receipt: None }
    }
}

/// The result of answering a hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Answered)]
pub struct AnswerResponse {
    /// The task's ID.
    pub task: String,
    /// The step's ID. Absent for a task-level hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The accepted answer.
    pub answer: String,
    /// The task's current state.
    pub state: TaskState,
    /// The step's current state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step_state: Option<StepState>,
}
