//! The flow control state of steps and tasks.

use serde::{Deserialize, Serialize};

use super::{Header, Phase, StepState, is_zero};
use crate::flow::{Contender, Exclusion, LimitId, Liveness, Rank, Slot, TaskPermit};
use crate::ids::StepId;
use crate::time::Time;

/// A step's position among those that wait for a worker or a limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StepFlow {
    /// Its priority and fairness key.
    #[serde(skip_serializing_if = "Rank::is_default")]
    pub rank: Rank,
    /// Fences permits: it rises whenever the step is woken or a permit is revoked.
    #[serde(skip_serializing_if = "is_zero")]
    pub turn: u32,
    /// The limit that it is waiting for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub throttled_by: Option<LimitId>,
    /// The limit that has woken it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resumed_by: Option<LimitId>,
}

impl StepState {
    /// Returns the limit that a ready step is waiting for.
    pub fn throttled_by(&self) -> Option<&LimitId> {
        self.flow.as_ref()?.throttled_by.as_ref()
    }

    /// Returns the step's [turn](StepFlow::turn).
    pub fn turn(&self) -> u32 {
        self.flow.as_ref().map_or(0, |flow| flow.turn)
    }
}

impl Header {
    /// Returns the permit of a function.
    pub fn permit(&self, step: &StepId) -> Option<&TaskPermit> {
        self.permits.iter().find(|permit| permit.step == *step)
    }

    /// Lists the concurrency slots that its functions hold.
    pub fn slots(&self) -> impl Iterator<Item = &Slot> {
        self.permits.iter().flat_map(|permit| &permit.slots)
    }

    /// Returns when the task expires, as long as nothing of it has begun.
    pub fn expires_at(&self) -> Option<Time> {
        let progress = self.waiting + self.blocked + self.succeeded + self.failed + self.children;
        self.start_by.filter(|_| self.phase == Phase::Main && !self.started && progress == 0)
    }

    /// Returns the start time of a task that has not released its first steps.
    pub fn pending_start(&self) -> Option<Time> {
        self.start_at.filter(|_| self.phase == Phase::Main)
    }
}

impl Exclusion {
    /// Classifies a contender by its header.
    pub fn liveness(self, contender: &Contender, header: Option<&Header>) -> Liveness {
        let Some(header) = header.filter(|it| it.created_at == contender.created_at) else {
            return Liveness::Closed;
        };
        match (header.phase, self.is_debounce()) {
            (Phase::Main, false) => Liveness::Open,
            (Phase::Main, true) if header.start_at.is_some() => Liveness::Open,
            (Phase::Ended { .. }, _) | (_, true) => Liveness::Closed,
            (_, false) => Liveness::Ending,
        }
    }
}

/// An answer to a `once_conflict` hold. It applies only to the conflict that the hold has shown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnceAnswer {
    pub answer: crate::state::hold::Answer,
    pub round: u32,
    /// The idempotency key of the earlier effect.
    pub key: String,
    /// Digest of the step's own request.
    pub request_sha256: String,
}
