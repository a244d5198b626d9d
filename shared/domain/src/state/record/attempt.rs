//! Records of claims and finished attempts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::amounts::Amounts;
use crate::ids::{Build, Principal, StepId, TaskId, WorkerId};
use crate::queries::rewind_plan::TasksChoice;
use crate::state::outcome::FailureClass;
use crate::time::{Span, Time};

/// The grace period after an attempt or heartbeat timeout before the claim expires. It lets the
/// worker end the attempt itself and report that.
pub const OVERRUN: Span = Span::from_secs(30);
/// The shortest heartbeat interval that `timeout.heartbeat` can cause. More frequent heartbeats
/// would load the store for little benefit.
pub const INTERVAL_MIN: Span = Span::from_millis(100);

/// A worker's exclusive, expiring right to run an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub worker: WorkerId,
    /// The principal that the worker acts as: its own, or that of an external worker's token.
    pub principal: Principal,
    pub attempt: u32,
    /// The epoch it started in.
    pub epoch: u32,
    pub started_at: Time,
    /// When the claim expires unless it is renewed.
    pub expires_at: Time,
    /// The attempt's deadline.
    pub ends_at: Time,
    /// How long a renewal lasts.
    pub length: Span,
    /// The handler's last progress report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<String>,
    /// When the handler last reported that it is alive, according to its worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "heard_at")]
    pub last_alive_at: Option<Time>,
    /// The longest allowed gap between those reports (`timeout.heartbeat`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<Span>,
    /// The claim request that created it, if the worker sent a request ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<ClaimRequestId>,
    /// Its reservation in the task's lease.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub reserved: Amounts,
    /// The attempt's cost so far, as reported by its worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost: Option<Amounts>,
    /// True if the attempt must end because it exceeded a lease, or an ancestor's lease expired.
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
    /// The build of its worker.
    #[serde(default, skip_serializing_if = "Build::is_default")]
    pub build: Build,
}

/// The idempotency key of a claim request. Every retry gets the same claim, however often the
/// response is lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimRequestId {
    /// The same for every retry, and unique among the worker's requests.
    pub id: String,
    /// True if the request names no step, so its claim is found through an index.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub indexed: bool,
}

impl Claim {
    /// Creates a claim that no worker has requested. It reserves nothing.
    pub fn new(worker: WorkerId, attempt: u32, epoch: u32, now: Time, length: Span) -> Self {
        Self {
            worker,
            principal: Principal::system(),
            attempt,
            epoch,
            started_at: now,
            expires_at: now.after(length),
            ends_at: now.after(length),
            length,
            details: None,
            last_alive_at: None,
            heartbeat: None,
            request: None,
            reserved: Amounts::default(),
            cost: None,
            is_over_limit: false,
            reserved_above: BTreeMap::new(),
            permit: None,
            limited: Vec::new(),
            build: Build::default(),
        }
    }

    /// Returns when the handler was last known to be alive. The attempt's start counts.
    pub fn last_alive_at(&self) -> Time {
        self.last_alive_at.unwrap_or(self.started_at)
    }

    /// Returns when the handler's heartbeat timeout expires.
    pub fn heartbeat_deadline(&self) -> Option<Time> {
        self.heartbeat.map(|most| self.last_alive_at().after(most))
    }

    /// Returns the latest time to which the claim can be renewed. If the worker has not ended the
    /// attempt by then, the claim expires.
    pub fn renewal_limit(&self) -> Time {
        let ends_at =
            self.heartbeat_deadline().map_or(self.ends_at, |silent| silent.min(self.ends_at));
        ends_at.after(OVERRUN)
    }

    /// True if a renewal reached the limit, because the worker kept running past a timeout.
    pub fn is_renewal_capped(&self) -> bool {
        self.expires_at >= self.renewal_limit()
    }

    /// Returns the worker's heartbeat interval: three per claim duration, and two per heartbeat
    /// timeout, so that the handler's liveness is reported in time.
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
    pub class: FailureClass,
    pub message: String,
    /// The failed attempt's output.
    #[serde(default)]
    pub output: Value,
    /// The round that this opened.
    pub round: u32,
    /// The steps of the round.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepId>,
    /// The steps that stay skipped in this round, because a need outside it was skipped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<StepId>,
    /// If a rewind opened the round instead of a failure: the digest that the caller confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewind_sha256: Option<String>,
    /// How many effects that can be undone had been confirmed before the round.
    #[serde(default, skip_serializing_if = "super::is_zero")]
    pub confirmations: u32,
    /// If the rewind takes several commits: the number of needs that each step waits for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<u32>,
    /// What happens to the child tasks of its steps.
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

/// An attempt's log: its head and tail inline, and the full log in a blob.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptLog {
    /// The first bytes.
    pub head: String,
    /// The last bytes, if they are not in the head.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tail: String,
    /// The number of bytes omitted between head and tail.
    #[serde(default)]
    pub omitted: u64,
    /// The blob with the full log, if it was kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blob: Option<String>,
    /// True once the attempt has ended.
    #[serde(default)]
    pub ended: bool,
}

/// An attempt's uploads so far, whether or not its result will list them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadTotals {
    /// The SHA-256 of each artifact's latest content, by name.
    pub names: BTreeMap<String, String>,
    /// Bytes of all uploads, replaced ones included; a repeat is counted once.
    pub bytes: u64,
}
