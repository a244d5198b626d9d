//! Events that carry a change from a task to its descendants.

use serde::{Deserialize, Serialize};

use super::lineage::LineageChange;
use crate::state::record::Cascade;
use crate::time::Time;

/// A change that concerns a task's ancestors or descendants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "change")]
pub enum TreeChange {
    /// A pause, resume or hand-over must be applied to the descendants.
    CascadeRequested(Cascade),
    /// It has reached all of them.
    CascadeFinished,
    /// The task's clocks stop, because an ancestor is paused.
    AncestorPaused {
        /// When they stop.
        since: Time,
    },
    /// No ancestor is paused any more.
    AncestorResumed,
    /// The task was detached, and takes its descendants with it.
    LeftTree,
    /// A child task that had ended is reopened to undo its effects.
    ReopenedForUndo {
        /// Names the parent whose stop requires it.
        reason: String,
    },
    /// More child tasks are undone.
    ChildrenUndone {
        /// Those of all steps with a later undo turn.
        after: Time,
    },
    /// A change that concerns continuations, detached tasks or replaced tasks.
    Lineage(LineageChange),
}

impl From<LineageChange> for super::Change {
    fn from(change: LineageChange) -> Self {
        Self::TreeChanged(TreeChange::Lineage(change))
    }
}
