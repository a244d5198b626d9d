//! Stops one attempt so that another can start, for example when its worker hangs.
//!
//! The attempt does not count towards the retry limit, and its in-flight effects become uncertain.
//! The next attempt waits while the old worker may still send under its claim. An ending task must
//! wait for that too, so its attempts cannot be stopped during that window, unless nothing else
//! can interrupt them.

use super::end_attempt;
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::rules::attempts::running;
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::effects::assessment;
use crate::state::outcome::{Failure, FailureClass, MESSAGE_BYTES_MAX, truncate};
use crate::state::record::{Key, Phase};
use crate::state::view::View;

pub(crate) fn decide(
    view: &View,
    step: &StepId,
    attempt: u32,
    reason: Option<&str>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate, Key::Claim(step.clone())])?;
    view.require([Key::Step(step.clone()), Key::Definition(step.clone())])?;
    let definition = view.definition(step)?;
    let header = view.header()?;
    if let Phase::Ended { .. } = header.phase {
        return Err(CommandRejection::TaskEnded(header.state).into());
    }
    let state = view.step(step)?;
    let refuse = |why: String| {
        Err(CommandRejection::NotStoppable { step: step.clone(), attempt, why }.into())
    };
    let claim = match view.claim(step)? {
        Some(claim) if claim.attempt == attempt => claim,
        Some(claim) => return refuse(format!("the current attempt is {}", claim.attempt)),
        None if state.is_settled() => return refuse("the step has finished".to_owned()),
        None if attempt < state.attempt => return Ok(Decision::unchanged()), // already ended
        None => return refuse("it has not started".to_owned()),
    };
    let why = reason.map_or_else(String::new, |reason| format!(": {reason}"));
    let message = truncate(&format!("stopped by {}{why}", given.actor), MESSAGE_BYTES_MAX);
    let sends_until = assessment::send_deadline(view, definition, &state, claim)?;
    let sends_until = sends_until.filter(|until| *until > given.now);
    if running::is_closing(&header.phase)
        && !view.is_awaited_for_undo(step)?
        && let Some(until) = sends_until
    {
        let until = until.rfc3339();
        return refuse(format!(
            "the task is ending, and the worker may still send its side effect until {until}; use \
             `standfast cancel --mode halt` to interrupt it"
        ));
    }
    let retry_after = sends_until.map(|until| until.since(given.now));
    let failure = Failure { retry_after, ..Failure::new(FailureClass::Cancelled, message) };
    let cost = running::assumed_cost(definition, claim);
    let ended = end_attempt::end_without_charge(view, step, claim, &failure, &cost, given)?;
    let changes = running::mark_taken(view, ended.changes)?;
    Ok(Decision { changes, payloads: ended.payloads })
}
