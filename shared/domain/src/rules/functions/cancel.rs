//! Cancels calls that their function no longer needs.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::Join;
use crate::rules::children::{self, LeaveReason};
use crate::rules::{Decision, step_keys};
use crate::state::event::Change;
use crate::state::hold::HoldReason;
use crate::state::record::{CallKind, Phase, SkipReason, StepStatus};
use crate::state::view::View;

/// The maximum number of waiting calls that one commit cancels.
const WAITS_MAX: usize = 50;

/// Cancels those of the given calls that can be cancelled.
pub(super) fn named(
    view: &View,
    function: &StepId,
    calls: &[StepId],
) -> Result<Vec<Change>, DecideError> {
    let open = view.function(function)?.open.iter();
    cancel(view, open.filter(|call| calls.contains(call)).collect())
}

/// Cancels the waiting calls of a function that has returned. Queued calls still run.
pub(super) fn waits(view: &View, function: &StepId) -> Result<Vec<Change>, DecideError> {
    let open = &view.function(function)?.open;
    view.require_steps(open)?;
    let mut waiting = Vec::new();
    for call in open {
        let is_queued = matches!(view.step(call)?.status, StepStatus::Ready { .. });
        if !is_queued || view.definition(call)?.is_call(CallKind::Inline) {
            waiting.push(call);
        }
    }
    cancel(view, waiting)
}

fn cancel(view: &View, calls: Vec<&StepId>) -> Result<Vec<Change>, DecideError> {
    view.require(calls.iter().copied().flat_map(step_keys))?;
    let mut cancellable = Vec::new();
    for call in calls {
        let (plan, state) = (&view.definition(call)?.plan, view.step(call)?);
        let is_under_way = view.claim(call)?.is_some()
            || state.effects_unresolved > 0
            || plan.uses.children().is_some_and(|children| children.join == Join::None)
            || matches!(&state.status,
                StepStatus::Held { hold } if hold.reason == HoldReason::Taken);
        cancellable.extend((!is_under_way).then_some(call));
    }
    let mut changes = Vec::new();
    for call in cancellable.into_iter().take(WAITS_MAX) {
        changes.extend(children::leave(view, call, LeaveReason::Skipped)?);
        changes.push(Change::StepSkipped { step: call.clone(), reason: SkipReason::Cancelled });
    }
    Ok(changes)
}

/// Extends any decision that settles a function, so that its waits end with it.
pub(crate) fn after_return(view: &View, decision: &mut Decision) -> Result<(), DecideError> {
    let mut cancelled = Vec::new();
    for change in &decision.changes {
        match change {
            Change::TaskFailing { .. } => return Ok(()),
            Change::StepSucceeded { step, .. }
            | Change::StepAnswered { step, .. }
            | Change::StepFailed { step, .. }
            | Change::StepSkipped { step, .. }
                if view.header()?.phase == Phase::Main =>
            {
                cancelled.extend(waits(view, step)?)
            }
            _ => {}
        }
    }
    decision.changes.extend(cancelled);
    Ok(())
}
