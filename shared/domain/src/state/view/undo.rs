//! Reads the stack of confirmed effects that can be undone.

use super::View;
use super::superseded::key_in;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::state::record::{
    Confirmation, Definition, Effect, EffectClass, EffectStatus, Key, Record, StepStatus, StopMode,
};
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

    /// Returns the effects of this task or another that have an undo step, with its status.
    pub(crate) fn undo_runs(
        &self,
        task: &TaskId,
    ) -> Result<Vec<(&Confirmation, &StepStatus)>, DecideError> {
        let count =
            self.header_of(task)?.filter(|it| it.undos > 0).map_or(0, |it| it.confirmations);
        let keys = (1..=count).map(|number| (number, self.key_of(task, Key::Confirmation(number))));
        self.require(keys.clone().map(|(_, key)| key))?;
        let mut runs = Vec::new();
        for (number, key) in keys {
            if let Some(Record::Confirmation(it)) = self.get(&key)? {
                runs.push((it, it.step.undo_run(number)));
            }
        }
        self.require(runs.iter().map(|(_, run)| self.key_of(task, Key::Step(run.clone()))))?;
        let status = |(it, run)| Some((it, &self.state_of(task, &run).ok()??.status));
        Ok(runs.into_iter().filter_map(status).collect())
    }

    /// Returns when each of some effects was undone, if it was. Each comes with its step and name.
    pub fn undo_times(
        &self,
        effects: &[(&StepId, &str, &Effect)],
    ) -> Result<Vec<Option<Time>>, DecideError> {
        let key = |(step, _, effect): &(&StepId, &str, &Effect)| match effect.status {
            EffectStatus::Confirmed { confirmation: Some(number), .. } => {
                Some(Key::Step(step.undo_run(number)))
            }
            EffectStatus::Confirmed { .. } => Some(Key::Definition((*step).clone())),
            _ => None,
        };
        self.require(effects.iter().filter_map(key))?;
        let mut times = Vec::new();
        for named @ (step, name, effect) in effects {
            let status = match key(named).map(|key| self.get(&key)).transpose()?.flatten() {
                Some(Record::Step(run)) => Some(&run.status),
                // An earlier generation does not store its number.
                Some(Record::Definition(it)) if it.plan.undo.is_some() || it.revised > 0 => {
                    self.undo_status(step, name, effect.generation)?
                }
                _ => None,
            };
            times.push(
                status
                    .filter(|it| matches!(it, StepStatus::Succeeded { .. }))
                    .and_then(StepStatus::settled_at),
            );
        }
        Ok(times)
    }

    /// Returns the status of the step that undoes a generation of an effect, if there is one.
    pub(crate) fn undo_status(
        &self,
        step: &StepId,
        name: &str,
        generation: u32,
    ) -> Result<Option<&StepStatus>, DecideError> {
        let mut runs = self.undo_runs(self.task())?.into_iter();
        let run =
            runs.find(|(it, _)| (&it.step, &*it.name, it.generation) == (step, name, generation));
        Ok(run.map(|(_, status)| status))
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
