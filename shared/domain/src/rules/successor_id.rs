//! Derives the ID of a continuation.

use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::state::record::Key;
use crate::state::view::View;

/// Returns the ID of the successor that a call asks for in the task's current round.
pub(super) fn successor_id(view: &View, call: &StepId) -> Result<TaskId, DecideError> {
    let round = view.header()?.round.to_string();
    let mut id = TaskId::child(view.task(), [call.as_str(), "continuation", &round]);
    // A deleted task with the same idempotency key may have left a successor behind.
    while view.get(&Key::Foreign(id.clone(), Box::new(Key::Header)))?.is_some() {
        id = id.alternative();
    }
    Ok(id)
}
