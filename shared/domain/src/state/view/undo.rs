//! Reads the stack of confirmed effects that can be undone.

use super::View;
use super::superseded::key_in;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::state::record::{Definition, EffectClass, Key, StopMode};
use crate::time::{Span, Time};

/// Returns true if a cancellation with `undo` lets a running attempt of this step finish. An
/// interrupted one would leave no receipt, without which its effect cannot be undone.
pub(crate) fn finishes_before_undo(definition: &Definition) -> bool {
    definition.plan.undo.is_some() && definition.plan.effect_class() != EffectClass::None
}

impl View {
    /// Returns true if a cancellation waits for the step's running attempt, to undo its effect.
    pub(crate) fn is_awaited_for_undo(&self, step: &StepId) -> Result<bool, DecideError> {
        Ok(self.gate()?.stop.is_some_and(|stop| stop.mode == StopMode::Undo)
            && self.claim(step)?.is_some()
            && finishes_before_undo(self.definition(step)?))
    }

    /// Assigns the next undo turn to an event, and returns it if it is later than the event. A turn
    /// is the event's time, but always follows the previous turn, so two never tie.
    pub(crate) fn take_undo_turn(&mut self, at: Time) -> Result<Option<Time>, DecideError> {
        let earliest = self.header()?.last_undo_turn.map(|last| last.after(Span::from_millis(1)));
        let late = earliest.filter(|earliest| *earliest > at);
        self.edit_header(|header| header.last_undo_turn = late.or(Some(at)))?;
        Ok(late)
    }

    /// Returns the key under which this view has a record of any task.
    pub(crate) fn key_of(&self, task: &TaskId, key: Key) -> Key {
        key_in((task != self.task()).then_some(task), key)
    }

    /// Finds the latest confirmation that has no undo step yet.
    pub(crate) fn next_to_undo(&self) -> Result<Option<u32>, DecideError> {
        let mut number = self.header()?.undo_top;
        while number > 0 {
            let confirmation = self.confirmation(number)?;
            if self.get(&Key::Step(confirmation.step.undo_run(number)))?.is_none() {
                return Ok(Some(number));
            }
            number = confirmation.previous;
        }
        Ok(None)
    }
}
