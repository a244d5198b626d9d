//! State inherited from the source of a fork or from a replaced child task.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Definition, Dependent, Effect, Effects, GivenInput, LastFailure, StepStatus, is_zero};
use crate::ids::{StepId, TaskId};
use crate::state::outcome::ArtifactSummary;
use crate::time::Time;

/// The maximum number of forks listed in a task's record. The log has all of them.
pub const FORKS_KEPT_MAX: usize = 100;

/// The task and checkpoint from which a task was forked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForkOrigin {
    /// The source task.
    pub task: TaskId,
    /// The number of its checkpoint; 0: before its first step.
    pub checkpoint: u64,
    /// The step that settled at that checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<StepId>,
}

/// A task that was forked from this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The new task.
    pub task: TaskId,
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

/// The state that one step inherits.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InheritedStep {
    /// The source task.
    pub task: TaskId,
    /// Its result in the source task; `None` if it runs here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Box<InheritedResult>>,
    /// The side effects that it sent in the source task, or may have sent.
    #[serde(default, skip_serializing_if = "Effects::is_empty")]
    pub effects: Effects,
    /// The input that an operator supplied before it started.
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
    #[serde(flatten)]
    pub status: StepStatus,
    /// Digest of its input, if templates were resolved or the input was supplied manually.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub with_sha256: Option<String>,
    /// Digest of its output, if it had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_sha256: Option<String>,
    /// The number and digest of the task result that its handler had set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task_result: Option<(u32, String)>,
    /// Why it had failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<LastFailure>,
    /// When the signal that it had received arrived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal_at: Option<Time>,
    /// For a call, when it first settled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_settled_at: Option<Time>,
    /// The digest, name and size of each artifact.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<ArtifactSummary>,
    /// The name of the checkpoint that it creates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// The steps that its outcomes had added.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added: Vec<InheritedDefinition>,
    /// Its position in the history of the workspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workspace: Option<Box<super::StepWorkspace>>,
    /// By name, the version of each data source that it had read, and since when.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sources: BTreeMap<String, (String, Time)>,
    /// The index and start number of each restarted child task. The last entry has the first
    /// unused index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub child_starts: Option<Vec<(u32, u32)>>,
}

/// The definition of a step that was added in the source task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InheritedDefinition {
    /// Its definition, without its dependents.
    pub definition: Definition,
    /// All its needs.
    pub needs: Vec<StepId>,
    /// The number of needs that were added together with it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waits: u32,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependents: Vec<Dependent>,
}

impl Effect {
    /// Converts the effect for an inheriting task, which has neither its attempts nor its rounds.
    pub(crate) fn handed_down(self, from: &TaskId) -> Self {
        let inherited = self.generation - u32::from(!self.is_confirmed());
        // The task that sends it undoes it, and its key names that task.
        let may_be_sent = self.is_confirmed() || self.is_open();
        Self {
            inherited,
            request_attempt: self.request_attempt.map(|_| 0),
            attempt: 0,
            after_stop: false,
            intended_after_stop: false,
            uncertain_at_stop: None,
            origin: self.origin.or_else(|| Some(from.clone())).filter(|_| may_be_sent),
            ..self
        }
    }
}

impl InheritedResult {
    /// Returns true if a child task was the latest at its index when the step settled.
    pub(crate) fn is_result_of(&self, child: &super::ChildPosition) -> bool {
        let Some([restarted @ .., (end, _)]) = self.child_starts.as_deref() else { return true };
        let last = restarted.iter().find(|(index, _)| *index == child.index);
        child.index < *end && child.start == last.map_or(1, |(_, start)| *start)
    }

    /// Returns true if the step had started a child task by then. Without `child_starts`, it
    /// compares times.
    pub fn had_started(&self, child: &super::ChildPosition, created_at: Time) -> bool {
        let Some([restarted @ .., (end, _)]) = self.child_starts.as_deref() else {
            return self.status.settled_at().is_some_and(|at| created_at <= at);
        };
        let last = restarted.iter().find(|(index, _)| *index == child.index);
        child.index < *end && child.start <= last.map_or(1, |(_, start)| *start)
    }
}
