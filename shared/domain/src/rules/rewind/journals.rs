//! Cuts the journals of functions in a rewind.
//!
//! A rewound call is withdrawn, and so is every call that the code made after seeing its result.
//! The function then replays the rest of its journal and makes those calls again.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::DecideError;
use crate::ids::StepId;
use crate::rules::steps::step_tree::StepTree;
use crate::state::event::JournalChange;
use crate::state::record::{SkipReason, StepStatus};
use crate::state::view::View;

/// What a rewind does to the functions of a task.
#[derive(Default)]
pub(crate) struct JournalCuts {
    pub changes: Vec<JournalChange>,
    /// The functions, and their withdrawn calls.
    pub affected: BTreeSet<StepId>,
    /// For each function, the first settled call that is withdrawn or corrected.
    pub starts: Vec<StepId>,
    /// The withdrawn calls that ran beside that one. They would be kept if they were still open.
    pub parallel: Vec<StepId>,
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
            .iter()
            .filter(|(call, seen)| restarts || *seen > length || affected.contains(*call));
        cuts.affected.extend(dependent.map(|(call, _)| *call).chain([function]).cloned());
        let independent = calls.iter().filter(|(_, seen)| !restarts && *seen <= length);
        let independent = BTreeSet::from_iter(independent.map(|(call, _)| *call));
        for (index, call) in later.iter().enumerate() {
            // The code may have cancelled it because of a result that is now withdrawn.
            if view.step(call)?.status.skip_reason() == Some(SkipReason::Cancelled) {
                cuts.affected.insert((*call).clone());
            } else if index > 0 && independent.contains(*call) && affected.contains(*call) {
                cuts.parallel.push((*call).clone());
            }
        }
        let remains = |call: &&StepId| !cuts.affected.contains(*call);
        let kept = later.iter().copied().filter(remains).cloned().collect();
        let open = view.function(function)?.open.iter().filter(remains).cloned().collect();
        let remaining = Vec::from_iter(independent.iter().copied().filter(remains));
        view.require_steps(remaining.iter().copied())?;
        let is_abandoned = |call: &&StepId| view.step(call).is_ok_and(|it| it.is_abandoned());
        let awaited = remaining.into_iter().filter(is_abandoned).cloned().collect();
        cuts.resumed.extend((!restarts).then(|| function.clone()));
        cuts.starts.extend(later.first().copied().cloned());
        cuts.changes.push(JournalChange::Cut {
            step: function.clone(),
            length,
            kept,
            open,
            awaited,
        });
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
