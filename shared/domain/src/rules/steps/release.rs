//! Releases steps whose dependencies have finished, and notifies dependents.

use super::transitions::Resolution;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::rules::admission;
use crate::rules::admission::Stage;
use crate::rules::approvals::StepReads;
use crate::rules::attempts::end_attempt;
use crate::rules::children;
use crate::rules::decision::{Decision, DecisionContext};
use crate::rules::fork::inherit;
use crate::rules::steps::transitions;
use crate::state::event::Change;
use crate::state::hold::{Hold, HoldReason};
use crate::state::outcome::FailureClass;
use crate::state::record::{Definition, Key, Phase, SkipReason, StepState, StepStatus};
use crate::state::view::View;

pub(crate) fn open_roots(view: &View) -> Result<Decision, DecideError> {
    Ok(match view.header()?.roots_from {
        Some(chunk) if view.header()?.phase == Phase::Main => Change::RootsOpened { chunk }.into(),
        Some(_) | None => Decision::unchanged(),
    })
}

pub(crate) fn notify_dependents(view: &View, step: &StepId) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Definition(step.clone()), Key::Step(step.clone())])?;
    let wanted = transitions::may_progress(&view.header()?.phase, view.definition(step)?);
    Ok(match view.step(step)?.notifying_chunk.filter(|_| wanted) {
        Some(chunk) => Change::DependentsNotified { step: step.clone(), chunk }.into(),
        None => Decision::unchanged(),
    })
}

/// Returns true if a step is waiting only for its release, and its task allows that.
fn is_releasable(
    view: &View,
    definition: &Definition,
    state: &StepState,
) -> Result<bool, DecideError> {
    let header = view.header()?;
    let wanted =
        transitions::may_progress(&header.phase, definition) && header.pending_start().is_none();
    Ok(wanted && state.status == StepStatus::Pending && state.remaining == 0)
}

/// Returns a step's definition if its expressions must be evaluated before its release.
pub fn to_resolve<'v>(
    view: &'v View,
    step: &StepId,
) -> Result<Option<&'v Definition>, DecideError> {
    view.require([Key::Header, Key::Definition(step.clone()), Key::Step(step.clone())])?;
    let definition = view.definition(step)?;
    let state = view.step(step)?;
    if !is_releasable(view, definition, &state)? || state.need_skipped {
        return Ok(None);
    }
    Ok((!inherit::settles(view, definition, &state)?).then_some(definition))
}

pub(crate) fn release(
    view: &View,
    step: &StepId,
    resolution: &Resolution,
    reads: &StepReads,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require([Key::Header, Key::Gate, Key::Definition(step.clone()), Key::Step(step.clone())])?;
    let (definition, state) = (view.definition(step)?, view.step(step)?);
    if !is_releasable(view, definition, &state)? {
        return Ok(Decision::unchanged());
    }
    if let Some(taken) = inherit::take_over(view, definition, &state, given.now)? {
        return Ok(taken);
    }
    let stage = Stage::Release { resolution, reads };
    if let Err(instead) = admission::admit(view, definition, &state, stage, given)? {
        return Ok(instead);
    }
    let step = step.clone();
    match resolution {
        Resolution::Skip => Ok(Change::StepSkipped { step, reason: SkipReason::Condition }.into()),
        Resolution::Timer { due } => {
            let message = format!("waits until {}", due.rfc3339());
            let for_a_span = definition.plan.with.get("for").is_some();
            let gate = view.gate()?;
            let hold = Hold {
                due: Some(*due),
                paused_ms: for_a_span.then(|| gate.total_paused_ms(given.now)),
                ..Hold::new(HoldReason::Timer, message, given.now)
            };
            Ok(Change::StepHeld { step, hold }.into())
        }
        Resolution::Children { with, count } => {
            let children_request = children::ChildrenRequest { with: with.as_ref(), count: *count };
            children::release(view, definition, &state, &children_request, given)
        }
        Resolution::Fault { message } => {
            let class = FailureClass::Permanent;
            end_attempt::fail_permanently(view, definition, &state, class, message, given)
        }
        Resolution::Run { with, check, description, is_exempt } => {
            let values = [with, check, description];
            transitions::resolved(view, definition, &state, values, *is_exempt, given.now)
        }
    }
}
