//! Side effects of added steps that were withdrawn, rerun or left behind by a fork.
//!
//! A step's own effect ledger prevents a repeat under the same step ID. An agent that runs again
//! may choose other IDs, so these effects are also listed per task until a step reuses their
//! receipt, they are undone, or an operator decides about them.

use serde::{Deserialize, Serialize};

use crate::effect_class::EffectClass;
use crate::ids::{StepId, TaskId, TaskKind, WorkerId};
use crate::time::Time;

/// The number of records over which a task's list is spread. Each is small enough to rewrite, and
/// one commit can write them all.
pub const SHARDS: u32 = 64;

/// Returns the record that lists a step's entries. The result is part of the storage format.
pub fn shard_of(step: &StepId) -> u32 {
    step.as_str().bytes().fold(0, |hash, byte| (hash * 37 + u32::from(byte)) % SHARDS)
}

/// A list of superseded work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Superseded {
    /// Effects that happened, or may have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub effects: Vec<SupersededEffect>,
    /// Steps that started child tasks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub children: Vec<SupersededChildren>,
}

impl Superseded {
    /// Returns true if nothing is listed.
    pub fn is_empty(&self) -> bool {
        self.effects.is_empty() && self.children.is_empty()
    }
}

/// An effect that another step must not repeat without a decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SupersededEffect {
    /// The step that sent it.
    pub step: StepId,
    /// The revision of the step's definition at that time.
    pub revised: u32,
    /// The step's handler.
    pub handler: String,
    pub name: String,
    pub generation: u32,
    pub class: EffectClass,
    /// The idempotency key under which it was sent.
    pub key: String,
    /// The digest of its request.
    pub request_sha256: String,
    /// The worker that sent it.
    pub worker: WorkerId,
    /// When its intent was recorded.
    pub at: Time,
    /// Where its receipt is stored; `None` if the effect is uncertain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<ReceiptLocation>,
    /// Whether an operator has allowed a different request in its place. Only the identical
    /// request counts as a repeat from then on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exact_only: bool,
}

impl SupersededEffect {
    /// Returns true if this is the given generation of a step's effect.
    pub fn is(&self, step: &StepId, name: &str, generation: u32) -> bool {
        self.step == *step && self.name == name && self.generation == generation
    }
}

/// The record that holds a receipt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReceiptLocation {
    /// The step's output of this round.
    Output(u32),
    /// The step's receipt record of this name.
    Record(String),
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
}

/// A step that starts child tasks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ParentStep {
    pub task: TaskId,
    pub step: StepId,
}
