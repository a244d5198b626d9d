//! Moves a function to the build that has replayed it.
//!
//! An SDK compares the code with the journal. The open calls are compared here: a build *adopts* a
//! function once its code has made them all again, and is incompatible if it goes on before that.

use serde_json::Value;

use super::{cancel, mismatch};
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::{StepPlan, Uses};
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::event::{Change, JournalChange};
use crate::state::record::{Claim, Definition, RepeatedCalls};
use crate::state::view::View;

/// What a request shows about the code.
#[derive(Default)]
pub(crate) struct Progress<'a> {
    /// The recorded calls that it has made again.
    pub repeated: Vec<&'a StepId>,
    /// The calls that it has cancelled.
    pub cancelled: &'a [StepId],
    /// Whether it has made a new call, is waiting, or has returned.
    pub goes_on: bool,
}

/// Returns the adoption and the cancellations of a request, or the mismatch that replaces it.
///
/// Waits are cancelled only once the build has adopted the function. Incompatible code would
/// otherwise remove the timeout of a call that it does not make.
pub(crate) fn decide(
    view: &View,
    function: &Definition,
    claim: &Claim,
    progress: &Progress<'_>,
    given: &DecisionContext,
) -> Result<Result<Vec<Change>, Decision>, DecideError> {
    let (step, journal) = (&function.plan.id, view.function(&function.plan.id)?);
    let Progress { repeated, cancelled, goes_on } = progress;
    let cancel = |calls: &[StepId]| match calls {
        [] => Ok(Vec::new()),
        _ => cancel::named(view, step, calls, given),
    };
    let shows_nothing = repeated.is_empty() && cancelled.is_empty() && !goes_on;
    if journal.build == claim.build || journal.is_empty() || function.finally || shows_nothing {
        return cancel(cancelled).map(Ok);
    }
    view.require_steps(&journal.open)?;
    let earlier = journal.repeated.as_ref().filter(|it| it.attempt == claim.attempt);
    let (mut calls, mut deferred, mut unmade) = (Vec::new(), Vec::new(), None);
    for call in &journal.open {
        let plan = &view.definition(call)?.plan;
        if cancelled.contains(call) && !matches!(plan.uses, Uses::Handler(_) | Uses::Task(_)) {
            deferred.push(call.clone());
        } else if repeated.contains(&call) || cancelled.contains(call) {
            calls.push(call.clone());
        } else if !is_native_timer(plan)
            && !view.step(call)?.is_kept
            && earlier.is_none_or(|it| !it.calls.contains(call) && !it.deferred.contains(call))
        {
            unmade = unmade.or(Some(call));
        }
    }
    let mut due = cancelled.to_vec();
    let change = match unmade {
        None => {
            due.extend(earlier.into_iter().flat_map(|it| it.deferred.clone()));
            JournalChange::Adopted { step: step.clone(), build: claim.build.clone() }
        }
        Some(call) if *goes_on => {
            return mismatch::missing(view, function, claim, call, given).map(Err);
        }
        Some(_) if calls.is_empty() && deferred.is_empty() => return Ok(Ok(Vec::new())),
        Some(_) => {
            due.retain(|call| !deferred.contains(call));
            let progress = RepeatedCalls { attempt: claim.attempt, calls, deferred };
            JournalChange::Repeated { step: step.clone(), progress }
        }
    };
    Ok(Ok([Change::JournalChanged(change)].into_iter().chain(cancel(&due)?).collect()))
}

/// Returns true for the call by which an SDK makes a timer of its language durable. A replay does
/// not repeat it.
fn is_native_timer(call: &StepPlan) -> bool {
    let is_duration =
        |part: &str| part.strip_suffix("ms").is_some_and(|it| it.parse::<u64>().is_ok());
    let parts = Vec::from_iter(call.id.as_str().split('.'));
    call.uses == Uses::Timer
        && parts.windows(2).any(|pair| match pair[0] {
            "asyncio" => pair[1].starts_with("timer-"),
            first => first == "timer" && is_duration(pair[1]),
        })
}

/// Returns true if an open call may finish with its recorded arguments, although the code has made
/// it with `input`. With a new argument it may not, because the new handler could require that.
pub(super) fn keeps_open_call(
    view: &View,
    claim: &Claim,
    call: &StepId,
    input: &Value,
) -> Result<bool, DecideError> {
    let (recorded, state) = (view.definition(call)?, view.step(call)?);
    let is_other_build = recorded.call.as_ref().is_some_and(|it| it.build != claim.build);
    // An SDK without a build does not know that the result is for other arguments.
    if state.is_settled() || !state.has_changed || !is_other_build || claim.build.is_default() {
        return Ok(false);
    }
    let before = view.defined_input(recorded)?;
    Ok(input.as_object().into_iter().flatten().all(|(name, _)| before.get(name).is_some()))
}
