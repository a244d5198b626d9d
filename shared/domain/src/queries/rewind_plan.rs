//! The preview of a rewind, and the digest that confirms it.

use serde::{Deserialize, Serialize};

use crate::ids::{StepId, TaskId};

/// What a rewind does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RewindPlan {
    /// Steps that run again.
    pub steps: Vec<StepId>,
    /// Added steps that are withdrawn. The steps that run again may add them again.
    pub withdrawn: Vec<StepId>,
    /// The functions among `steps` that keep their other calls.
    pub resumed: Vec<StepId>,
    /// The steps among `steps` that will wait for approval. A separate dry run finds them, because
    /// that requires their expressions.
    pub approvals: Vec<StepId>,
    /// How many steps are unaffected.
    pub kept: u32,
    /// Effects of these steps that have happened.
    pub effects: Vec<RewoundEffect>,
    /// What becomes of the tasks that these steps have run.
    pub tasks: Vec<RewoundTasks>,
    /// The forks that keep the receipt of an effect that is undone.
    pub forks: Vec<TaskId>,
    /// True if the task has ended and goes on by this.
    pub reopens: bool,
    /// Names all this, and the state that it was made on.
    pub digest: String,
}

/// What a rewind does about an effect that has happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RewoundEffect {
    /// The step.
    pub step: StepId,
    /// The effect's name.
    pub name: String,
    /// True if it is undone before the step runs again; else it stays, and is not sent again.
    pub is_undone: bool,
    /// True if its step has an `undo`.
    pub can_undo: bool,
}

/// What a rewind does about the tasks that a step has run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RewoundTasks {
    /// The step.
    pub step: StepId,
    /// What becomes of them.
    pub choice: TasksChoice,
    /// How many there are.
    pub total: u32,
    /// Of them, those that have not ended.
    pub open: u32,
}

/// What becomes of the tasks that a step has run, when it runs again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TasksChoice {
    /// Those that are open are stopped, and all are started anew.
    #[default]
    Stop,
    /// Those that are open go on as tasks of their own, and all are started anew.
    Keep,
    /// They count: only those that did not complete are started anew.
    Adopt,
}
