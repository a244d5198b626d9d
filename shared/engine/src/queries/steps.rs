//! Reads a task's steps in plan order, or one step with its input and output.

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::ids::StepId;
use standfast_domain::state::outcome::Artifact;
use standfast_domain::state::record::{
    Claim, Definition, Key, LIST_CHUNK, Record, StepState, StepStatus,
};
use standfast_domain::state::view::View;
use standfast_domain::time::Time;

use crate::blobs::BlobStore;
use crate::dispatch::registry::{WorkerInfo, WorkerRegistry};
use crate::queries::records::{
    RecordMap, TaskRecords, payload_value, read_needs, read_record, read_task_records,
};
use crate::queries::step_status::{StepWait, online_workers, step_wait_reason};
use crate::{Engine, RequestError};

/// Chunks of step IDs read at a time. Dynamically added steps produce small chunks.
const CHUNKS_PER_READ: u32 = 16;

/// Where a page of steps starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepPosition {
    /// A chunk of step IDs and an offset into it.
    Chunk(u32, usize),
    /// An offset into the `finally` steps, which come last.
    Finally(usize),
}

impl StepPosition {
    /// Encodes the position for a cursor.
    pub fn write(self) -> String {
        match self {
            Self::Chunk(chunk, at) => format!("c{chunk}.{at}"),
            Self::Finally(at) => format!("f{at}"),
        }
    }

    /// Decodes a position.
    pub fn read(text: &str) -> Option<Self> {
        if let Some(at) = text.strip_prefix('f') {
            return Some(Self::Finally(at.parse().ok()?));
        }
        let (chunk, at) = text.strip_prefix('c')?.split_once('.')?;
        Some(Self::Chunk(chunk.parse().ok()?, at.parse().ok()?))
    }
}

/// The records of one step.
pub struct StepDetails<'a> {
    pub records: &'a TaskRecords,
    /// The store's time at the read.
    pub now: Time,
    pub definition: Box<Definition>,
    pub state: StepState,
    /// The claim of the running attempt.
    pub claim: Option<Claim>,
    /// Its dependencies.
    pub needs: Vec<StepId>,
    pub artifacts: Vec<Artifact>,
    /// Why no worker can start it.
    pub waiting_for: Option<StepWait>,
}

/// A step with its input and output.
pub struct StepWithData<'a> {
    pub details: StepDetails<'a>,
    /// The input, once it is resolved.
    pub input: Option<Value>,
    /// The output, if the step succeeded.
    pub output: Option<Value>,
}

/// Returns up to `limit` steps, and the position of the next page.
#[boxed]
pub async fn list_steps<'a>(
    engine: &Engine,
    registry: Option<&WorkerRegistry>,
    base: &'a TaskRecords,
    from: StepPosition,
    limit: usize,
) -> Result<(Vec<StepDetails<'a>>, Option<StepPosition>), RequestError> {
    let (names, next) = names(engine, base, from, limit).await?;
    Ok((read_steps(engine, registry, base, &names).await?, next))
}

/// Reads one step with its input and output.
#[boxed]
pub async fn read_step<'a>(
    engine: &Engine,
    registry: Option<&WorkerRegistry>,
    blobs: &BlobStore,
    base: &'a TaskRecords,
    step: &StepId,
) -> Result<StepWithData<'a>, RequestError> {
    let details = read_steps(engine, registry, base, std::slice::from_ref(step)).await?.pop();
    let details = details.ok_or_else(|| {
        RequestError::not_found(format!("failed to find step `{step}` in task {}", base.task))
    })?;
    let (key, mut output) = (Key::Output(step.clone(), details.state.round), None);
    if matches!(details.state.status, StepStatus::Succeeded { .. })
        && let Some(Record::Payload(payload)) = read_record(engine, &base.task, key).await?
    {
        output = Some(payload_value(blobs, payload).await?);
    }
    Ok(StepWithData { details, input: input(engine, base, step).await?, output })
}

/// Returns up to `limit` step IDs, and the next position.
async fn names(
    engine: &Engine,
    base: &TaskRecords,
    from: StepPosition,
    limit: usize,
) -> Result<(Vec<StepId>, Option<StepPosition>), RequestError> {
    let finally: BTreeSet<&StepId> = base.meta.finally.iter().collect();
    let mut names = Vec::new();
    let mut from = from;
    while let StepPosition::Chunk(chunk, skip) = from {
        let end = base.header.order_chunks.min(chunk.saturating_add(CHUNKS_PER_READ));
        let keys: Vec<Key> = (chunk..end).map(Key::Order).collect();
        if keys.is_empty() {
            from = StepPosition::Finally(0);
            break;
        }
        let mut found = read_task_records(engine, &base.task, keys.clone()).await?;
        for (number, key) in (chunk..end).zip(keys) {
            let Some(Record::Names(part)) = found.remove(&key) else { continue };
            let skip = if number == chunk { skip } else { 0 };
            for (at, name) in part.into_iter().enumerate().skip(skip) {
                if finally.contains(&name) {
                    continue;
                }
                if names.len() == limit {
                    return Ok((names, Some(StepPosition::Chunk(number, at))));
                }
                names.push(name);
            }
        }
        from = StepPosition::Chunk(end, 0);
    }
    let StepPosition::Finally(at) = from else { return Err(RequestError::BadCursor) };
    for (at, name) in base.meta.finally.iter().enumerate().skip(at) {
        if names.len() == limit {
            return Ok((names, Some(StepPosition::Finally(at))));
        }
        names.push(name.clone());
    }
    Ok((names, None))
}

async fn read_steps<'a>(
    engine: &Engine,
    registry: Option<&WorkerRegistry>,
    base: &'a TaskRecords,
    names: &[StepId],
) -> Result<Vec<StepDetails<'a>>, RequestError> {
    let keys = |step: &StepId| {
        [
            Key::Definition(step.clone()),
            Key::Step(step.clone()),
            Key::Claim(step.clone()),
            Key::Artifacts(step.clone()),
            Key::Needs(step.clone(), 0),
        ]
    };
    let wants = names.iter().flat_map(keys).collect();
    let mut records = read_task_records(engine, &base.task, wants).await?;
    let now = engine.now().await?;
    let workers = workers_if_ready(registry, &records).await?;
    let mut steps = Vec::with_capacity(names.len());
    for name in names {
        if let Some(step) = take_details(engine, base, name, &mut records, now, &workers).await? {
            steps.push(step);
        }
    }
    Ok(steps)
}

/// Reads the online workers if any step is ready.
async fn workers_if_ready(
    registry: Option<&WorkerRegistry>,
    records: &RecordMap,
) -> Result<Vec<WorkerInfo>, RequestError> {
    let ready = |record: &Record| {
        matches!(record, Record::Step(StepState { status: StepStatus::Ready { .. }, .. }))
    };
    match records.values().any(ready) {
        true => Ok(online_workers(registry).await?),
        false => Ok(Vec::new()),
    }
}

async fn take_details<'a>(
    engine: &Engine,
    base: &'a TaskRecords,
    step: &StepId,
    records: &mut RecordMap,
    now: Time,
    workers: &[WorkerInfo],
) -> Result<Option<StepDetails<'a>>, RequestError> {
    let definition = match records.remove(&Key::Definition(step.clone())) {
        Some(Record::Definition(definition)) => definition,
        _ => return Ok(None),
    };
    let state = match records.remove(&Key::Step(step.clone())) {
        Some(Record::Step(state)) => state,
        _ => StepState::pending(definition.needs_count),
    };
    let claim = match records.remove(&Key::Claim(step.clone())) {
        Some(Record::Claim(claim)) => Some(claim),
        _ => None,
    };
    let artifacts = match records.remove(&Key::Artifacts(step.clone())) {
        Some(Record::Artifacts(artifacts)) => artifacts,
        _ => Vec::new(),
    };
    let needs = match records.remove(&Key::Needs(step.clone(), 0)) {
        _ if definition.needs_count > LIST_CHUNK as u32 => {
            read_needs(engine, &base.task, step, definition.needs_count).await?
        }
        Some(Record::Names(names)) => names,
        _ => Vec::new(),
    };
    let queues = engine.queue_settings().await;
    let waiting_for =
        step_wait_reason(&definition, &state, workers, &queues).filter(|_| claim.is_none());
    Ok(Some(StepDetails {
        records: base,
        now,
        definition,
        state,
        claim,
        needs,
        artifacts,
        waiting_for,
    }))
}

/// Reads a step's effective input: modified, resolved, or as in the plan.
async fn input(
    engine: &Engine,
    base: &TaskRecords,
    step: &StepId,
) -> Result<Option<Value>, RequestError> {
    let read = |view: &View| {
        view.require_steps([step])?;
        let state = view.step(step)?;
        if state.status == StepStatus::Pending && !state.is_suspended() {
            return Ok(None);
        }
        Ok(match state.input_key(step).map(|key| view.get(&key)).transpose()? {
            Some(Some(Record::Value(input))) => Some(input.clone()),
            Some(_) => None,
            // A withdrawn call may share its arguments with a call that has since been replaced.
            None if state.is_withdrawn()
                && view.definition(step)?.call.as_ref().is_some_and(|it| it.deltas > 0) =>
            {
                None
            }
            None => Some(view.defined_input(view.definition(step)?)?.into_owned()),
        })
    };
    Ok(engine.query(&base.task, read).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_round_trip() {
        for from in
            [StepPosition::Chunk(0, 0), StepPosition::Chunk(12, 399), StepPosition::Finally(3)]
        {
            assert_eq!(StepPosition::read(&from.write()), Some(from));
        }
        for text in ["", "c", "c1", "x1.2", "f-1", "c1.x"] {
            assert_eq!(StepPosition::read(text), None, "{text}");
        }
    }
}
