//! Marks the ledger entries that forks and restarted child tasks copied before format 14.
//!
//! Stored events must replay unchanged, so an entry is marked by a new event when that matters.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::event::{Change, Collected, LineageChange, RepeatDecided};
use crate::state::record::{EffectClass, Key, MAIN_EFFECT, Phase, Record, sender_of};
use crate::state::superseded::{Match, SupersededEffect, shard_of};
use crate::state::view::View;

/// Sets `is_copied` on the ledger entries that share their step, name and generation with an effect
/// that a decision changes. Its events would otherwise remove those entries too.
pub(crate) fn mark_copied_effects(
    view: &View,
    changes: &mut Vec<Change>,
) -> Result<(), DecideError> {
    let mut collisions = Collisions { view, marked: Vec::new() };
    for change in &mut *changes {
        if let Change::RepeatDecided(RepeatDecided { earlier, .. }) = change {
            earlier.is_copied |= earlier.ledger.is_none() && is_unmarked_copy(view, earlier)?;
        }
        collisions.check_change(change)?;
    }
    if !collisions.marked.is_empty() {
        let collected = Collected { effects: collisions.marked, ..Collected::default() };
        changes.insert(0, LineageChange::EffectsCollected(collected).into());
    }
    Ok(())
}

/// Finds the copied entries that an event would mistake for another effect.
struct Collisions<'v> {
    view: &'v View,
    marked: Vec<SupersededEffect>,
}

impl Collisions<'_> {
    /// Covers every event that selects entries with [`SupersededEffect::is`].
    fn check_change(&mut self, change: &Change) -> Result<(), DecideError> {
        match change {
            Change::EffectIntended { step, name, generation, .. }
            | Change::EffectConfirmed { step, name, generation, intent: Some(_), .. }
            | Change::EffectNotApplied { step, name, generation, .. } => {
                self.check(step, name, *generation, None)
            }
            Change::ReceiptReused { step, name, .. }
            | Change::EffectReopened { step, name, is_ruled_out: false, .. } => {
                self.check_current(step, name)
            }
            Change::RepeatDecided(RepeatDecided { step, name, generation, earlier, .. }) => {
                self.check(step, name, *generation, Some(&earlier.key))?;
                self.check_entry(earlier)
            }
            Change::StepSucceeded { step, .. } if self.view.header()?.has_superseded => {
                self.check_success(step)
            }
            _ => Ok(()),
        }
    }

    /// A step that succeeds removes the entries of its declared effect and of the one it undoes.
    fn check_success(&mut self, step: &StepId) -> Result<(), DecideError> {
        let view = self.view;
        let Some(Record::Definition(definition)) = view.get(&Key::Definition(step.clone()))? else {
            return Ok(());
        };
        if definition.plan.effect_class() != EffectClass::None {
            self.check_current(step, MAIN_EFFECT)?;
        }
        if let Some(undone) = &definition.undo_of
            && view.header()?.phase == Phase::Main
        {
            let key = undone.key(view.task());
            self.check(&undone.step, &undone.name, undone.generation, Some(&key))?;
            let entries = view.superseded()?.into_iter().flat_map(|list| &list.effects);
            for holder in entries.filter(|it| it.key == key) {
                self.check_entry(holder)?;
            }
        }
        Ok(())
    }

    fn check_current(&mut self, step: &StepId, name: &str) -> Result<(), DecideError> {
        match self.view.effects(step)?.get(name) {
            Some(effect) => self.check(step, name, effect.generation, None),
            None => Ok(()),
        }
    }

    fn check_entry(&mut self, entry: &SupersededEffect) -> Result<(), DecideError> {
        if entry.is_copied || entry.sender.is_some() || entry.ledger.is_some() {
            return Ok(());
        }
        self.check(&entry.step, &entry.name, entry.generation, Some(&entry.key))
    }

    /// Marks the copies with this step, name and generation, except the one with the `target` key.
    fn check(
        &mut self,
        step: &StepId,
        name: &str,
        generation: u32,
        target: Option<&String>,
    ) -> Result<(), DecideError> {
        let shard = self.view.superseded_shard(shard_of(step))?;
        for entry in shard.into_iter().flat_map(|it| &it.effects) {
            if (&entry.step, entry.name.as_str(), entry.generation) == (step, name, generation)
                && target != Some(&entry.key)
                && self.marked.iter().all(|it| it.id() != entry.id())
                && is_unmarked_copy(self.view, entry)?
            {
                self.marked.push(SupersededEffect { is_copied: true, ..entry.clone() });
            }
        }
        Ok(())
    }
}

/// Returns true for an outstanding entry of another task's effect that its step has not inherited.
fn is_unmarked_copy(view: &View, entry: &SupersededEffect) -> Result<bool, DecideError> {
    let is_foreign = sender_of(&entry.key).is_some_and(|(task, _)| task != *view.task());
    if entry.is_copied || entry.sender.is_some() || !is_foreign {
        return Ok(false);
    }
    let own = view.effects(&entry.step)?.remove(&entry.name);
    Ok(own.is_none_or(|it| it.key(view.task(), &entry.step, &entry.name) != entry.key)
        && view.match_of(entry)? != Some(Match::Taken))
}
