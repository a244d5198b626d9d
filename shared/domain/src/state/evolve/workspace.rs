//! Advances a task's workspace with each step, and restores it in a rewind.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::event::WorkspaceSaved;
use crate::state::record::StepWorkspace;
use crate::state::view::View;

/// The number of steps whose diffs an approver is shown.
const CHANGES_LISTED_MAX: usize = 5;

pub(super) fn saved(view: &mut View, event: &WorkspaceSaved) -> Result<(), DecideError> {
    let before = view.header()?.workspace.as_deref().cloned().unwrap_or_default();
    let mut head = before.clone();
    (head.number, head.snapshot) = (before.number + 1, event.snapshot.clone());
    if event.changed {
        head.changed_by.retain(|step| *step != event.step);
        head.changed_by.push(event.step.clone());
        head.changed_by.drain(..head.changed_by.len().saturating_sub(CHANGES_LISTED_MAX));
        head.has_earlier_changes |= head.changed_by.len() == before.changed_by.len();
    }
    view.edit_step(&event.step, |state| {
        let before = state.workspace.take().map_or(before, |earlier| earlier.before);
        state.workspace = Some(Box::new(StepWorkspace { before, last: head.number }));
    })?;
    view.edit_header(|header| header.workspace = Some(Box::new(head)))
}

/// Restores the files that a rewound step started from, unless earlier ones were restored.
pub(super) fn rewound(view: &mut View, step: &StepId) -> Result<(), DecideError> {
    let Some(own) = view.step(step)?.workspace.clone() else { return Ok(()) };
    view.edit_step(step, |state| state.workspace = None)?;
    view.edit_header(|header| {
        if let Some(head) = header.workspace.as_mut().filter(|it| it.number > own.before.number) {
            **head = own.before;
        }
    })
}
