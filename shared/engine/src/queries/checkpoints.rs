//! Derives checkpoints from a task's event log: one after each finished step.
//!
//! Checkpoints are not stored. Pages scan the log once, and their position carries the running
//! counts. A page ends just before the first checkpoint that does not fit.

use std::collections::BTreeMap;

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::StepId;
use standfast_domain::queries::checkpoints::{
    CheckpointSearch, FoundCheckpoint, LogPosition, moves_task, settled,
};
use standfast_domain::state::event::{ArtifactSummary, Change, Event, SettledState};
use standfast_domain::state::record::{Key, Record, StepStatus};
use standfast_domain::time::Time;

use crate::queries::events::read_events;
use crate::queries::records::{TaskRecords, read_task_records};
use crate::{Engine, RequestError};

/// Events that are read at a time.
const EVENTS_PER_READ: u64 = 200;

/// Events scanned per page. A page ends early if few steps finish in them.
const EVENTS_PER_PAGE_MAX: u64 = 2_000;

/// Events that are shown after a checkpoint.
const NEXT_MAX: usize = 5;

/// The point in a task's history at which a step finished.
pub struct Checkpoint {
    /// The position of the step's event, with the counts up to it.
    pub position: LogPosition,
    /// When the step finished.
    pub at: Time,
    pub step: StepId,
    /// How the step finished.
    pub state: SettledState,
    /// The name from the plan or the handler.
    pub name: Option<String>,
    /// What comes next, according to the function that named it.
    pub next_action: Option<String>,
    /// The step's artifacts.
    pub artifacts: Vec<ArtifactSummary>,
    /// The first events that followed.
    pub next: Vec<Event>,
}

/// Returns up to `limit` checkpoints, and the position of the next page.
#[boxed]
pub async fn list_checkpoints(
    engine: &Engine,
    base: &TaskRecords,
    from: LogPosition,
    limit: usize,
) -> Result<(Vec<Checkpoint>, Option<LogPosition>), RequestError> {
    let (mut found, next) = scan(engine, base, from, limit).await?;
    let named = found.iter().filter(|it| it.name.is_some()).map(|it| it.step.clone());
    let keys: Vec<Key> =
        named.flat_map(|step| [Key::Definition(step.clone()), Key::Step(step)]).collect();
    if keys.is_empty() {
        return Ok((found, next));
    }
    let records = read_task_records(engine, &base.task, keys).await?;
    for checkpoint in &mut found {
        let step = &checkpoint.step;
        // After a rewind, the definition belongs to a later checkpoint.
        if let Some(Record::Step(state)) = records.get(&Key::Step(step.clone()))
            && state.status == (StepStatus::Succeeded { at: checkpoint.at })
            && let Some(Record::Definition(defined)) = records.get(&Key::Definition(step.clone()))
        {
            checkpoint.next_action = defined.call.as_ref().and_then(|it| it.next_action.clone());
        }
    }
    Ok((found, next))
}

async fn scan(
    engine: &Engine,
    base: &TaskRecords,
    from: LogPosition,
    limit: usize,
) -> Result<(Vec<Checkpoint>, Option<LogPosition>), RequestError> {
    let (mut found, mut position, mut before_last) = (Vec::new(), from, from);
    while position.event < base.header.next_event {
        if position.event - from.event >= EVENTS_PER_PAGE_MAX {
            // Defer a checkpoint with incomplete `next` events, unless no progress would be made.
            let is_cut = found.last().is_some_and(|last: &Checkpoint| last.next.len() < NEXT_MAX);
            if is_cut && before_last != from {
                found.pop();
                position = before_last;
            }
            return Ok((found, Some(position)));
        }
        let events = read_events(engine, &base.task, position.event, EVENTS_PER_READ).await?;
        if events.is_empty() {
            break;
        }
        let timers = timer_names(engine, base, &events).await?;
        for event in &events {
            if let Some(settled) = settled(&base.meta, event, &timers) {
                if found.len() == limit {
                    return Ok((found, Some(position)));
                }
                before_last = position;
                found.push(Checkpoint {
                    position,
                    at: event.at,
                    step: settled.step.clone(),
                    state: settled.state,
                    name: settled.name.map(str::to_owned),
                    next_action: None,
                    artifacts: settled.artifacts.to_vec(),
                    next: Vec::new(),
                });
            } else if let Some(last) = found.last_mut()
                && last.next.len() < NEXT_MAX
                && moves_task(&event.change)
            {
                last.next.push(event.clone());
            }
            position.pass(event);
        }
    }
    Ok((found, None))
}

/// Finds the latest checkpoint with a number or name. With `or_step`, a step ID also matches.
pub async fn find_checkpoint(
    engine: &Engine,
    base: &TaskRecords,
    checkpoint: &str,
    or_step: bool,
) -> Result<FoundCheckpoint, RequestError> {
    let mut search = CheckpointSearch::new(checkpoint, or_step);
    let mut end = base.header.next_event;
    while search.may_be_within(end) {
        let from = end.saturating_sub(EVENTS_PER_READ);
        let events = read_events(engine, &base.task, from, end - from).await?;
        let timers = timer_names(engine, base, &events).await?;
        for event in events.iter().rev() {
            let settled = settled(&base.meta, event, &timers);
            if let Some(found) = settled.and_then(|settled| search.visit(event, &settled)) {
                return Ok(found);
            }
        }
        end = from;
    }
    let task = &base.task;
    Err(RequestError::not_found(format!(
        "failed to find step or checkpoint `{}` in task {task}; see `standfast checkpoints {task}`",
        checkpoint
    )))
}

/// Reads the checkpoint names of timer steps, which their events omit.
async fn timer_names(
    engine: &Engine,
    base: &TaskRecords,
    events: &[Event],
) -> Result<BTreeMap<StepId, String>, RequestError> {
    let fired = events.iter().filter_map(|event| match &event.change {
        Change::TimerFired { step } => Some(Key::Definition(step.clone())),
        _ => None,
    });
    let keys: Vec<Key> = fired.collect();
    if keys.is_empty() {
        return Ok(BTreeMap::new());
    }
    let found = read_task_records(engine, &base.task, keys).await?;
    let names = found.into_values().filter_map(|record| match record {
        Record::Definition(definition) => Some((definition.plan.id, definition.plan.checkpoint?)),
        _ => None,
    });
    Ok(names.collect())
}
