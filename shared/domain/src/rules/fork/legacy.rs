//! Guards for forks that earlier versions have created. Their events must replay unchanged, so
//! their records cannot be migrated.

use super::definitions;
use crate::error::DecideError;
use crate::rules::decision::Decision;
use crate::state::event::{Change, Collected, LineageChange, RepeatDecided};
use crate::state::record::{Key, Record, sender_of};
use crate::state::superseded::{Match, SupersededEffect, shard_of};
use crate::state::view::View;

/// Sets `is_copied` on a ledger entry before the task's own effect gets the same step, name and
/// generation. The outcome of that effect would otherwise remove the entry.
pub(crate) fn mark_copied_effects(view: &View, decision: &mut Decision) -> Result<(), DecideError> {
    let mut effects = Vec::new();
    for change in &decision.changes {
        let (step, name, generation, adopted) = match change {
            Change::EffectIntended { step, name, generation, .. }
            | Change::EffectNotApplied { step, name, generation, .. } => {
                (step, name, *generation, None)
            }
            Change::RepeatDecided(RepeatDecided { step, name, generation, earlier, .. }) => {
                (step, name, *generation, Some(&earlier.key))
            }
            _ => continue,
        };
        for entry in view.superseded_shard(shard_of(step))?.into_iter().flat_map(|it| &it.effects) {
            let collides = (&entry.step, &entry.name, entry.generation) == (step, name, generation);
            if collides && adopted != Some(&entry.key) && is_unmarked_copy(view, entry)? {
                effects.push(SupersededEffect { is_copied: true, ..entry.clone() });
            }
        }
    }
    if !effects.is_empty() {
        effects.dedup();
        let collected = Collected { effects, ..Collected::default() };
        decision.changes.insert(0, LineageChange::EffectsCollected(collected).into());
    }
    Ok(())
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
    Ok(unrecorded.iter().find(|it| !undone.contains(&it.key)).map(|effect| {
        format!(
            "an earlier version of Standfast created it without the side effect of step `{}`, \
             which could be repeated; fork task {} again",
            effect.step,
            source.task()
        )
    }))
}
