//! Completes a task once all steps have finished and its completion checks pass.

use serde_json::Value;

use super::results;
use crate::error::DecideError;
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::flow;
use crate::rules::functions::cleanup;
use crate::rules::functions::turns;
use crate::rules::lineage::continuation;
use crate::state::event::Change;
use crate::state::event::LineageChange;
use crate::state::hold::{Hold, HoldReason};
use crate::state::record::{Key, Payload, Phase, TaskOutcome};
use crate::state::view::View;

pub(crate) fn decide(
    view: &View,
    fault: &Option<String>,
    output: &Option<Result<Payload, String>>,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Meta])?;
    let header = view.header()?;
    if header.phase != Phase::Main || !header.is_done() {
        return Ok(Decision::unchanged());
    }
    let unresolved = Some(header.effects_unresolved)
        .filter(|unresolved| *unresolved > 0)
        .map(unresolved_message);
    // Completion conditions describe the whole job, so only its last generation must meet them.
    let fault = fault.clone().filter(|_| header.lineage().continuation.is_none());
    let mut errors: Vec<String> = unresolved.or(fault).into_iter().collect();
    let mut decision = Decision::default();
    // The result is set even if the task is held: `skip` completes it without evaluating again.
    match output {
        Some(Ok(value)) => results::set(view, None, value, &mut decision)?,
        Some(Err(error)) => {
            results::set(view, None, &Payload::Inline(Value::Null), &mut decision)?;
            errors.push(format!("{error}; `skip` completes the task with a null result"));
        }
        None => {}
    }
    if errors.is_empty() {
        let finished = finish(view, TaskOutcome::Completed, given)?;
        decision.changes.extend(finished.changes);
        decision.payloads.extend(finished.payloads);
    } else {
        let hold = Hold::new(HoldReason::Verification, errors.join("; "), given.now);
        decision.changes.push(Change::TaskHeld { hold });
    }
    Ok(decision)
}

/// Formats the message for uncertain effects that prevent completion, and how to resolve them.
pub(crate) fn unresolved_message(count: u32) -> String {
    format!(
        "{count} side effect(s) are uncertain; list them with `standfast effects`, then answer \
         each TASK/STEP with `happened` or `not_happened`"
    )
}

/// Starts the `finally` and cleanup steps, or ends the task if none is left. A turn first records
/// if it has not saved its state, which then lacks its effects.
pub(crate) fn finish(
    view: &View,
    ending: TaskOutcome,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let header = view.header()?;
    let mut decision = cleanup::add_steps(view)?;

    let has_finally = header.finally_open > 0 || header.cleans_again;
    let awaits_finally = has_finally && !flow::is_withdrawn(view)?;
    let has_work = header.effects + header.children > 0;
    if decision.changes.is_empty() && !awaits_finally && has_work && turns::has_yet_to_save(view)? {
        decision.changes.push(LineageChange::TurnUnsaved.into());
    }
    if !decision.changes.is_empty() || awaits_finally {
        if !matches!(header.phase, Phase::Finally { .. }) {
            decision.changes.insert(0, Change::FinallyStarted { ending });
        }
        return Ok(decision);
    }
    if let Some(decision) = continuation::before_end(header, ending) {
        return Ok(decision);
    }
    let remove_at = given.now.after(view.meta()?.retention);
    Ok(Change::TaskEnded { ending, remove_at }.into())
}
