//! Finds the undone effects of tasks from before format 28, which had no ledger to say so.

use std::collections::BTreeSet;

use crate::error::DecideError;
use crate::ids::TaskId;
use crate::state::record::{Key, Record, StepStatus, sender_of};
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
    let mut confirmations = Vec::new();
    for task in &tasks {
        if let Some(header) = view.header_of(task)?.filter(|header| header.undos > 0) {
            confirmations.extend((1..=header.confirmations).map(|number| (task, number)));
        }
    }
    view.require(confirmations.iter().map(|(task, n)| view.key_of(task, Key::Confirmation(*n))))?;
    let mut runs = Vec::new();
    for (task, number) in confirmations {
        if let Some(Record::Confirmation(it)) =
            view.get(&view.key_of(task, Key::Confirmation(number)))?
        {
            runs.push((view.key_of(task, Key::Step(it.step.undo_run(number))), it.key(task)));
        }
    }
    view.require(runs.iter().map(|(run, _)| run.clone()))?;
    runs.retain(|(run, _)| {
        let Ok(Some(Record::Step(run))) = view.get(run) else { return false };
        matches!(run.status, StepStatus::Succeeded { .. })
    });
    Ok(runs.into_iter().map(|(_, key)| key).collect())
}
