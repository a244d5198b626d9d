//! Rewinding a task and correcting its values.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::tasks::TaskState;

/// Query parameters for a rewind preview.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct RewindQuery {
    /// The first step to rerun, or a checkpoint number or name to rerun everything after it.
    /// Defaults to the failed steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// A confirmed side effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RewoundEffect {
    /// The step's ID.
    pub step: String,
    /// The effect's name.
    pub name: String,
    /// Whether the effect is undone and then performed again. Otherwise it is kept: an identical
    /// request returns the stored receipt, and a different one holds the step with
    /// `effect_changed`.
    #[serde(default)]
    pub undone: bool,
    /// Whether its step has an `undo`.
    #[serde(default)]
    pub can_undo: bool,
}

/// How to handle the child tasks of a rewound step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TasksChoice {
    /// Cancel unfinished child tasks, then start all of them again.
    #[default]
    Stop,
    /// Detach unfinished child tasks and let them continue, then start all of them again.
    Keep,
    /// Reuse the existing child tasks, restarting only those that did not complete.
    Adopt,
}

/// The child tasks of a rewound step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RewoundTasks {
    /// The step's ID.
    pub step: String,
    /// The number of child tasks.
    pub total: u32,
    /// The number of unfinished child tasks, detached tasks and successors.
    pub open: u32,
    /// How the child tasks are handled. A restarted task does not repeat its predecessor's side
    /// effects.
    pub choice: TasksChoice,
    /// The task that the step continued as. It is cancelled with all later generations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<String>,
    /// The number of side effects that these tasks and their descendants have confirmed.
    #[serde(default)]
    pub effects: u32,
    /// The number of these tasks that a person has cancelled. They run again only if the rewind
    /// names this step.
    #[serde(default)]
    pub cancelled: u32,
    /// The number of later turns of the task's conversation. Their messages are handled again.
    #[serde(default)]
    pub turns: u32,
}

/// A preview of a rewind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RewindPlan {
    /// Steps that run again.
    pub steps: Vec<String>,
    /// Added steps that are withdrawn, because the step that added them runs again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withdrawn: Vec<String>,
    /// The functions among `steps` that keep their calls, except the `withdrawn` ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resumed: Vec<String>,
    /// Cleanup calls that have run. A resumed function may use something that they released.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cleaned_up: Vec<String>,
    /// The waits whose signals are discarded. Send those again, with new deduplication IDs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub signals: Vec<String>,
    /// The steps among `steps` that will wait for a new approval before they run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approvals: Vec<String>,
    /// The number of unaffected steps.
    pub kept: u32,
    /// The confirmed side effects of `steps` and `withdrawn`.
    pub effects: Vec<RewoundEffect>,
    /// The child tasks of `steps`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<RewoundTasks>,
    /// Forks that inherited an effect that is undone. They keep its receipt and do not resend it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forks: Vec<String>,
    /// Whether the rewind reopens a finished task.
    pub reopens: bool,
    /// The preview's digest, to pass in the rewind request.
    pub digest: String,
}

/// A replacement for a step's output.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CorrectedOutput {
    /// The step's ID.
    pub step: String,
    /// The new output.
    pub value: Value,
}

/// A request to rewind a task. By default, the failed steps run again; set one of `to`, `input` and
/// `output` to select other steps. Their dependents also run again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RewindRequest {
    /// The first step to rerun, or a checkpoint number or name to rerun everything after it.
    /// Defaults to the failed steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Corrected fields of the task's input. The steps that read them run again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<BTreeMap<String, Value>>,
    /// A corrected output for a finished step. Its dependents run again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<CorrectedOutput>,
    /// Side effects to undo before rerunning their steps, as `STEP` or `STEP/EFFECT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub undo: Vec<String>,
    /// Whether to undo all side effects except those in `keep`.
    #[serde(default)]
    pub undo_all: bool,
    /// Side effects to keep, as `STEP` or `STEP/EFFECT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keep: Vec<String>,
    /// How to handle child tasks, by step ID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tasks: BTreeMap<String, TasksChoice>,
    /// How to handle the child tasks of steps not listed in `tasks`. Defaults to `stop`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub all_tasks: Option<TasksChoice>,
    /// The preview's digest, or at least its first 8 characters. If the preview is outdated, the
    /// request fails with `plan_moved`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub digest: String,
    /// The reason to record in the task's history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The result of a rewind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RewindResponse {
    /// The task's ID.
    pub id: String,
    /// False if this request had already been applied.
    pub changed: bool,
    /// The task's state.
    pub state: TaskState,
}
