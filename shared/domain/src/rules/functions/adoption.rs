//! Moves a function to the build that has replayed it.
//!
//! An SDK compares the code with the journal. The open calls are compared here: a build *adopts* a
//! function once its code has made them all again, and is incompatible if it goes on before that.

use super::{cancel, mismatch};
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::Uses;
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
        if !is_work(view, call)? {
            deferred.extend(cancelled.contains(call).then(|| call.clone()));
        } else if repeated.contains(&call) || cancelled.contains(call) {
            calls.push(call.clone());
        } else if earlier.is_none_or(|it| !it.calls.contains(call)) {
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

/// Returns true for a call that would run whether or not the code still wants it. A wait would not.
fn is_work(view: &View, call: &StepId) -> Result<bool, DecideError> {
    let does_work = matches!(view.definition(call)?.plan.uses, Uses::Handler(_) | Uses::Task(_));
    Ok(does_work && !view.step(call)?.is_kept)
}

/// Notes the calls whose results the code has received although their arguments have changed.
pub(super) fn keep_results(
    view: &View,
    function: &Definition,
    claim: &Claim,
    changed: &[StepId],
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require_steps(changed)?;
    let mut calls = Vec::new();
    for call in changed {
        let recorded = mismatch::own_call(view, function, call)?;
        if recorded.build == claim.build || !view.may_keep_result(call)? {
            return mismatch::missing(view, function, claim, call, given);
        }
        calls.extend((!view.step(call)?.has_changed).then(|| call.clone()));
    }
    let (step, build) = (function.plan.id.clone(), claim.build.clone());
    let kept = (!calls.is_empty()).then_some(JournalChange::ResultsKept { step, build, calls });
    Ok(Vec::from_iter(kept.map(Change::JournalChanged)).into())
}
