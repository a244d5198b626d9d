//! State inherited from the source of a fork or from a replaced child task.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Definition, Dependent, Effect, Effects, GivenInput, LastFailure, StepStatus, is_zero};
use crate::ids::{StepId, TaskId};
use crate::state::outcome::ArtifactSummary;
use crate::time::Time;

/// Forks of a task that its record names; the log names all.
pub const FORKS_KEPT_MAX: usize = 100;

/// Where a task was forked from another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForkOrigin {
    /// The other task.
    pub task: TaskId,
    /// The number of its checkpoint; 0: before its first step.
    pub checkpoint: u64,
    /// The step that had settled there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<StepId>,
}

/// A task that was forked from this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The new task.
    pub task: TaskId,
    /// When.
    pub at: Time,
    /// The number of the checkpoint.
    pub checkpoint: u64,
}

impl Fork {
    /// Returns the forks that inherited an effect confirmed at a time. A fork inherits all effects
    /// up to its creation, whichever checkpoint it starts from.
    pub(crate) fn inheriting(forks: &[Self], confirmed_at: Time) -> Vec<TaskId> {
        forks.iter().filter(|fork| fork.at >= confirmed_at).map(|fork| fork.task.clone()).collect()
    }
}

/// What one step takes over.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InheritedStep {
    /// The task from which.
    pub task: TaskId,
    /// How it had settled there; none: it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Box<InheritedResult>>,
    /// What it has changed outside there, or may have.
    #[serde(default, skip_serializing_if = "Effects::is_empty")]
    pub effects: Effects,
    /// The input that a person had given it before it started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub amended: Option<GivenInput>,
    /// For a function, its settled calls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub journal: Option<InheritedJournal>,
    /// For a settled call, its definition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<Box<Definition>>,
}

/// The journal that a function has at the start of a fork.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritedJournal {
    /// The calls, in the order in which they settled.
    pub calls: Vec<StepId>,
    /// See [`FunctionState::kept_until`](super::FunctionState::kept_until).
    pub kept_until: u32,
}

/// How a step had settled in another task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InheritedResult {
    /// How.
    #[serde(flatten)]
    pub status: StepStatus,
    /// Digest of its input, if templates were resolved or a person had given it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub with_sha256: Option<String>,
    /// Digest of its output, if it gave one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_sha256: Option<String>,
    /// The number and digest of the task result that its handler had set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task_result: Option<(u32, String)>,
    /// Why it had failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<LastFailure>,
    /// Digest, name and size of what it had left.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<ArtifactSummary>,
    /// The checkpoint that it makes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// The steps that its outcomes had added.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added: Vec<InheritedDefinition>,
    /// Its place in the history of the workspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workspace: Option<Box<super::StepWorkspace>>,
    /// By name, the version of each data source that it had read, and since when.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sources: BTreeMap<String, (String, Time)>,
}

/// A step that another one had added in another task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InheritedDefinition {
    /// Its definition, without its dependents.
    pub definition: Definition,
    /// All that it needs.
    pub needs: Vec<StepId>,
    /// How many of them were added with it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waits: u32,
    /// What waits for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependents: Vec<Dependent>,
}

impl Effect {
    /// Makes it the effect of another task, which has neither its attempts nor its rounds.
    pub(crate) fn handed_down(self, from: &TaskId) -> Self {
        let inherited = self.generation - u32::from(!self.is_confirmed());
        Self {
            inherited,
            request_attempt: self.request_attempt.map(|_| 0),
            attempt: 0,
            after_stop: false,
            intended_after_stop: false,
            uncertain_at_stop: None,
            origin: self.origin.or_else(|| Some(from.clone())),
            ..self
        }
    }
}
