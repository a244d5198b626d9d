//! Guards for forks that earlier versions have created. Their events must replay unchanged, so
//! their records cannot be migrated.

use super::definitions;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::rules::decision::Decision;
use crate::state::event::{Change, Collected, LineageChange, RepeatDecided};
use crate::state::record::{EffectClass, Key, MAIN_EFFECT, Phase, Record, sender_of};
use crate::state::superseded::{Match, SupersededEffect, shard_of};
use crate::state::view::View;

/// Sets `is_copied` on the ledger entries that share their step, name and generation with an effect
/// that the decision changes. Its events would otherwise remove those entries too.
pub(crate) fn mark_copied_effects(view: &View, decision: &mut Decision) -> Result<(), DecideError> {
    let mut collisions = Collisions { view, marked: Vec::new() };
    for change in &mut decision.changes {
        if let Change::RepeatDecided(RepeatDecided { earlier, .. }) = change {
            earlier.is_copied |= earlier.ledger.is_none() && is_unmarked_copy(view, earlier)?;
        }
        collisions.check_change(change)?;
    }
    if !collisions.marked.is_empty() {
        let collected = Collected { effects: collisions.marked, ..Collected::default() };
        decision.changes.insert(0, LineageChange::EffectsCollected(collected).into());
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

/// Returns the confirmed effects of a task's steps.
pub fn confirmed_effects(task: &View) -> Result<Vec<SupersededEffect>, DecideError> {
    let steps = Vec::from_iter(definitions(task)?.into_iter().map(|it| it.plan.id.clone()));
    let mut effects = task.work_of(&steps)?.effects;
    effects.retain(|it| it.receipt.is_some());
    Ok(effects)
}

/// Returns those effects of a fork's checkpoint whose results it has kept without a record of the
/// request. This happened if the source had run their steps again before the fork.
pub fn unrecorded_effects(
    fork: &View,
    at_checkpoint: &[SupersededEffect],
) -> Result<Vec<SupersededEffect>, DecideError> {
    fork.require(at_checkpoint.iter().map(|it| Key::Inherited(it.step.clone())))?;
    let mut missing = Vec::new();
    for effect in at_checkpoint {
        if let Some(kept) = fork.inherited(&effect.step)?.filter(|it| it.result.is_some())
            && kept.effects.values().all(|it| it.sent_sha256() != effect.request_sha256)
        {
            missing.push(effect.clone());
        }
    }
    if let Some(Record::Superseded(list)) = fork.get(&Key::InheritedEffects)? {
        missing.retain(|effect| {
            list.effects.iter().all(|it| it.request_sha256 != effect.request_sha256)
        });
    }
    Ok(missing)
}

/// Explains why a fork cannot run again, unless its source has undone the `unrecorded` effects.
pub fn describe_unrecorded(
    source: &View,
    unrecorded: &[SupersededEffect],
) -> Result<Option<String>, DecideError> {
    let undone = source.undone_entries(unrecorded)?;
    let missing = unrecorded.iter().find(|it| !undone.contains(&it.key));
    Ok(missing.map(|effect| describe_missing(effect, source.task())))
}

fn describe_missing(effect: &SupersededEffect, source: &TaskId) -> String {
    format!(
        "an earlier version of Standfast left it without the side effect of step `{}`, which \
         could be repeated; fork task {source} again, but note that the new fork will not know \
         the effects that this one has sent",
        effect.step
    )
}
