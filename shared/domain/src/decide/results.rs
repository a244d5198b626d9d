//! Decisions about a task's result.

use super::{Decision, digest};
use crate::error::DecideError;
use crate::event::{Change, SetResult};
use crate::ids::StepId;
use crate::record::{Key, Payload, Record};
use crate::view::View;

/// Adds a new result to a decision. `step` is `None` for the plan's `output`.
pub(super) fn set(
    view: &View,
    step: Option<&StepId>,
    value: &Payload,
    decision: &mut Decision,
) -> Result<(), DecideError> {
    let number = view.header()?.results + 1;
    let set = SetResult { step: step.cloned(), number, result_sha256: digest(value) };
    decision.changes.push(Change::ResultSet(set));
    decision.payloads.push((Key::Result(number), Record::Payload(value.clone())));
    Ok(())
}
