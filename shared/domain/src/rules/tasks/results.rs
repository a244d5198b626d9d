//! Decisions about a task's result.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::queries::results::{may_have_result, result_queues};
use crate::rules::decision::{Decision, digest};
use crate::state::event::{Change, SetResult};
use crate::state::record::{Key, Payload, Record, ResultQueue};
use crate::state::view::View;

/// Adds a new result to a decision. `step` is `None` for the plan's `output`.
pub(crate) fn set(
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

/// Registers a queue for the result. A known queue is only registered again if that resends it.
pub(crate) fn request(view: &View, queue: &ResultQueue) -> Result<Decision, DecideError> {
    if !may_have_result(view.header()?) && result_queues(view)?.contains(queue) {
        return Ok(Decision::unchanged());
    }
    Ok(Change::ResultRequested(queue.clone()).into())
}
