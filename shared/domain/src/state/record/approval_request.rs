//! The state of an approval or input request, including its votes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::is_zero;
use crate::ids::{HandlerName, Principal, StepId};
use crate::time::Time;

/// The state of an approval or input request. Its addressees are stored in the hold. It stays on
/// the step after it is resolved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalRequestState {
    /// Digest of exactly what would run and how it was described. Each vote is for this digest.
    pub digest: String,
    /// Distinguishes the request from earlier ones with the same content. The digest covers it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// How many must approve.
    pub quorum: u32,
    /// True if the task's owner is excluded from deciding.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_owner: bool,
    /// Who has approved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub votes: Vec<Vote>,
    /// The number of replacement inputs, over all rounds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub modified_inputs: u32,
    /// The approver who supplied the latest replacement input, if that input is the one to run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub modified_by: Option<Principal>,
    /// When an approval step or a renewal was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked_at: Option<ApprovalRequestedAt>,
    /// The digests of the artifacts that the step receives, by `STEP/NAME`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub artifacts: BTreeMap<String, String>,
    /// Set if an approval upstream no longer covers the step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renewal: Option<Renewal>,
    /// Whether the votes come from standing approvals.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_standing: bool,
}

/// The point in a task's history at which approval was requested. Later changes are not approved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalRequestedAt {
    /// The time of the request.
    pub time: Time,
    /// The task's latest round.
    pub round: u32,
    /// The round of the latest input correction, or 0.
    pub input_round: u32,
}

/// An approval step upstream of another step, and who decides it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalGuard {
    /// The approval step, or the step whose child tasks contain it. `None` if it is in an ancestor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<StepId>,
    /// The approvers. If empty, those of the task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub by: Vec<Principal>,
    /// How many must approve.
    pub quorum: u32,
    /// Whether the owner is excluded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_owner: bool,
}

impl ApprovalGuard {
    /// Returns true if both guards are decided by the same approvers under the same rules.
    pub fn has_same_approvers(&self, other: &Self) -> bool {
        (&self.by, self.quorum, self.without_owner)
            == (&other.by, other.quorum, other.without_owner)
    }
}

/// A request to approve a guarded step itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// Why the earlier approval does not apply.
    pub reason: String,
    /// The guards whose approvers must decide, one after the other.
    pub guards: Vec<ApprovalGuard>,
    /// The index of the guard whose decision is pending.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub current: u32,
}

/// One approval.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    pub by: Principal,
    pub at: Time,
}

/// One approver's vote for all later calls of a tool in a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandingApproval {
    /// The handler.
    pub tool: HandlerName,
    /// The approver, and the time of the decision.
    #[serde(flatten)]
    pub vote: Vote,
    /// The approvers of the decided request. It counts only for requests to the same approvers.
    pub approvers: ApprovalGuard,
}

impl ApprovalRequestState {
    /// True once the quorum is reached.
    pub fn is_approved(&self) -> bool {
        self.votes.len() >= self.quorum as usize
    }

    /// True if the principal has approved.
    pub fn has_vote_of(&self, principal: &Principal) -> bool {
        self.votes.iter().any(|vote| vote.by.is_same_person(principal))
    }
}
