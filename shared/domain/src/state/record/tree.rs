//! State that concerns a task together with its descendants.

use serde::{Deserialize, Serialize};

use super::{Gate, Record};
use crate::ids::Principal;
use crate::state::hold::HoldReason;
use crate::time::Time;

/// A pause, resume or hand-over that has not reached all descendants yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cascade {
    /// Distinguishes this request from earlier ones of the same task.
    pub number: u64,
    /// Descendants that one of these principals owns pass to the task's current owner.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_owners: Vec<Principal>,
}

impl Gate {
    /// Returns when the task itself was paused, ignoring pauses of its ancestors.
    pub fn own_pause_since(&self) -> Option<Time> {
        let pauses = self.holds.iter().filter(|hold| hold.reason == HoldReason::Paused);
        pauses.map(|hold| hold.since).min()
    }
}

impl Record {
    /// Returns true if it contains a field that [`super::GUARDS_FORMAT`] introduced.
    pub(super) fn needs_tree_format(&self) -> bool {
        match self {
            Self::Header(header) => {
                header.cascade.is_some() || header.children_undone_after.is_some()
            }
            Self::Gate(gate) => gate.paused_by_ancestor || gate.left_tree || gate.reopened_for_undo,
            Self::Meta(meta) => meta.parent.as_ref().is_some_and(|it| it.leases_from.is_some()),
            Self::Owner(owner) => owner.is_unlisted,
            Self::Claim(claim) => !claim.reserved_above.is_empty(),
            Self::Lease(lease) => {
                !lease.below.is_empty() || lease.waiting.iter().any(|it| it.task.is_some())
            }
            _ => false,
        }
    }
}
