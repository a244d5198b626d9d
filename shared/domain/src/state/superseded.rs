//! The tasks that a rewind or fork has left behind: those to stop, those that new child tasks
//! replace, and those that a person had cancelled.
//!
//! A cancellation is outstanding until a call would start the same task again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::canonical::digest_of;
use crate::ids::{Principal, StepId, TaskId, TaskKind};
use crate::state::ledger::RewoundEntry;
use crate::time::Time;

/// The number of records over which a task's list is spread. Each is small enough to rewrite, and
/// one commit can write them all.
pub const SHARDS: u32 = 64;

/// Returns the record that lists a step's entries. The result is part of the storage format.
pub fn shard_of(step: &StepId) -> u32 {
    shard_of_text(step.as_str())
}

pub(crate) fn shard_of_text(text: &str) -> u32 {
    text.bytes().fold(0, |hash, byte| (hash * 37 + u32::from(byte)) % SHARDS)
}

/// Returns the digest by which a call finds the cancellation of the same task.
pub fn start_digest(kind: &TaskKind, input: &Value) -> String {
    digest_of(&(kind, input))
}

/// A list of superseded work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Superseded {
    /// The effects that formats before 28 listed here. Only the migration reads them.
    #[serde(default, rename = "effects", skip_serializing_if = "Vec::is_empty")]
    pub stored_effects: Vec<Value>,
    /// In the list that a new task inherits: the effects that it is expected to take.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rewound: Vec<RewoundEntry>,
    /// Added steps that a redo has left behind, with the round in which they ran.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub redone: BTreeMap<StepId, u32>,
    /// Steps that started child tasks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub children: Vec<SupersededChildren>,
    /// Steps whose tasks have yet to be stopped, and their effects collected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<ReplacedTasks>,
    /// Replaced tasks that a person had cancelled, in the shard of their `start_sha256`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cancelled: Vec<CancelledTask>,
}

/// A task that a person has cancelled. Its replacement starts cancelled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelledTask {
    /// Its ID, or that of its first generation.
    pub task: TaskId,
    /// The step that started it.
    pub step: StepId,
    /// The digest of its kind and input.
    pub start_sha256: String,
    pub by: Principal,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The earliest time of a rewind that runs it again by naming its step.
    pub revivable_from: Time,
}

/// The cancellations of one shard that have been matched, by task ID.
pub type Matched = BTreeMap<String, Match>;

/// How an entry was matched. Formats before 28 also listed effects and keys, in any of these ways.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Match {
    Different,
    Inherited,
    InheritedDifferent,
    /// It is no longer outstanding.
    Taken,
}

/// The tasks that a step had started before it was rewound or forked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedTasks {
    pub parent: ParentStep,
    /// The round of the rewind; 0 if the step was not rewound, so that its tasks stay in use.
    pub round: u32,
    /// Whether they are cancelled, with their detached tasks and continuations.
    pub is_stopped: bool,
    /// Whether their effects are collected. The child tasks of a planned step inherit them instead.
    pub is_collected: bool,
    /// Whether a restarted child task must find them all, as no other task lists their effects.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_required: bool,
    /// The task that the step continued as.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<TaskId>,
}

impl ReplacedTasks {
    /// Describes tasks whose effects are collected, although no rewind has replaced them.
    pub fn in_use(parent: ParentStep, successor: Option<TaskId>) -> Self {
        Self {
            parent,
            round: 0,
            is_stopped: false,
            is_collected: true,
            is_required: false,
            successor,
        }
    }
}

impl Superseded {
    /// Returns true if nothing is listed.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A step whose child tasks pass their effects on to those of the step that replaces it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SupersededChildren {
    pub parent: ParentStep,
    /// The kind of its child tasks.
    pub kind: TaskKind,
    /// The digest of the step's input and child plan.
    pub call_sha256: String,
    /// When the step settled or was superseded.
    pub at: Time,
    /// Whether a dissimilar step has inherited from it. Only a similar one can do so again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_guessed: bool,
}

/// A step that starts child tasks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ParentStep {
    pub task: TaskId,
    pub step: StepId,
    /// Its child task, once that task's effects have been collected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub child: Option<TaskId>,
}

impl ParentStep {
    pub fn new(task: &TaskId, step: &StepId) -> Self {
        Self { task: task.clone(), step: step.clone(), child: None }
    }

    /// Returns true if both name the same step.
    pub fn is(&self, other: &Self) -> bool {
        self.task == other.task && self.step == other.step
    }
}
