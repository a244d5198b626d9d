//! Records of claims and finished attempts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::amounts::Amounts;
use crate::ids::{Principal, StepId, TaskId, WorkerId};
use crate::queries::rewind_plan::TasksChoice;
use crate::state::outcome::FailureClass;
use crate::time::{Span, Time};

/// What an attempt may overrun its end or its handler's silence by before its claim dies: the
/// worker ends it itself, and has to tell.
pub const OVERRUN: Span = Span::from_secs(30);
/// The shortest interval between two heartbeats that a step's `timeout.heartbeat` asks for:
/// more often would cost the store more than the news is worth.
pub const INTERVAL_MIN: Span = Span::from_millis(100);

/// A worker's hold on an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Who runs it.
    pub worker: WorkerId,
    /// As whom the worker came: itself, or the token of an outside worker.
    pub principal: Principal,
    /// The attempt's number.
    pub attempt: u32,
    /// The epoch it started in.
    pub epoch: u32,
    /// When it started.
    pub started_at: Time,
    /// Dead unless renewed by then.
    pub expires_at: Time,
    /// When the attempt must have ended.
    pub ends_at: Time,
    /// How long a renewal lasts.
    pub length: Span,
    /// What the handler last said of its progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<String>,
    /// When the handler last gave a sign of life, as its worker told it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "heard_at")]
    pub last_alive_at: Option<Time>,
    /// The longest silence of the handler (`timeout.heartbeat`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<Span>,
    /// The request that it answers, if its worker has named that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<ClaimRequestId>,
    /// What it has reserved of the task's lease.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub reserved: Amounts,
    /// What the attempt has cost so far, as its worker told it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost: Option<Amounts>,
    /// True if it has cost more than the lease allows: it is to end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_over_limit: bool,
    /// Its reservations in the budgets of ancestor tasks.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reserved_above: BTreeMap<TaskId, Amounts>,
    /// The limits that it has passed. Its concurrency slot is freed when the claim ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permit: Option<Box<crate::flow::Permit>>,
    /// The meters that its leases limit, which the worker needs to know before a paid call.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limited: Vec<crate::ids::Meter>,
}

/// Names a request for a claim: each try of it gets the same claim, however often its answer is
/// lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimRequestId {
    /// The same for each try, and of no other request of the worker.
    pub id: String,
    /// True if the request names no step: then its claim is found by an index.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub indexed: bool,
}

impl Claim {
    /// Gives when the handler last gave a sign of life: its start is one.
    pub fn last_alive_at(&self) -> Time {
        self.last_alive_at.unwrap_or(self.started_at)
    }

    /// Gives when the handler will have been silent for too long.
    pub fn heartbeat_deadline(&self) -> Option<Time> {
        self.heartbeat.map(|most| self.last_alive_at().after(most))
    }

    /// Gives the time that no renewal goes beyond: what the worker should have ended by then
    /// is ended for it.
    pub fn renewal_limit(&self) -> Time {
        let ends_at =
            self.heartbeat_deadline().map_or(self.ends_at, |silent| silent.min(self.ends_at));
        ends_at.after(OVERRUN)
    }

    /// True if a renewal was cut short: the worker went on with what it should have ended.
    pub fn is_renewal_capped(&self) -> bool {
        self.expires_at >= self.renewal_limit()
    }

    /// Gives how often the worker sends a heartbeat: three within the claim's length, and two
    /// within the longest silence of the handler, so that its signs of life are told in time.
    pub fn heartbeat_interval(&self) -> Span {
        let third = Span(self.length.0 / 3);
        self.heartbeat.map_or(third, |most| third.min(Span(most.0 / 2).max(INTERVAL_MIN)))
    }
}

/// Why a round was opened.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RoundFailure {
    /// The step that failed.
    pub step: StepId,
    /// The failure's class.
    pub class: FailureClass,
    /// Its text.
    pub message: String,
    /// What the failing attempt gave.
    #[serde(default)]
    pub output: Value,
    /// The round that this opened.
    pub round: u32,
    /// The steps of the round.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepId>,
    /// Those of its steps that are skipped in it too, for a need outside.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<StepId>,
    /// If nothing has failed, and somebody took the task back: the digest of what they confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewind_sha256: Option<String>,
    /// How many effects that can be undone had been confirmed before the round.
    #[serde(default, skip_serializing_if = "super::is_zero")]
    pub confirmations: u32,
    /// If more steps run again than one commit takes: what each of them waits for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<u32>,
    /// What becomes of the child tasks of its steps.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tasks: BTreeMap<StepId, TasksChoice>,
    /// If the rewind takes several commits: what happens to added steps.
    #[serde(default, skip_serializing_if = "super::AddedStepsReset::is_empty")]
    pub added: super::AddedStepsReset,
    /// Whether the round was opened by correcting the output of `step`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub corrects_output: bool,
    /// Whether its steps notify all their dependents, as in the first round. Otherwise they notify
    /// only those in this round.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub notifies_all: bool,
}

impl RoundFailure {
    /// Creates the cause of a round that has no steps yet.
    pub fn new(step: StepId, class: FailureClass, message: String, round: u32) -> Self {
        Self {
            step,
            class,
            message,
            output: Value::Null,
            round,
            steps: Vec::new(),
            skipped: Vec::new(),
            rewind_sha256: None,
            confirmations: 0,
            waits: Vec::new(),
            tasks: BTreeMap::new(),
            added: super::AddedStepsReset::default(),
            corrects_output: false,
            notifies_all: false,
        }
    }
}

/// What an attempt wrote: the head and the tail, the rest as a blob.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptLog {
    /// The first bytes.
    pub head: String,
    /// The last bytes, if they are not in the head.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tail: String,
    /// Bytes between head and tail that are not here.
    #[serde(default)]
    pub omitted: u64,
    /// The whole log, if it was kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blob: Option<String>,
    /// True once the attempt has ended.
    #[serde(default)]
    pub ended: bool,
}

/// What an attempt has uploaded so far, whether or not its result will name it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadTotals {
    /// The artifacts' names, each with the SHA-256 of its content now.
    pub names: BTreeMap<String, String>,
    /// Bytes of all uploads, replaced ones included; a repeat is counted once.
    pub bytes: u64,
}
