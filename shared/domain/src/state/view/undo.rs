//! Reads the stack of confirmed effects that can be undone.

use std::collections::BTreeSet;

use super::View;
use super::superseded::key_in;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::state::record::{Definition, EffectClass, Key, Record, StepStatus, StopMode, sender_of};
use crate::state::superseded::SupersededEffect;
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

    /// Like [`Self::undone_keys`], for entries of the ledger.
    pub(crate) fn undone_entries<'e>(
        &self,
        entries: impl IntoIterator<Item = &'e SupersededEffect>,
    ) -> Result<BTreeSet<String>, DecideError> {
        self.undone_keys(entries.into_iter().map(|it| {
            (&it.key, it.sender.as_ref().map(|sender| &sender.task).or(it.ledger.as_ref()))
        }))
    }

    /// Returns a set that contains those of some idempotency keys whose effects were undone. Each
    /// comes with the task that passed it on, if any.
    ///
    /// The task that sent an effect records its undo, whichever tasks have the receipt. For an
    /// orphaned effect, that is the task that confirmed it and not the one that its key names.
    pub(crate) fn undone_keys<'k>(
        &self,
        keys: impl IntoIterator<Item = (&'k String, Option<&'k TaskId>)>,
    ) -> Result<BTreeSet<String>, DecideError> {
        let tasks = keys.into_iter().flat_map(|(key, source)| {
            let named = sender_of(key).map(|(task, _)| task);
            named.into_iter().chain(source.cloned()).chain([self.task().clone()])
        });
        let tasks: BTreeSet<TaskId> = tasks.collect();
        self.require(tasks.iter().map(|task| self.key_of(task, Key::Header)))?;
        let mut confirmations = Vec::new();
        for task in &tasks {
            if let Some(Record::Header(header)) = self.get(&self.key_of(task, Key::Header))?
                && header.undos > 0
            {
                confirmations.extend((1..=header.confirmations).map(|number| (task, number)));
            }
        }
        self.require(
            confirmations.iter().map(|(task, n)| self.key_of(task, Key::Confirmation(*n))),
        )?;
        let mut runs = Vec::new();
        for (task, number) in confirmations {
            if let Some(Record::Confirmation(it)) =
                self.get(&self.key_of(task, Key::Confirmation(number)))?
            {
                let run = self.key_of(task, Key::Step(it.step.undo_run(number)));
                runs.push((run, it.key(task)));
            }
        }
        self.require(runs.iter().map(|(run, _)| run.clone()))?;
        let mut undone = BTreeSet::new();
        for (run, key) in runs {
            if let Some(Record::Step(run)) = self.get(&run)?
                && matches!(run.status, StepStatus::Succeeded { .. })
            {
                undone.insert(key);
            }
        }
        Ok(undone)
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
