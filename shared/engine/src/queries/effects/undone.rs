//! Finds out when side effects were undone. An undo is a step named after the confirmation's
//! number.

use std::collections::BTreeMap;

use standfast_domain::ids::StepId;
use standfast_domain::state::record::{
    Confirmation, Effect, EffectStatus, Key, Record, StepState, StepStatus,
};
use standfast_domain::time::Time;

use crate::queries::records::{TaskRecords, read_task_records};
use crate::{Engine, RequestError};

/// An effect of a step, with its name.
type NamedEffect<'a> = (&'a StepId, &'a str, &'a Effect);

/// Returns when each side effect was undone, if it was.
pub(crate) async fn undo_times(
    engine: &Engine,
    base: &TaskRecords,
    effects: &[NamedEffect<'_>],
) -> Result<Vec<Option<Time>>, RequestError> {
    if base.header.undos == 0 {
        return Ok(vec![None; effects.len()]);
    }
    let earlier = earlier_numbers(engine, base, effects).await?;
    let run = |(step, name, effect): &NamedEffect<'_>| {
        let EffectStatus::Confirmed { confirmation, .. } = &effect.status else { return None };
        let key = ((*step).clone(), (*name).to_owned(), effect.generation);
        let number = confirmation.or_else(|| earlier.get(&key).copied())?;
        Some(Key::Step(step.undo_run(number)))
    };
    let runs: Vec<Option<Key>> = effects.iter().map(run).collect();
    let wants = runs.iter().flatten().cloned().collect();
    let found = read_task_records(engine, &base.task, wants).await?;
    let succeeded_at = |run: &Key| match found.get(run) {
        Some(Record::Step(StepState { status: StepStatus::Succeeded { at }, .. })) => Some(*at),
        _ => None,
    };
    Ok(runs.iter().map(|run| run.as_ref().and_then(succeeded_at)).collect())
}

/// Finds the confirmation numbers of the side effects that do not store one, such as earlier
/// generations.
async fn earlier_numbers(
    engine: &Engine,
    base: &TaskRecords,
    effects: &[NamedEffect<'_>],
) -> Result<BTreeMap<(StepId, String, u32), u32>, RequestError> {
    let unnumbered = effects.iter().filter(|(_, _, effect)| {
        matches!(effect.status, EffectStatus::Confirmed { confirmation: None, .. })
    });
    let wants = unnumbered.map(|(step, _, _)| Key::Definition((*step).clone())).collect();
    let definitions = read_task_records(engine, &base.task, wants).await?;
    let has_undo = |record: &Record| match record {
        Record::Definition(definition) => definition.plan.undo.is_some() || definition.revised > 0,
        _ => false,
    };
    if !definitions.values().any(has_undo) {
        return Ok(BTreeMap::new());
    }
    let keys = (1..=base.header.confirmations).map(Key::Confirmation).collect();
    let confirmations = read_task_records(engine, &base.task, keys).await?;
    let numbered = confirmations.into_iter().filter_map(|entry| match entry {
        (Key::Confirmation(number), Record::Confirmation(confirmation)) => {
            let Confirmation { step, name, generation, .. } = confirmation;
            Some(((step, name, generation), number))
        }
        _ => None,
    });
    Ok(numbered.collect())
}
