//! Reads the records of a task's fork source and forks.

use super::View;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::record::{Fork, InheritedStep, Key, Record};

impl View {
    /// Returns the state that a step inherits from another task.
    pub fn inherited(&self, step: &StepId) -> Result<Option<&InheritedStep>, DecideError> {
        match self.get(&Key::Inherited(step.clone()))? {
            Some(Record::Inherited(inherited)) => Ok(Some(inherited)),
            _ => Ok(None),
        }
    }

    /// Returns the most recent forks of this task.
    pub fn forks(&self) -> Result<&[Fork], DecideError> {
        match self.get(&Key::Forks)? {
            Some(Record::Forks(forks)) => Ok(forks),
            _ => Ok(&[]),
        }
    }
}
