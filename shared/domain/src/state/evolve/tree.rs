//! Applies changes that pass between a task and its ancestors or descendants.

use super::{lifecycle, lineage};
use crate::error::DecideError;
use crate::state::event::{Event, TreeChange};
use crate::state::record::{Phase, Stop, StopMode, TaskOutcome};
use crate::state::view::View;

pub(super) fn changed(
    view: &mut View,
    event: &Event,
    change: &TreeChange,
) -> Result<(), DecideError> {
    match change {
        TreeChange::CascadeRequested(cascade) => {
            view.edit_header(|header| header.cascade = Some(cascade.clone()))
        }
        TreeChange::CascadeFinished => view.edit_header(|header| header.cascade = None),
        TreeChange::AncestorPaused { since } => {
            view.edit_gate(|gate| {
                gate.paused_by_ancestor = true;
                gate.paused_at.get_or_insert(*since);
            })?;
            view.edit_header(|header| header.paused = true)
        }
        TreeChange::AncestorResumed => lifecycle::end_ancestor_pause(view, event.at),
        TreeChange::Lineage(change) => lineage::changed(view, change, event.at),
        TreeChange::LeftTree => view.edit_gate(|gate| gate.left_tree = true),
        TreeChange::ReopenedForUndo { reason } => reopen_for_undo(view, event, reason),
        TreeChange::ChildrenUndone { after } => {
            view.edit_header(|header| header.children_undone_after = Some(*after))
        }
    }
}

/// Reopens an ended task as if it were stopped with `undo`, except that its `finally` steps have
/// already run.
fn reopen_for_undo(view: &mut View, event: &Event, reason: &str) -> Result<(), DecideError> {
    view.edit_gate(|gate| {
        (gate.closed, gate.reopened_for_undo) = (true, true);
        let stop = gate.stop.get_or_insert_with(|| Stop {
            by: event.actor.clone(),
            at: event.at,
            reason: Some(reason.to_owned()),
            mode: StopMode::Undo,
            plan_sha256: None,
            ended_holds: Vec::new(),
            deadline_at: None,
        });
        stop.mode = StopMode::Undo;
    })?;
    view.edit_header(|header| {
        header.phase = Phase::Closing { ending: TaskOutcome::Cancelled };
        header.remove_at = None;
    })
}
