//! Moves a function to the build that has replayed it.
//!
//! An SDK compares the code with the journal. The open calls are compared here: a build *adopts* a
//! function once its code has made them all again, and is incompatible if it goes on before that.

use super::mismatch;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::Uses;
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::event::{Change, JournalChange};
use crate::state::record::{Claim, Definition};
use crate::state::view::View;

/// What a request shows about the code.
pub(crate) struct Progress<'a> {
    /// The recorded calls that it has made or cancelled.
    pub repeated: Vec<&'a StepId>,
    /// Whether it has made a new call, is waiting, or has returned.
    pub goes_on: bool,
}

/// Returns the changes that precede those of a request, or the mismatch that replaces them.
pub(crate) fn decide(
    view: &View,
    function: &Definition,
    claim: &Claim,
    progress: &Progress<'_>,
    given: &DecisionContext,
) -> Result<Result<Option<Change>, Decision>, DecideError> {
    let (step, journal) = (&function.plan.id, view.function(&function.plan.id)?);
    let shows_nothing = progress.repeated.is_empty() && !progress.goes_on;
    if journal.build == claim.build || journal.is_empty() || function.finally || shows_nothing {
        return Ok(Ok(None));
    }
    view.require_steps(&journal.open)?;
    let earlier = journal.repeated.as_ref().filter(|it| it.attempt == claim.attempt);
    let (mut calls, mut unmade) = (Vec::new(), None);
    for call in journal.open.iter().filter(|it| earlier.is_none_or(|e| !e.calls.contains(it))) {
        if progress.repeated.contains(&call) {
            calls.push(call.clone());
        } else if is_work(view, call)? {
            unmade = unmade.or(Some(call));
        }
    }
    let (step, attempt) = (step.clone(), claim.attempt);
    let change = match unmade {
        None => JournalChange::Adopted { step, build: claim.build.clone() },
        Some(call) if progress.goes_on => {
            return mismatch::missing(view, function, claim, call, given).map(Err);
        }
        Some(_) if calls.is_empty() => return Ok(Ok(None)),
        Some(_) => JournalChange::Repeated { step, attempt, calls },
    };
    Ok(Ok(Some(Change::JournalChanged(change))))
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
