//! Keeps a task's list of data sources in step with the declarations of its steps.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::event::SourceChange;
use crate::state::record::{Key, Record, SourceUse, Sources};
use crate::state::view::View;
use crate::time::Time;

pub(super) fn changed(view: &mut View, change: &SourceChange) -> Result<(), DecideError> {
    match change {
        SourceChange::Read { step, name, version, since } => {
            read(view, step, name, version, *since)
        }
        SourceChange::Accepted { versions } => {
            edit(view, |sources| sources.accepted.extend(versions.clone()))
        }
    }
}

/// Records that a step has read a version, in place of any other one.
pub(super) fn read(
    view: &mut View,
    step: &StepId,
    name: &str,
    version: &str,
    since: Time,
) -> Result<(), DecideError> {
    let mut replaced = None;
    view.edit_step(step, |it| replaced = it.sources.insert(name.to_owned(), version.to_owned()))?;
    edit(view, |sources| {
        if let Some(replaced) = replaced {
            remove_reader(sources, step, name, &replaced);
        }
        let versions = sources.used.entry(name.to_owned()).or_default();
        // A step that reads a source again replaces what earlier generations had read.
        versions.retain(|_, used| used.readers > 0);
        let new = SourceUse { readers: 0, first: Some(step.clone()), since };
        let used = versions.entry(version.to_owned()).or_insert(new);
        (used.readers, used.since) = (used.readers + 1, used.since.min(since));
    })
}

/// Removes the declarations of a step that runs again.
pub(super) fn withdraw(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    let declared = view.step(step)?.sources.clone();
    if declared.is_empty() {
        return Ok(());
    }
    view.edit_step(step, |state| state.sources.clear())?;
    edit(view, |sources| {
        declared.iter().for_each(|(name, version)| remove_reader(sources, step, name, version));
    })
}

fn remove_reader(sources: &mut Sources, step: &StepId, name: &str, version: &str) {
    let Some(versions) = sources.used.get_mut(name) else { return };
    if let Some(used) = versions.get_mut(version) {
        used.readers = used.readers.saturating_sub(1);
        used.first.take_if(|first| first == step);
    }
    versions.retain(|other, used| other != version || used.readers > 0);
    if versions.is_empty() {
        sources.used.remove(name);
        sources.accepted.remove(name);
    }
}

fn edit(view: &mut View, edit: impl FnOnce(&mut Sources)) -> Result<(), DecideError> {
    if !view.gate()?.has_sources {
        view.edit_gate(|gate| gate.has_sources = true)?;
    }
    let mut sources = view.sources()?.cloned().unwrap_or_default();
    edit(&mut sources);
    view.put(Key::Sources, Some(Record::Sources(sources)))
}
