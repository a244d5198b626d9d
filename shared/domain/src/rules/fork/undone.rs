//! Finds the work whose effects were undone, which a fork must do again.

use std::collections::BTreeSet;

use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::event::Change;
use crate::state::record::StepStatus;
use crate::state::view::View;

/// The effects that a cancellation has undone.
#[derive(Clone, Debug, Default)]
pub struct UndoneWork {
    /// The step, name and generation of each.
    effects: BTreeSet<(StepId, String, u32)>,
    /// Whether the effects of child tasks were undone too.
    has_children: bool,
}

impl UndoneWork {
    pub fn read(task: &View) -> Result<Self, DecideError> {
        let has_children = task.header()?.children_undone_after.is_some();
        let stopped_at = task.gate()?.stop.map(|stop| stop.at);
        let mut effects = BTreeSet::new();
        for (it, undo) in task.undo_runs(task.task())? {
            let is_done = matches!(undo, StepStatus::Succeeded { .. });
            if is_done && stopped_at.is_some_and(|at| undo.settled_at() >= Some(at)) {
                effects.insert((it.step.clone(), it.name.clone(), it.generation));
            }
        }
        Ok(Self { effects, has_children })
    }

    pub fn is_empty(&self) -> bool {
        self.effects.is_empty() && !self.has_children
    }

    /// Returns true for an event after which a step's result relies on undone work.
    pub fn begins_with(&self, change: &Change) -> bool {
        match change {
            Change::EffectConfirmed { step, name, generation, .. } => {
                self.effects.contains(&(step.clone(), name.clone(), *generation))
            }
            Change::ChildrenPlanned { .. } => self.has_children,
            _ => false,
        }
    }
}
