//! Cancels calls that their function no longer needs.

use std::collections::BTreeSet;

use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::{EffectClass, Join, Uses};
use crate::rules::attempts::end_attempt;
use crate::rules::attempts::running;
use crate::rules::children::{self, LeaveReason};
use crate::rules::decision::{Decision, DecisionContext, step_keys};
use crate::state::event::{Change, JournalChange};
use crate::state::hold::HoldReason;
use crate::state::outcome::{Failure, FailureClass};
use crate::state::record::{Phase, SkipReason, StepStatus};
use crate::state::view::View;

/// The maximum number of waiting calls that one commit cancels.
const WAITS_MAX: usize = 50;

/// Cancels those of the given calls that can be cancelled.
pub(super) fn named(
    view: &View,
    function: &StepId,
    calls: &[StepId],
    given: &DecisionContext,
) -> Result<Vec<Change>, DecideError> {
    let open = view.function(function)?.open.iter();
    let mut changes = cancel(view, open.filter(|call| calls.contains(call)).collect(), given)?;
    for call in with_effects(view, function, calls, Fate::Cancelled)? {
        let (step, call) = (function.clone(), call.clone());
        changes.push(Change::JournalChanged(JournalChange::Cancelled { step, call }));
    }
    Ok(changes)
}

/// Records that the code no longer waits for some calls, without cancelling them.
pub(super) fn abandon(
    view: &View,
    function: &StepId,
    calls: &[StepId],
) -> Result<Vec<Change>, DecideError> {
    let calls = with_effects(view, function, calls, Fate::Abandoned)?.into_iter().cloned();
    let abandoned = calls.map(|call| JournalChange::Abandoned { step: function.clone(), call });
    Ok(abandoned.map(Change::JournalChanged).collect())
}

/// What happens to a call whose result the code no longer waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Cancelled,
    Abandoned,
}

/// Returns the calls whose effects a later one could repeat, unless they were reported before. A
/// call may have settled before the code received its result.
fn with_effects<'c>(
    view: &View,
    function: &StepId,
    calls: &'c [StepId],
    fate: Fate,
) -> Result<Vec<&'c StepId>, DecideError> {
    view.require(calls.iter().flat_map(step_keys))?;
    let mut found = Vec::new();
    for call in BTreeSet::from_iter(calls) {
        let (Ok(definition), Ok(state)) = (view.definition(call), view.step(call)) else {
            continue;
        };
        let may_start = fate == Fate::Abandoned && !state.is_settled();
        let may_send = match &definition.plan.uses {
            // Any handler can send an effect without declaring it.
            Uses::Handler(_) => {
                may_start
                    || state.effects > 0
                    || (view.claim(call)?.is_some() && !is_interruptible(view, call)?)
            }
            uses => uses.children().is_some_and(|children| {
                children.join != Join::None && (may_start || state.children.is_some())
            }),
        };
        let is_new = !state.is_withdrawn() && !state.is_abandoned();
        if may_send && is_new && definition.called_by() == Some(function) {
            found.push(call);
        }
    }
    Ok(found)
}

/// Cancels the waiting and interruptible calls of a function that has returned. Other queued calls
/// still run.
pub(super) fn waits(
    view: &View,
    function: &StepId,
    given: &DecisionContext,
) -> Result<Vec<Change>, DecideError> {
    let open = &view.function(function)?.open;
    view.require_steps(open)?;
    let mut waiting = Vec::new();
    for call in open {
        let is_queued = matches!(view.step(call)?.status, StepStatus::Ready { .. });
        if !is_queued || view.definition(call)?.is_in_process() || is_interruptible(view, call)? {
            waiting.push(call);
        }
    }
    cancel(view, waiting, given)
}

/// A call with a side effect is never interrupted, because its outcome would become uncertain.
fn is_interruptible(view: &View, call: &StepId) -> Result<bool, DecideError> {
    let definition = view.definition(call)?;
    Ok(definition.call.as_ref().is_some_and(|call| call.is_interruptible)
        && definition.plan.effect_class() == EffectClass::None
        && view.step(call)?.effects == 0)
}

fn cancel(
    view: &View,
    calls: Vec<&StepId>,
    given: &DecisionContext,
) -> Result<Vec<Change>, DecideError> {
    view.require(calls.iter().copied().flat_map(step_keys))?;
    let mut cancellable = Vec::new();
    for call in calls {
        let (plan, state) = (&view.definition(call)?.plan, view.step(call)?);
        let is_under_way = (view.claim(call)?.is_some() && !is_interruptible(view, call)?)
            || state.effects_unresolved > 0
            || plan.uses.children().is_some_and(|children| children.join == Join::None)
            || matches!(&state.status,
                StepStatus::Held { hold } if hold.reason == HoldReason::Taken);
        cancellable.extend((!is_under_way).then_some(call));
    }
    let mut changes = Vec::new();
    for call in cancellable.into_iter().take(WAITS_MAX) {
        if let Some(claim) = view.claim(call)? {
            let failure = Failure::new(FailureClass::Cancelled, "interrupted by its function");
            let cost = running::assumed_cost(view.definition(call)?, claim);
            let ended = end_attempt::end_uncharged(view, call, claim, &failure, &cost, given)?;
            changes.extend(running::mark_taken(view, ended.changes)?);
        }
        changes.extend(children::leave(view, call, LeaveReason::Skipped)?);
        changes.push(Change::StepSkipped { step: call.clone(), reason: SkipReason::Cancelled });
    }
    Ok(changes)
}

/// Extends any decision that settles a function, so that its waits end with it.
pub(crate) fn after_return(
    view: &View,
    decision: &mut Decision,
    given: &DecisionContext,
) -> Result<(), DecideError> {
    let mut cancelled = Vec::new();
    for change in &decision.changes {
        match change {
            Change::TaskFailing { .. } => return Ok(()),
            Change::StepSucceeded { step, .. }
            | Change::StepAnswered { step, .. }
            | Change::StepFailed { step, .. }
            | Change::StepSkipped { step, .. }
                if view.header()?.phase == Phase::Main || step.is_cleanup() =>
            {
                cancelled.extend(waits(view, step, given)?)
            }
            _ => {}
        }
    }
    decision.changes.extend(cancelled);
    Ok(())
}
