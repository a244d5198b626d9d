//! The permit of a function, which outlasts its attempts.
//!
//! A function passes its limits with its first claim, and its task then stores the permit. So a
//! rate counts starts instead of wake-ups, and a slot is held while the task waits.
//!
//! Work that the task waits for could never get a slot of a limit that the task has filled. It
//! therefore runs in the task's own slot, one step at a time.

use serde::{Deserialize, Serialize};

use super::{LimitId, LimitRequest, Terms, Ticket};
use crate::ids::StepId;

/// A function has passed its limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskPermit {
    pub step: StepId,
    /// The step's round. Another round or generation may have other keys, so it passes the limits
    /// again, and keeps the slots that it still needs. `None` in a new generation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round: Option<u32>,
    /// Whether the function is its task's only step, so that the permit lasts until the task ends.
    /// Otherwise it ends with the step.
    pub is_whole_task: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slots: Vec<Slot>,
}

/// A slot of a concurrency limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    pub limit: LimitId,
    /// The ticket under which the limit lists it.
    pub ticket: Ticket,
}

impl LimitRequest {
    /// Asks for the slot of a function that waits for the step, if it has one of this limit.
    /// `above` lists the slots of all those functions, outermost first.
    pub fn borrow_from(&mut self, above: &[Slot]) {
        let declared = self.id.key.clone();
        for Slot { limit, ticket } in above {
            if *limit == self.id {
                self.id.key = format!("{declared}/{}/{}", ticket.task, ticket.step);
                self.terms = Terms::Max(1);
            }
        }
    }
}
