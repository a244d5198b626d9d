//! Taking a task back: to a step, or to where a value was wrong.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::tasks::TaskState;

/// Query of what taking a task back would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct RewindQuery {
    /// The first step that runs again; or a checkpoint by its number or name, after which all that
    /// has settled runs again. By default the steps that have failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// An effect that has happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RewoundEffect {
    /// The step.
    pub step: String,
    /// The effect's name.
    pub name: String,
    /// Whether it is undone before its step runs again, and then sent anew. Else it stays and is
    /// not sent again: who would send the same gets the receipt, and who would send something else
    /// is held (`effect_changed`).
    #[serde(default)]
    pub undone: bool,
    /// Whether its step has an `undo`.
    #[serde(default)]
    pub can_undo: bool,
}

/// What becomes of the tasks that a step has run, when it runs again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TasksChoice {
    /// Those that have not ended are stopped, and all are started anew.
    #[default]
    Stop,
    /// Those that have not ended go on as tasks of their own, and all are started anew.
    Keep,
    /// They count for the new course: only those that did not complete are started anew.
    Adopt,
}

/// The tasks that a step has run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RewoundTasks {
    /// The step.
    pub step: String,
    /// How many there are.
    pub total: u32,
    /// Of them, those that have not ended.
    pub open: u32,
    /// What becomes of them. One that is started anew does not send again what the one before it
    /// has sent.
    pub choice: TasksChoice,
}

/// What taking a task back does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RewindPlan {
    /// Steps that run again.
    pub steps: Vec<String>,
    /// Added steps that are withdrawn, because the step that added them runs again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withdrawn: Vec<String>,
    /// How many of the plan's steps stay as they are.
    pub kept: u32,
    /// Effects of `steps` and `withdrawn` that have happened, and what becomes of each.
    pub effects: Vec<RewoundEffect>,
    /// The tasks that `steps` have run, and what becomes of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<RewoundTasks>,
    /// Whether the task has ended, and goes on by this.
    pub reopens: bool,
    /// Names all this; to be sent along.
    pub digest: String,
}

/// What a step should have given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CorrectedOutput {
    /// The step.
    pub step: String,
    /// Its output from now on.
    pub value: Value,
}

/// Takes a task back. By default what has failed runs again; or one of `to`, `input` and `output`
/// says what does. All that depends on it follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RewindRequest {
    /// The first step that runs again; or a checkpoint by its number or name, after which all that
    /// has settled runs again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// New values of fields of the task's input: the steps that read them run again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<BTreeMap<String, Value>>,
    /// Another output of a step that is done: the steps that depend on it run again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<CorrectedOutput>,
    /// Effects to be undone before their steps run again, each `STEP` or `STEP/EFFECT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub undo: Vec<String>,
    /// Whether all effects are to be undone, except those in `keep`.
    #[serde(default)]
    pub undo_all: bool,
    /// Effects that stay, each `STEP` or `STEP/EFFECT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keep: Vec<String>,
    /// What becomes of the tasks that these steps have run.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tasks: BTreeMap<String, TasksChoice>,
    /// What becomes of the tasks of all other steps; by default `stop`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub all_tasks: Option<TasksChoice>,
    /// The digest of the plan that it is to follow, whole or at least its first 8 digits. If the
    /// plan is another by now, the request is refused with `plan_moved`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub digest: String,
    /// Why, for the history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// What taking a task back came to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RewindResponse {
    /// The task's id.
    pub id: String,
    /// False if this very request had done it before.
    pub changed: bool,
    /// The task's state.
    pub state: TaskState,
}

/// The former name of [`RewoundEffect`].
#[deprecated(note = "renamed to `RewoundEffect`")]
pub type KeptEffect = RewoundEffect;
