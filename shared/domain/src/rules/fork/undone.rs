//! Finds the work whose effects were undone, which a fork must do again.

use std::collections::BTreeSet;

use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::event::Change;
use crate::state::record::{Key, Record, StepStatus};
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
        let header = task.header()?;
        let has_children = header.children_undone_after.is_some();
        let mut undone = Self { has_children, ..Self::default() };
        let numbers = 1..=if header.undos > 0 { header.confirmations } else { 0 };
        task.require(numbers.clone().map(Key::Confirmation))?;
        let confirmations = numbers.map(|number| Ok((number, task.confirmation(number)?)));
        let confirmations: Vec<_> = confirmations.collect::<Result<_, DecideError>>()?;
        task.require(confirmations.iter().map(|(n, it)| Key::Step(it.step.undo_run(*n))))?;
        for (number, it) in confirmations {
            if let Some(Record::Step(undo)) = task.get(&Key::Step(it.step.undo_run(number)))?
                && matches!(undo.status, StepStatus::Succeeded { .. })
                && task.gate()?.stop.is_some_and(|stop| undo.status.settled_at() >= Some(stop.at))
            {
                undone.effects.insert((it.step.clone(), it.name.clone(), it.generation));
            }
        }
        Ok(undone)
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
