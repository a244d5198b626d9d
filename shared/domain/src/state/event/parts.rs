//! Types shared by several events.

use serde::{Deserialize, Serialize};

use crate::amounts::Amounts;
use crate::ids::{Principal, StepId, TaskId, WorkerId};
use crate::state::lease::Lease;
use crate::state::outcome::{ArtifactSummary, FailureClass};
use crate::state::record::{
    AddedStepsReset, EffectClass, KeptSignal, StepStatus, TaskOutcome, is_zero, is_zero_u64,
};
use crate::state::superseded::SupersededEffect;
use crate::time::Time;

/// Who intended an effect, and what exactly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntentRecord {
    /// Its class.
    pub class: EffectClass,
    /// Digest of the exact request.
    pub request_sha256: String,
    /// True if the request is a record of its own; else it is the step's resolved input.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stored: bool,
    /// The attempt.
    pub attempt: u32,
    /// Who runs it.
    pub worker: WorkerId,
    /// As whom it claimed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<Principal>,
    /// Whom or what it touches, in the author's words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// What it does, in the author's words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub says: Option<String>,
}

/// Tasks of a step that ended alike, one place after the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedChildren {
    /// The place of the first, from 0.
    pub from: u32,
    /// How many.
    pub count: u32,
    /// How they ended.
    pub outcome: TaskOutcome,
    /// Whether an operator replaced an approved output in one of them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_steered: bool,
}

/// What a person has changed of a running task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amendment {
    /// Its new goal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<String>,
    /// Its new deadline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_at: Option<Time>,
    /// Inputs of steps that have not started.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<AmendedInput>,
    /// In the person's words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// An input that a person has given instead of the plan's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AmendedInput {
    /// The step.
    pub step: StepId,
    /// The number of the input.
    pub number: u32,
    /// Its digest.
    pub input_sha256: String,
}

/// A task that has another owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandOver {
    /// Who owned it.
    pub from: Principal,
    /// Who owns it now.
    pub to: Principal,
    /// Whether `from` is added to the former owners. The first owner is known without that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub remembers_owner: bool,
    /// Whether it follows the hand-over of an ancestor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_ancestor: bool,
    /// In the words of who handed it over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Another task that was forked from this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forking {
    /// The other task.
    pub task: TaskId,
    /// The number of the checkpoint; 0: before the first step.
    pub checkpoint: u64,
}

/// A step that takes over what it was in another task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inheriting {
    /// The step.
    pub step: StepId,
    /// The other task.
    pub task: TaskId,
    /// How it had settled there, and so does here; none: it runs, and knows what was sent there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settled: Option<SettledState>,
    /// Digest, name and size of what it had left.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<ArtifactSummary>,
    /// The checkpoint it makes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// Digest of all that it takes over.
    pub inherited_sha256: String,
}

/// How a step has settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettledState {
    /// It is done.
    Succeeded,
    /// It has failed, and the task went on.
    Failed,
    /// It was left out.
    Skipped,
}

impl SettledState {
    /// Gives that of a status; none: it has not settled.
    pub fn of(status: &StepStatus) -> Option<Self> {
        match status {
            StepStatus::Succeeded { .. } => Some(Self::Succeeded),
            StepStatus::Failed { .. } => Some(Self::Failed),
            StepStatus::Skipped { .. } => Some(Self::Skipped),
            StepStatus::Pending
            | StepStatus::Ready { .. }
            | StepStatus::Retrying { .. }
            | StepStatus::Held { .. } => None,
        }
    }
}

/// What a person has changed of a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseChange {
    /// What the task may do from now on.
    pub terms: Lease,
    /// For a task's first lease: its cost so far, in micro-dollars.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub spent_usd_micros: u64,
    /// In the person's words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A signal that has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedSignal {
    /// Its name.
    pub name: String,
    /// What it is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// By what it is known if it comes again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Digest of what it says.
    pub payload_sha256: String,
    /// How it is kept, if no step waited for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<Box<KeptSignal>>,
    /// The step that waited for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<StepId>,
}

/// A task that was taken back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewinding {
    /// The first step that runs again; none: those that had failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<StepId>,
    /// The number of the round in which they run.
    pub round: u32,
    /// Its steps, and how many needs each waits for.
    pub steps: Vec<(StepId, u32)>,
    /// In the person's words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// What is another value from now on, because of which they run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub corrected: Option<CorrectedValue>,
    /// Those of the steps whose tasks count for the new round too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adopted: Vec<StepId>,
    /// What happens to added steps.
    #[serde(flatten)]
    pub added: AddedStepsReset,
    /// How many further steps of the round run again, which the next events name.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left: u32,
}

/// Further steps that a rewind runs again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepsRewound {
    /// The number of the round in which they run.
    pub round: u32,
    /// The steps, and how many needs each waits for.
    pub steps: Vec<(StepId, u32)>,
    /// Those of the steps whose tasks count for the new round too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adopted: Vec<StepId>,
    /// What happens to added steps.
    #[serde(flatten)]
    pub added: AddedStepsReset,
    /// How many are still to come.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left: u32,
}

/// A value that a person has put in place of another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CorrectedValue {
    /// What a step has given.
    Output {
        /// The step.
        step: StepId,
        /// Digest of its output in the new round.
        output_sha256: String,
    },
    /// The input of the task.
    Input {
        /// Its digest.
        input_sha256: String,
    },
}

/// News of an attempt that goes on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimRenewal {
    /// The step.
    pub step: StepId,
    /// Until when it is claimed now.
    pub expires_at: Time,
    /// What the handler says of its progress.
    pub details: Option<String>,
    /// When the handler last gave a sign of life.
    pub last_alive_at: Time,
    /// What the attempt has cost so far.
    pub cost: Option<Amounts>,
}

/// The outcome of an attempt that its worker no longer held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateResult {
    /// The step.
    pub step: StepId,
    /// The attempt.
    pub attempt: u32,
    /// Who ran it.
    pub worker: WorkerId,
    /// How it would have failed; none: it would have succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<FailureClass>,
    /// What it cost.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub cost_usd_micros: u64,
    /// What it spent besides money.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub meters: Amounts,
}

/// A new result of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetResult {
    /// The step whose handler set it; `None` for the plan's `output`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<StepId>,
    /// The number of its record.
    pub number: u32,
    /// The digest of its value.
    pub result_sha256: String,
}

/// Withdrawn steps that got new definitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepsRevised {
    /// The round under which the revision is stored.
    pub round: u32,
    /// The digest of the revision.
    pub revision_sha256: String,
}

/// Work that later steps must not repeat without a decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EffectsSuperseded {
    /// The steps of this task that did it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepId>,
    /// The digest of the list that a new task inherits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited_sha256: Option<String>,
}

/// An operator's decision about an effect that may repeat a superseded one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepeatDecided {
    /// The step that was about to send the effect.
    pub step: StepId,
    /// The effect's name.
    pub name: String,
    /// The effect's generation.
    pub generation: u32,
    /// The digest of its request.
    pub request_sha256: String,
    /// The superseded effect.
    pub earlier: Box<SupersededEffect>,
    /// The digest of the receipt that the step reuses; `None` if it sends the effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt_sha256: Option<String>,
    /// Set if the decision does not rule out that another step repeats the superseded effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remains: Option<Remainder>,
}

/// The requests that still count as repeats of a superseded effect after a decision about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Remainder {
    /// The same as before.
    Similar,
    /// Only the identical one.
    Identical,
}

/// A stored signal that a step has consumed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenSignal {
    /// The step.
    pub step: StepId,
    /// The signal's number.
    pub number: u32,
}

/// The number of a step's child tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildCount {
    /// The step.
    pub step: StepId,
    /// The number of child tasks.
    pub count: u32,
}

/// An approver who was added to a pending request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddedApprover {
    /// The step.
    pub step: StepId,
    /// The approver.
    pub to: Principal,
    /// How many must approve now. A change voids the approvals so far.
    pub quorum: u32,
    /// The reason that the person gave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// An approver's replacement of a step's input.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputChange {
    /// The step.
    pub step: StepId,
    /// The number of the new input.
    pub number: u32,
    /// Its digest.
    pub input_sha256: String,
    /// Digest of all that is asked now.
    pub digest: String,
}
