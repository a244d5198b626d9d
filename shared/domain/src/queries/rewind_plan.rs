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
    /// Cleanup calls that have run. The code may continue with something that they released.
    pub cleaned_up: Vec<StepId>,
    /// The waits that have received a signal. It is not delivered again.
    pub signals: Vec<StepId>,
    /// The steps among `steps` that will wait for approval. A separate dry run finds them, because
    /// that requires their expressions.
    pub approvals: Vec<StepId>,
    /// How many steps are unaffected.
    pub kept: u32,
    /// The confirmed effects of the affected steps.
    pub effects: Vec<RewoundEffect>,
    /// What happens to the child tasks of the affected steps.
    pub tasks: Vec<RewoundTasks>,
    /// The other copies of its job that keep the receipt of an effect that is undone.
    pub forks: Vec<TaskId>,
    /// True if the task has ended, and the rewind reopens it.
    pub reopens: bool,
    /// The digest of this plan and the state that it was computed from.
    pub digest: String,
}

/// How a rewind treats a confirmed effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RewoundEffect {
    pub step: StepId,
    pub name: String,
    /// True if it is undone before the step reruns. Otherwise it is kept and not resent.
    pub is_undone: bool,
    /// True if its step has an `undo`.
    pub can_undo: bool,
}

/// How a rewind treats a step's child tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RewoundTasks {
    pub step: StepId,
    pub choice: TasksChoice,
    /// The number of child tasks.
    pub total: u32,
    /// The number of child tasks that have not ended.
    pub open: u32,
    /// The task that the step continued as. It is cancelled with all later generations.
    pub successor: Option<TaskId>,
    /// The number of effects that these tasks, and all that they have started, have confirmed.
    /// The engine counts it for a preview, like the open successors and detached tasks.
    pub effects: u32,
    /// The tasks that a person has cancelled. They run again only if the rewind names the step.
    pub cancelled: u32,
    /// The number of later turns of a conversation, if these are its tasks. Their messages run
    /// again.
    pub turns: u32,
}

impl RewoundTasks {
    pub fn new(step: &StepId, choice: TasksChoice, total: u32, open: u32) -> Self {
        Self {
            step: step.clone(),
            choice,
            total,
            open,
            successor: None,
            effects: 0,
            cancelled: 0,
            turns: 0,
        }
    }
}

/// What happens to a step's child tasks when the step reruns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TasksChoice {
    /// Open child tasks are cancelled, and all are restarted.
    #[default]
    Stop,
    /// Open child tasks are detached and keep running, and all are restarted.
    Keep,
    /// Child tasks are reused. Only those that did not complete are restarted.
    Adopt,
}
