//! Moves a function to the build that has replayed it.
//!
//! An SDK compares the code with the journal. The open calls are compared here: a build *adopts* a
//! function once its code has made them all again, and is incompatible if it goes on before that.

use serde_json::Value;

use super::{cancel, mismatch, open_calls};
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::Uses;
use crate::rules::attempts::end_attempt;
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::event::{Change, JournalChange};
use crate::state::record::{CallKind, Claim, Definition, RepeatedCalls};
use crate::state::view::{Attempt, View};

/// What a request shows about the code.
#[derive(Default)]
pub(super) struct Progress<'a> {
    /// The recorded calls that it has made again.
    pub repeated: Vec<&'a StepId>,
    /// The calls that it has cancelled.
    pub cancelled: &'a [StepId],
    /// Whether it has made a new call, is waiting, or has returned.
    pub goes_on: bool,
    /// The first of its new calls.
    pub new_call: Option<&'a StepId>,
    /// The number of journal entries that it has received. It still takes the others for open.
    pub received: u32,
}

/// Returns the adoption and the cancellations of a request, or the mismatch that replaces it.
///
/// Waits are cancelled only once the build has adopted the function. Incompatible code would
/// otherwise remove the timeout of a call that it does not make.
pub(super) fn decide(
    view: &View,
    function: &Definition,
    claim: &Claim,
    progress: &Progress<'_>,
    given: &DecisionContext,
) -> Result<Result<Vec<Change>, Decision>, DecideError> {
    let (step, journal) = (&function.plan.id, view.function(&function.plan.id)?);
    let Progress { repeated, cancelled, goes_on, new_call, received } = progress;
    let cancel = |calls: &[StepId]| match calls {
        [] => Ok(Vec::new()),
        _ => cancel::named(view, step, calls, given),
    };
    let shows_nothing = repeated.is_empty() && cancelled.is_empty() && !goes_on;
    if journal.build == claim.build || journal.is_empty() || function.finally || shows_nothing {
        return cancel(cancelled).map(Ok);
    }
    let mut open = view.journal(step, *received..journal.length)?;
    open.extend(&journal.open);
    view.require_steps(open.iter().copied())?;
    let earlier = journal.repeated.as_ref().filter(|it| it.attempt == claim.attempt);
    let (mut calls, mut deferred, mut unmade) = (Vec::new(), Vec::new(), None);
    for call in open {
        let plan = &view.definition(call)?.plan;
        if cancelled.contains(call) && !matches!(plan.uses, Uses::Handler(_) | Uses::Task(_)) {
            deferred.push(call.clone());
        } else if repeated.contains(&call) || cancelled.contains(call) {
            calls.push(call.clone());
        } else if open_calls::must_be_repeated(view, call)?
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
            return mismatch::missing(view, function, claim, call, *new_call, given).map(Err);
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

/// Returns the decision that replaces a function's result, if its build may have skipped a call.
pub(crate) fn check_result(
    view: &View,
    at: &Attempt,
    claim: &Claim,
    given: &DecisionContext,
) -> Result<Option<Decision>, DecideError> {
    let (function, journal) = (view.definition(&at.step)?, view.function(&at.step)?);
    if journal.build == claim.build || function.finally {
        return Ok(None);
    }
    let progress = Progress { goes_on: true, received: journal.length, ..Progress::default() };
    if let Err(mismatch) = decide(view, function, claim, &progress, given)? {
        return Ok(Some(mismatch));
    }
    // A result does not say which entries the code has received, so it replays with all of them.
    for last in view.journal(&at.step, journal.length.saturating_sub(1)..journal.length)? {
        view.require_steps([last])?;
        if view.step(last)?.status.settled_at() > Some(claim.started_at)
            && !view.definition(last)?.is_call(CallKind::Value)
        {
            let why = format!("call `{last}` finished during the replay");
            return end_attempt::hand_back(view, at, &why, given).map(Some);
        }
    }
    Ok(None)
}

/// Returns true if an open call may finish with its recorded arguments, although the code has made
/// it with `input`. With a new argument it may not, because the new handler could require that.
/// The call may have settled since the code last saw it.
pub(super) fn keeps_open_call(
    view: &View,
    claim: &Claim,
    call: &StepId,
    input: &Value,
    received: u32,
) -> Result<bool, DecideError> {
    let (recorded, state) = (view.definition(call)?, view.step(call)?);
    let is_other_build = recorded.call.as_ref().is_some_and(|it| it.build != claim.build);
    let is_received = state.is_settled() && state.position.is_none_or(|it| it < received);
    // An SDK without a build does not know that the result is for other arguments.
    if is_received || !state.has_changed || !is_other_build || claim.build.is_default() {
        return Ok(false);
    }
    let before = view.defined_input(recorded)?;
    let mut arguments = input.as_object().into_iter().flatten();
    Ok(state.is_settled() || arguments.all(|(name, _)| before.get(name).is_some()))
}
