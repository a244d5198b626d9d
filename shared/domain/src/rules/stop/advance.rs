//! Advances an ending task once no attempt is running: raises the epoch, runs undos and `finally`
//! steps, and records the final state.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::queries::stop_plan::CLAIMS_COVERED_MAX;
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::effects::undo;
use crate::rules::lineage::continuation;
use crate::rules::tasks::verify;
use crate::state::event::Change;
use crate::state::record::{Key, Phase, TaskOutcome};
use crate::state::view::View;

pub(crate) fn decide(
    view: &View,
    claimed: &[StepId],
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate, Key::Meta])?;
    let header = view.header()?;
    if undo::awaited_children(view)?.is_some() {
        return Ok(Decision::unchanged());
    }
    match header.phase {
        Phase::Closing { ending } => close(view, claimed, ending, given),
        Phase::Undoing { .. } if header.undo_open == 0 => {
            advance_stage(view, TaskOutcome::Cancelled, given)
        }
        // The next turn of a conversation must find a complete ledger.
        Phase::Finally { .. } if header.lineage().is_collecting => Ok(Decision::unchanged()),
        Phase::Finally { ending } if header.finally_open == 0 => advance_stage(view, ending, given),
        Phase::Main | Phase::Undoing { .. } | Phase::Finally { .. } | Phase::Ended { .. } => {
            Ok(Decision::unchanged())
        }
    }
}

/// Ends the epoch once none of its attempts is running, and no child task or replaced task is open.
/// If there are more claims than one commit can guard, it waits for a later check, which omits
/// those that have ended.
fn close(
    view: &View,
    claimed: &[StepId],
    ending: TaskOutcome,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    let header = view.header()?;
    // An undo finds replaced generations only once they are collected, and the next turn of a
    // conversation inherits the ledger.
    let is_collecting = header.lineage().is_collecting;
    if claimed.len() > CLAIMS_COVERED_MAX || header.children_open > 0 || is_collecting {
        return Ok(Decision::unchanged());
    }
    view.require(claimed.iter().map(|step| Key::Claim(step.clone())))?;
    for step in claimed {
        if view.claim(step)?.is_some() {
            return Ok(Decision::unchanged());
        }
    }
    let mut decision = advance_stage(view, ending, given)?;
    decision.changes.insert(0, Change::EpochRaised { epoch: view.gate()?.epoch + 1 });
    Ok(decision)
}

/// Starts the next stage once no attempt is running: the remaining undos, then the `finally` steps,
/// then the end. An effect that is confirmed during the `finally` steps is undone after them.
fn advance_stage(
    view: &View,
    ending: TaskOutcome,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    if let Some(undo) = undo::next_undo(view, ending, given)? {
        return Ok(undo);
    }
    if continuation::has_generations_to_undo(view)?
        && !matches!(view.header()?.phase, Phase::Finally { .. })
    {
        return Ok(match view.header()?.phase {
            Phase::Undoing { .. } => Decision::unchanged(),
            _ => undo::start_allowance(given.now).into(),
        });
    }
    verify::finish(view, ending, given)
}
