//! Outstanding effects: those of work that was withdrawn, rerun or left behind by a fork.
//!
//! A step's own effects prevent a repeat under the same step ID. Code that runs again may send the
//! same request from another step or task, so the task that was rewound lists these effects in a
//! *ledger*, together with those of the tasks that it had started. The tasks that it starts next
//! read that ledger too. An entry is outstanding until a step takes its receipt, it is undone, or
//! an operator decides about it.
//!
//! A turn that is cancelled or fails also lists the effects of its calls that have not succeeded.
//! The later turns of its conversation read that ledger. Any task lists the confirmed effects of a
//! call that then fails.
//!
//! The ledger also lists the replaced tasks that a person had cancelled. Such an entry is
//! outstanding until a call would start the same task again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::canonical::{digest_hex, digest_of};
use crate::effect_class::EffectClass;
use crate::ids::{Principal, StepId, TaskId, TaskKind, WorkerId};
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
    /// Effects that happened, or may have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub effects: Vec<SupersededEffect>,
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

/// The entries of one shard that have been matched, by [`SupersededEffect::id`], task ID or
/// [`KeyHolder`](crate::state::record::KeyHolder).
pub type Matched = BTreeMap<String, Match>;

/// How an outstanding effect was matched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Match {
    /// An operator has decided about a different request. The identical one is still a repeat.
    Different,
    /// A new child task has inherited it and has yet to use it. Other tasks cannot take it without
    /// a decision.
    Inherited,
    /// Both of the above.
    InheritedDifferent,
    /// It is no longer outstanding.
    Taken,
}

impl Match {
    /// Combines two matches of one entry.
    pub fn and(self, other: Self) -> Self {
        match (self.min(other), self.max(other)) {
            (Self::Different, Self::Inherited) => Self::InheritedDifferent,
            (_, stronger) => stronger,
        }
    }

    pub fn is_inherited(self) -> bool {
        matches!(self, Self::Inherited | Self::InheritedDifferent)
    }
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
    /// Whether a restarted child task must find all of them, because no ledger has their effects.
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

/// The step of another task that sent a collected effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sender {
    pub task: TaskId,
    pub step: StepId,
    /// The child task that is, or has started, `task`. `None` for a successor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub child: Option<TaskId>,
    /// The kind of `task`, if the effect was collected from that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<TaskKind>,
    /// The round in which the effect was collected.
    pub round: u32,
}

impl Superseded {
    /// Returns true if nothing is listed.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// An effect that another step must not repeat without a decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SupersededEffect {
    /// The step that sent it, or that started the task of its `sender`.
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
    /// Set if it was collected from another task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sender: Option<Box<Sender>>,
    /// Its request as JSON that may be truncated, if this task's records do not have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// Whether a named step with a declared effect sent it, if this task's records do not say.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_named: bool,
    /// Whether an operator has completed its step.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_manual: bool,
    /// Whether it was copied from another task. The steps of this one count their own generations,
    /// so only the key identifies it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_copied: bool,
    /// Whether the call that sent it had taken it over from a failed one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_retry: bool,
    /// The digest of a failed call's arguments, if its request also has captured values. A changed
    /// request is then a repeat only if it has the same arguments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub args_sha256: Option<String>,
    /// Why an identical call cannot resend it without a decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_hold: Option<RetryHold>,
    /// In a hold or an event: the task that lists it, if that is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ledger: Option<TaskId>,
}

/// Why an identical call may be a new request instead of a retry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RetryHold {
    /// This later call has a related effect, which may have reversed the failed call's.
    FollowedBy(TaskId, StepId),
    /// The calls in between are unknown, or the effect cannot be resent.
    Unchecked,
}

impl RetryHold {
    /// Says how to choose an answer.
    pub(crate) fn advice(&self) -> String {
        match self {
            Self::FollowedBy(task, step) => format!(
                "Step `{task}/{step}` has since had a side effect that may concern the same \
                 values. Answer `send_also` if that reversed the earlier one, and `keep` otherwise"
            ),
            Self::Unchecked => "Answer `keep` if this call retries it, and `send_also` if it is \
                a new request or the earlier one was reversed"
                .to_owned(),
        }
    }
}

/// Identifies one generation of a step's effect.
pub(crate) struct EffectRef<'a> {
    pub step: &'a StepId,
    pub name: &'a str,
    /// `None` if another task has numbered it.
    pub generation: Option<u32>,
    pub key: String,
}

impl SupersededEffect {
    /// Returns true if a step of the task that has read the entry sent the effect.
    pub(crate) fn is_local(&self) -> bool {
        self.sender.is_none() && self.ledger.is_none()
    }

    /// Returns the task and step that sent the effect. `reader` has read the entry.
    pub(crate) fn sent_by<'a>(&'a self, reader: &'a TaskId) -> (&'a TaskId, &'a StepId) {
        match &self.sender {
            Some(sender) => (&sender.task, &sender.step),
            None => (self.ledger.as_ref().unwrap_or(reader), &self.step),
        }
    }

    /// Returns true if this is the entry of an effect.
    pub(crate) fn is(&self, effect: &EffectRef<'_>) -> bool {
        self.sender.is_none()
            && self.step == *effect.step
            && self.name == effect.name
            && match effect.generation.filter(|_| !self.is_copied) {
                Some(generation) => self.generation == generation,
                None => self.key == effect.key,
            }
    }

    /// Like [`Self::is`], but also compares the key, in case a copy lacks `is_copied`.
    /// Events cannot use this, because stored ones must replay unchanged.
    pub(crate) fn is_exactly(&self, effect: &EffectRef<'_>) -> bool {
        self.is(effect) && self.key == effect.key
    }

    /// Returns true for an entry that was recovered from the task's inherited effects. Its receipt
    /// may be in use, so a repeat is always held. No other entry has `is_copied` and a sender.
    pub(crate) fn is_recovered(&self) -> bool {
        self.is_copied && self.sender.is_some()
    }

    pub(crate) fn to_ref(&self) -> EffectRef<'_> {
        let generation = (!self.is_copied).then_some(self.generation);
        EffectRef { step: &self.step, name: &self.name, generation, key: self.key.clone() }
    }

    /// Returns true if it was collected from the child task of a step, or from a task below that.
    pub fn is_below(&self, parent: &ParentStep) -> bool {
        parent.child.is_some() && self.sender.as_ref().is_some_and(|it| it.child == parent.child)
    }

    /// Identifies the entry. An effect that is collected again becomes a new entry.
    pub fn id(&self) -> String {
        const CHARS: usize = 20;
        let round = self.sender.as_ref().map(|sender| sender.round);
        digest_hex(&serde_json::json!([self.key, self.step, round]))[..CHARS].to_owned()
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
