//! Types shared by several events.

use serde::{Deserialize, Serialize};

use crate::amounts::Amounts;
use crate::ids::{Principal, StepId, TaskId, WorkerId};
use crate::state::lease::Lease;
use crate::state::ledger::EarlierEffect;
use crate::state::outcome::{ArtifactSummary, FailureClass};
use crate::state::record::{
    AddedStepsReset, EffectClass, KeptSignal, SentRequest, StepStatus, TaskOutcome, is_zero,
    is_zero_u64,
};
use crate::time::Time;

/// The recorded intent to send a side effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntentRecord {
    pub class: EffectClass,
    /// Digest of the exact request.
    pub request_sha256: String,
    /// True if the request has its own record. Otherwise it is the step's resolved input.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stored: bool,
    pub attempt: u32,
    pub worker: WorkerId,
    /// The principal that claimed the attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<Principal>,
    /// The author's label for what the effect acts on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The author's description of the effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub says: Option<String>,
    /// True if an operator has completed the step instead of a worker.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_manual: bool,
    /// The idempotency key of another step's uncertain effect, which this one resends.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "resent_key")]
    pub key: Option<String>,
}

impl IntentRecord {
    /// Returns an intent that no attempt of its step has recorded.
    pub(crate) fn without_attempt(
        class: EffectClass,
        request_sha256: &str,
        worker: WorkerId,
    ) -> Self {
        Self {
            class,
            request_sha256: request_sha256.to_owned(),
            stored: false,
            attempt: 0,
            worker,
            principal: None,
            target: None,
            says: None,
            is_manual: false,
            key: None,
        }
    }
}

/// A run of consecutive child tasks with the same outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedChildren {
    /// The index of the first, from 0.
    pub from: u32,
    pub count: u32,
    pub outcome: TaskOutcome,
    /// Whether an operator replaced an approved output in one of them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_steered: bool,
}

/// An operator's changes to a running task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amendment {
    /// Its new goal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<String>,
    /// Its new deadline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_at: Option<Time>,
    /// New inputs for steps that have not started.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<AmendedInput>,
    /// The reason that the operator gave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A step input that an operator supplied in place of the plan's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AmendedInput {
    pub step: StepId,
    /// The number of the input.
    pub number: u32,
    /// Its digest.
    pub input_sha256: String,
}

/// A change of a task's owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandOver {
    pub from: Principal,
    pub to: Principal,
    /// Whether `from` is added to the former owners. The first owner is known without that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub remembers_owner: bool,
    /// Whether it follows the hand-over of an ancestor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_ancestor: bool,
    /// The reason that the caller gave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A fork created from this task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forking {
    /// The new task.
    pub task: TaskId,
    /// The number of the checkpoint; 0: before the first step.
    pub checkpoint: u64,
}

/// The state that a step inherits from another task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inheriting {
    pub step: StepId,
    /// The source task.
    pub task: TaskId,
    /// The inherited status. `None` if the step runs here and inherits only its effects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settled: Option<SettledState>,
    /// The digest, name and size of each inherited artifact.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<ArtifactSummary>,
    /// The name of the checkpoint that it creates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// Digest of everything that it inherits.
    pub inherited_sha256: String,
}

/// How a step has settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettledState {
    Succeeded,
    /// It failed, and the task continued.
    Failed,
    Skipped,
}

impl SettledState {
    /// Converts a status. Returns `None` if the step has not settled.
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

/// A change to a task's lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseChange {
    /// The new terms.
    pub terms: Lease,
    /// For a task's first lease: its cost so far, in micro-dollars.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub spent_usd_micros: u64,
    /// The reason that the caller gave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A signal that the task received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedSignal {
    pub name: String,
    /// The correlation key, such as an order number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The deduplication ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Digest of the payload.
    pub payload_sha256: String,
    /// The buffered signal, if no step was waiting for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<Box<KeptSignal>>,
    /// Set if it came from a mailbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<Box<crate::state::record::MessageRef>>,
    /// The step that waited for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<StepId>,
}

/// A rewind of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewinding {
    /// The first step that runs again; `None` to rerun the failed steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<StepId>,
    /// The number of the round in which they run.
    pub round: u32,
    /// The reopened steps, each with the number of needs that it waits for.
    pub steps: Vec<(StepId, u32)>,
    /// The reason that the caller gave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The corrected value that caused the rewind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub corrected: Option<CorrectedValue>,
    /// The steps that keep their child tasks in the new round.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adopted: Vec<StepId>,
    /// What happens to added steps.
    #[serde(flatten)]
    pub added: AddedStepsReset,
    /// The number of steps that later events will reopen.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left: u32,
}

/// Further steps that a rewind runs again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepsRewound {
    /// The number of the round in which they run.
    pub round: u32,
    /// The reopened steps, each with the number of needs that it waits for.
    pub steps: Vec<(StepId, u32)>,
    /// The steps that keep their child tasks in the new round.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adopted: Vec<StepId>,
    /// What happens to added steps.
    #[serde(flatten)]
    pub added: AddedStepsReset,
    /// The number of steps that later events will reopen.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left: u32,
}

/// A value that an operator corrected in a rewind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CorrectedValue {
    /// A step's output.
    Output {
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

/// The data of a heartbeat that renews a claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimRenewal {
    pub step: StepId,
    /// The claim's new expiry.
    pub expires_at: Time,
    /// The handler's progress report.
    pub details: Option<String>,
    /// When the handler last reported that it is alive.
    pub last_alive_at: Time,
    /// What the attempt has cost so far.
    pub cost: Option<Amounts>,
    /// A reservation that fits its budgets, and is not charged if its worker is lost.
    pub headroom: Amounts,
}

/// The outcome of an attempt that its worker no longer held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateResult {
    pub step: StepId,
    pub attempt: u32,
    pub worker: WorkerId,
    /// The failure class; `None` if it reported a success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<FailureClass>,
    /// The attempt's cost in micro-dollars.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub cost_usd_micros: u64,
    /// Its usage of meters other than USD.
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EffectsSuperseded {
    /// The steps of this task that did it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepId>,
    /// Those that a redo leaves in place, although their results are no longer part of the run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub redone: Vec<StepId>,
    /// The digest of the list that a new task inherits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited_sha256: Option<String>,
}

/// The decision about an effect that may repeat an earlier one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepeatDecided {
    /// The step that was about to send the effect.
    pub step: StepId,
    pub name: String,
    /// The effect's generation.
    pub generation: u32,
    /// The digest of its request.
    pub request_sha256: String,
    pub earlier: Box<EarlierEffect>,
    /// The digest of the receipt that the step reuses; `None` if it sends the effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt_sha256: Option<String>,
    /// Set if the decision does not rule out that another step repeats the earlier effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remains: Option<Remainder>,
    /// Whether the step takes the earlier effect's idempotency key with its receipt.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_key: bool,
    /// The request that the reused receipt confirms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_request: Option<Box<SentRequest>>,
    /// The task that reports the effect as its own, if the step shows that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<TaskId>,
}

/// The requests that still count as repeats of an earlier effect after a decision about it.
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
    pub step: StepId,
    /// The signal's number.
    pub number: u32,
}

/// The number of a step's child tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildCount {
    pub step: StepId,
    pub count: u32,
}

/// An approver who was added to a pending request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddedApprover {
    pub step: StepId,
    pub to: Principal,
    /// The new quorum. Changing it discards earlier approvals.
    pub quorum: u32,
    /// The reason that the caller gave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// An approver's replacement of a step's input.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputChange {
    pub step: StepId,
    /// The number of the new input.
    pub number: u32,
    /// Its digest.
    pub input_sha256: String,
    /// The new digest of the approval request.
    pub digest: String,
}
