//! Finds the effects that earlier versions left out of a fork. Such a fork must not run again.

use super::undone::undone_keys;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::record::{Key, Record};
use crate::state::view::View;

/// An effect that a task had confirmed at a checkpoint.
#[derive(Clone, Debug)]
pub struct ConfirmedEffect {
    step: StepId,
    key: String,
    request_sha256: String,
}

/// Returns the confirmed effects of a task's steps.
pub fn confirmed_effects(task: &View) -> Result<Vec<ConfirmedEffect>, DecideError> {
    let definitions = task.definitions()?.into_iter();
    let forked = definitions.filter(|it| it.undo_of.is_none() && !it.plan.id.is_cleanup());
    let steps = Vec::from_iter(forked.map(|it| &it.plan.id));
    task.require(steps.iter().map(|step| Key::Effects((*step).clone())))?;
    let mut confirmed = Vec::new();
    for step in steps {
        for (name, effect) in task.effects(step)?.iter().filter(|(_, it)| it.is_confirmed()) {
            let key = effect.key(task.task(), step, name);
            let request_sha256 = effect.sent_sha256().to_owned();
            confirmed.push(ConfirmedEffect { step: step.clone(), key, request_sha256 });
        }
    }
    Ok(confirmed)
}

/// Returns those effects of a fork's checkpoint whose results it has kept without a record of the
/// request. This happened if the source had run their steps again before the fork.
pub fn unrecorded_effects(
    fork: &View,
    at_checkpoint: &[ConfirmedEffect],
) -> Result<Vec<ConfirmedEffect>, DecideError> {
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
            list.stored_effects.iter().all(|it| it["request_sha256"] != effect.request_sha256)
        });
    }
    Ok(missing)
}

/// Explains why a fork cannot run again, unless its source has undone the `unrecorded` effects.
pub fn describe_unrecorded(
    source: &View,
    unrecorded: &[ConfirmedEffect],
) -> Result<Option<String>, DecideError> {
    let undone = undone_keys(source, unrecorded.iter().map(|it| (&it.key, None)))?;
    let missing = unrecorded.iter().find(|it| !undone.contains(&it.key));
    Ok(missing.map(|effect| {
        format!(
            "an earlier version of Standfast left it without the side effect of step `{}`, which \
             could be repeated; fork task {} again, but note that the new fork will not know the \
             effects that this one has sent",
            effect.step,
            source.task()
        )
    }))
}
