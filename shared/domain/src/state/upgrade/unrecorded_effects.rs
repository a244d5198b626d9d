//! Finds the effects that earlier versions left out of a fork. Such a fork must not run again.

use crate::error::DecideError;
use crate::ids::TaskId;
use crate::state::record::{Key, Record};
use crate::state::superseded::SupersededEffect;
use crate::state::view::View;

/// Returns the confirmed effects of a task's steps.
pub fn confirmed_effects(task: &View) -> Result<Vec<SupersededEffect>, DecideError> {
    let definitions = task.definitions()?.into_iter();
    let forked = definitions.filter(|it| it.undo_of.is_none() && !it.plan.id.is_cleanup());
    let steps = Vec::from_iter(forked.map(|it| it.plan.id.clone()));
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
