//! When a stop has undone an effect: the run that undoes it is a step whose name follows from the
//! number of the effect's confirmation.

use std::collections::BTreeMap;

use standfast_domain::ids::StepId;
use standfast_domain::state::record::{
    Confirmation, Effect, EffectStatus, Key, Record, StepState, StepStatus, StopMode,
};
use standfast_domain::time::Time;

use crate::Api;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::task_records::{TaskRecords, read_task_records};

/// An effect of a step, with its name.
pub(crate) type NamedEffect<'a> = (&'a StepId, &'a str, &'a Effect);

/// Gives for each of some effects when a stop has undone it, if one has. It reads the runs that
/// undo these effects, and no others.
pub(crate) async fn undone_at(
    api: &Api,
    base: &TaskRecords,
    effects: &[NamedEffect<'_>],
) -> Result<Vec<Option<Time>>, ApiError> {
    let stop = base.gate.stop.as_ref();
    if stop.is_none_or(|stop| stop.mode != StopMode::Undo) {
        return Ok(vec![None; effects.len()]);
    }
    let earlier = earlier_numbers(api, base, effects).await?;
    let run = |(step, name, effect): &NamedEffect<'_>| {
        let EffectStatus::Confirmed { confirmation, .. } = &effect.status else { return None };
        let key = ((*step).clone(), (*name).to_owned(), effect.generation);
        let number = confirmation.or_else(|| earlier.get(&key).copied())?;
        Some(Key::Step(step.undo_run(number)))
    };
    let runs: Vec<Option<Key>> = effects.iter().map(run).collect();
    let wants = runs.iter().flatten().cloned().collect();
    let found = read_task_records(api.engine(), &base.task, wants).await?;
    let succeeded_at = |run: &Key| match found.get(run) {
        Some(Record::Step(StepState { status: StepStatus::Succeeded { at }, .. })) => Some(*at),
        _ => None,
    };
    Ok(runs.iter().map(|run| run.as_ref().and_then(succeeded_at)).collect())
}

/// Finds the numbers of effects that were stored before they knew them, by step, name and
/// generation. Only for those all confirmations of the task are read.
async fn earlier_numbers(
    api: &Api,
    base: &TaskRecords,
    effects: &[NamedEffect<'_>],
) -> Result<BTreeMap<(StepId, String, u32), u32>, ApiError> {
    let unnumbered = effects.iter().filter(|(_, _, effect)| {
        matches!(effect.status, EffectStatus::Confirmed { confirmation: None, .. })
    });
    let wants = unnumbered.map(|(step, _, _)| Key::Definition((*step).clone())).collect();
    let definitions = read_task_records(api.engine(), &base.task, wants).await?;
    let has_undo = |record: &Record| match record {
        Record::Definition(definition) => definition.plan.undo.is_some(),
        _ => false,
    };
    if !definitions.values().any(has_undo) {
        return Ok(BTreeMap::new());
    }
    let keys = (1..=base.header.confirmations).map(Key::Confirmation).collect();
    let confirmations = read_task_records(api.engine(), &base.task, keys).await?;
    let numbered = confirmations.into_iter().filter_map(|entry| match entry {
        (Key::Confirmation(number), Record::Confirmation(confirmation)) => {
            let Confirmation { step, name, generation, .. } = confirmation;
            Some(((step, name, generation), number))
        }
        _ => None,
    });
    Ok(numbered.collect())
}
