//! Finds the undone effects of tasks from before format 28, which had no ledger to say so.

use std::collections::BTreeSet;

use crate::error::DecideError;
use crate::ids::TaskId;
use crate::state::record::{Key, StepStatus, sender_of};
use crate::state::view::View;

/// Returns a set that contains those of some idempotency keys whose effects were undone. Each
/// comes with the task that passed it on, if any.
///
/// The task that sent an effect records its undo, whichever tasks have the receipt. For an
/// orphaned effect, that is the task that confirmed it and not the one that its key names.
pub(super) fn undone_keys<'k>(
    view: &View,
    keys: impl IntoIterator<Item = (&'k String, Option<&'k TaskId>)>,
) -> Result<BTreeSet<String>, DecideError> {
    let tasks = BTreeSet::from_iter(keys.into_iter().flat_map(|(key, source)| {
        let named = sender_of(key).map(|(task, _)| task);
        named.into_iter().chain(source.cloned()).chain([view.task().clone()])
    }));
    view.require(tasks.iter().map(|task| view.key_of(task, Key::Header)))?;
    let mut undone = BTreeSet::new();
    for task in &tasks {
        let runs = view.undo_runs(task)?.into_iter();
        let finished = runs.filter(|(_, status)| matches!(status, StepStatus::Succeeded { .. }));
        undone.extend(finished.map(|(confirmation, _)| confirmation.key(task)));
    }
    Ok(undone)
}
