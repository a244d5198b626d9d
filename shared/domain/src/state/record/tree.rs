//! State that concerns a task together with its descendants.

use serde::{Deserialize, Serialize};

use super::Gate;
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
