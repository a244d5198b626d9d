//! Cuts the journals of functions in a rewind.
//!
//! A rewound call is withdrawn, and so is every call that the code made after seeing its result.
//! The function then replays the rest of its journal and makes those calls again.

use std::collections::{BTreeMap, BTreeSet};

use super::failed_steps::has_failed;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::OnFailure;
use crate::rules::steps::step_tree::StepTree;
use crate::state::event::JournalChange;
use crate::state::outcome::{ErrorDetails, FailureClass};
use crate::state::record::{Definition, SkipReason, StepStatus};
use crate::state::view::View;

/// What a rewind does to the functions of a task.
#[derive(Default)]
pub(crate) struct JournalCuts {
    pub changes: Vec<JournalChange>,
    /// The functions, and their withdrawn calls.
    pub affected: BTreeSet<StepId>,
    /// For each function, the first settled call that is withdrawn or corrected.
    pub starts: Vec<StepId>,
    /// The functions that do not start over.
    pub resumed: Vec<StepId>,
}

/// Computes the cuts. `restarts` returns true for a function that runs from its beginning.
pub(super) fn cut(
    view: &View,
    tree: &StepTree<'_>,
    affected: &BTreeSet<StepId>,
    corrected: Option<&StepId>,
    restarts: impl Fn(&StepId) -> Result<bool, DecideError>,
) -> Result<JournalCuts, DecideError> {
    let mut functions: BTreeMap<&StepId, Vec<(&StepId, u32)>> = BTreeMap::new();
    for step in &tree.added {
        if let (Some(function), Some(call)) = (&step.added_by, &step.call) {
            functions.entry(function).or_default().push((&step.plan.id, call.seen));
        }
    }
    let is_changed = |step: &StepId| affected.contains(step) || corrected == Some(step);
    let mut cuts = JournalCuts::default();
    for (function, calls) in functions {
        if !affected.contains(function) && !calls.iter().any(|(call, _)| is_changed(call)) {
            continue;
        }
        let (journal, restarts) = (view.journal(function, 0..u32::MAX)?, restarts(function)?);
        let unchanged = journal.iter().take_while(|call| !restarts && !is_changed(call)).count();
        let (length, later) = (unchanged as u32, &journal[unchanged..]);
        let dependent = calls
            .into_iter()
            .filter(|(call, seen)| restarts || *seen > length || affected.contains(*call));
        cuts.affected.extend(dependent.map(|(call, _)| call).chain([function]).cloned());
        for call in later {
            // The code may have cancelled it because of a result that is now withdrawn.
            if view.step(call)?.status.skip_reason() == Some(SkipReason::Cancelled) {
                cuts.affected.insert((*call).clone());
            }
        }
        let remains = |call: &&StepId| !cuts.affected.contains(*call);
        let kept = later.iter().copied().filter(remains).cloned().collect();
        let open = view.function(function)?.open.iter().filter(remains).cloned().collect();
        cuts.resumed.extend((!restarts).then(|| function.clone()));
        cuts.starts.extend(later.first().copied().cloned());
        cuts.changes.push(JournalChange::Cut { step: function.clone(), length, kept, open });
    }
    Ok(cuts)
}

/// Returns the cleanup calls that a resumed function has made since the point where it resumes.
pub(super) fn finished_cleanups(
    view: &View,
    cuts: &JournalCuts,
) -> Result<Vec<StepId>, DecideError> {
    let mut finished = Vec::new();
    for call in view.definitions()?.into_iter().filter(|it| it.is_cleanup_call()) {
        let Some(caller) = call.called_by() else { continue };
        let function = caller.cleanup_target().unwrap_or_else(|| caller.clone());
        let is_later = cuts.affected.contains(&call.plan.id)
            || *caller == function.cleanup_step(view.step(&function)?.round);
        let has_run = matches!(view.step(&call.plan.id)?.status, StepStatus::Succeeded { .. });
        if is_later && has_run && cuts.resumed.contains(&function) {
            finished.push(call.plan.id.clone());
        }
    }
    Ok(finished)
}

/// The failed calls that made their functions fail, by function.
#[derive(Default)]
pub(super) struct FailureCauses(BTreeMap<StepId, BTreeSet<StepId>>);

impl FailureCauses {
    /// Returns true for a failed call whose function handled the failure.
    pub fn is_handled(&mut self, view: &View, call: &Definition) -> Result<bool, DecideError> {
        let Some(function) = call.called_by() else { return Ok(false) };
        if !view.step(&call.plan.id)?.is_settled() || call.plan.on_failure == Some(OnFailure::Fail)
        {
            return Ok(false);
        }
        if !self.0.contains_key(function) {
            self.0.insert(function.clone(), causes(view, function)?);
        }
        Ok(!self.0[function].contains(&call.plan.id))
    }
}

/// Returns the calls that made a function fail: the failed ones that no later call has seen.
///
/// An uncaught exception of a call is a permanent failure. Cleanup calls may have followed it, so
/// the last failed call counts in any case. After any other exception, rejections remain in force.
pub(super) fn causes(view: &View, function: &StepId) -> Result<BTreeSet<StepId>, DecideError> {
    let state = view.step(function)?;
    let is_uncaught =
        match state.failure.as_ref().filter(|_| state.function.is_some() && has_failed(&state)) {
            Some(failure) if failure.error.as_deref().is_some_and(is_not_accepted) => {
                return Ok(BTreeSet::new());
            }
            Some(failure) if failure.class == FailureClass::Permanent => true,
            Some(failure) if failure.class == FailureClass::Retryable => false,
            _ => return Ok(BTreeSet::new()),
        };
    let calls = view.definitions()?.into_iter().filter(|it| it.called_by() == Some(function));
    let (mut seen, mut failed) = (0, BTreeMap::new());
    for call in calls {
        if !view.step(&call.plan.id)?.is_withdrawn() {
            seen = call.call.as_ref().map_or(seen, |call| seen.max(call.seen));
        }
    }
    for (call, position) in view.journal(function, 0..u32::MAX)?.into_iter().zip(0..) {
        if let StepStatus::Failed { class, .. } = &view.step(call)?.status
            && (is_uncaught || *class != Some(FailureClass::Rejected))
        {
            failed.insert(position, call.clone());
        }
    }
    let last = failed.keys().next_back().filter(|_| is_uncaught);
    let first = last.map_or(seen, |last| seen.min(*last));
    Ok(failed.split_off(&first).into_values().collect())
}

/// Returns true for the error of a function that has used up its acceptance rounds. The rejected
/// reviews did not cause it, and stay in force.
fn is_not_accepted(error: &ErrorDetails) -> bool {
    error.type_name.as_deref() == Some("NotAccepted")
}
