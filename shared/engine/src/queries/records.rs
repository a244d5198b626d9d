//! Reads the records of many tasks in few calls to the store.

use std::collections::BTreeMap;

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::commit::Scope;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::record::{
    Definition, Gate, Header, Key, LIST_CHUNK, Meta, Payload, Record,
};
use standfast_domain::state::view::View;

use crate::blobs::BlobStore;
use crate::ports::{BATCH_MAX, LoadRequest, StoreError};
use crate::{Engine, EngineError, RequestError};

/// The existing records of one task, by key.
pub(crate) type RecordMap = BTreeMap<Key, Record>;

/// The keys behind [`TaskRecords`].
pub(crate) const TASK_RECORD_KEYS: [Key; 4] = [Key::Header, Key::Gate, Key::Meta, Key::Owner];

/// The records that every request about a task needs.
#[derive(Clone, Debug)]
pub struct TaskRecords {
    pub task: TaskId,
    /// Its phase and counters.
    pub header: Header,
    /// Its task-level holds and stop.
    pub gate: Gate,
    /// The submitted metadata, with the current owner and goal.
    pub meta: Meta,
}

impl TaskRecords {
    /// Converts the records for a query of the domain.
    pub fn into_view(self) -> View {
        let mut view = View::new(self.task);
        view.load(Key::Header, Some(Record::Header(self.header)), None);
        view.load(Key::Gate, Some(Record::Gate(self.gate)), None);
        view.load(Key::Meta, Some(Record::Meta(Box::new(self.meta))), None);
        view
    }
}

/// Reads a task without checking permissions.
#[boxed]
pub async fn find_task(engine: &Engine, task: &TaskId) -> Result<Option<TaskRecords>, EngineError> {
    let mut found = read_task_records(engine, task, TASK_RECORD_KEYS.to_vec()).await?;
    Ok(take_task_records(task.clone(), &mut found))
}

/// Reads a task's metadata, even if its other records are damaged.
#[boxed]
pub async fn find_meta(engine: &Engine, task: &TaskId) -> Result<Option<Meta>, EngineError> {
    let keys = vec![Key::Meta, Key::Owner];
    Ok(take_meta(&mut read_task_records(engine, task, keys).await?))
}

/// Reads records of several tasks. Up to [`BATCH_MAX`] records of one task are read atomically.
pub(crate) async fn read_records(
    engine: &Engine,
    wants: &[(TaskId, Vec<Key>)],
) -> Result<Vec<RecordMap>, EngineError> {
    let mut found: Vec<RecordMap> = wants.iter().map(|_| RecordMap::new()).collect();
    let mut calls: Vec<Vec<(usize, &[Key])>> = vec![Vec::new()];
    let mut remaining = BATCH_MAX;
    for (at, (_, keys)) in wants.iter().enumerate() {
        for part in keys.chunks(BATCH_MAX) {
            if part.len() > remaining {
                calls.push(Vec::new());
                remaining = BATCH_MAX;
            }
            remaining -= part.len();
            calls.last_mut().expect("never empty").push((at, part));
        }
    }
    for call in calls.iter().filter(|call| !call.is_empty()) {
        let loads: Vec<LoadRequest> = call
            .iter()
            .map(|(at, keys)| LoadRequest {
                scope: Scope::Task(wants[*at].0.clone()),
                fields: keys.iter().map(Key::field).collect(),
            })
            .collect();
        let (_, answers) = engine.store().load(&loads).await?;
        for ((at, keys), stored) in call.iter().zip(answers) {
            for (key, stored) in keys.iter().zip(stored) {
                let Some(stored) = stored else { continue };
                let record = Record::decode(key, &stored.bytes)
                    .map_err(|error| StoreError::Corrupt(error.to_string()))?;
                found[*at].insert(key.clone(), record);
            }
        }
    }
    Ok(found)
}

/// Reads records of one task.
pub(crate) async fn read_task_records(
    engine: &Engine,
    task: &TaskId,
    keys: Vec<Key>,
) -> Result<RecordMap, EngineError> {
    let mut found = read_records(engine, &[(task.clone(), keys)]).await?;
    Ok(found.pop().unwrap_or_default())
}

/// Extracts the [`TaskRecords`], if the task exists.
pub(crate) fn take_task_records(task: TaskId, records: &mut RecordMap) -> Option<TaskRecords> {
    let Some(Record::Header(header)) = records.remove(&Key::Header) else { return None };
    let meta = take_meta(records)?;
    let gate = match records.remove(&Key::Gate) {
        Some(Record::Gate(gate)) => gate,
        _ => Gate::default(),
    };
    Some(TaskRecords { task, header, gate, meta })
}

fn take_meta(records: &mut RecordMap) -> Option<Meta> {
    let Some(Record::Meta(mut meta)) = records.remove(&Key::Meta) else { return None };
    if let Some(Record::Owner(now)) = records.remove(&Key::Owner) {
        meta.labels = now.labels(&meta);
        meta.owner = now.owner;
        meta.viewers.extend(now.asked);
        meta.goal = now.goal.unwrap_or(meta.goal);
    }
    Some(*meta)
}

/// Reads a step's definition. Fails if the task has no such step.
pub(crate) async fn read_definition(
    engine: &Engine,
    task: &TaskId,
    step: &StepId,
) -> Result<Definition, RequestError> {
    let key = Key::Definition(step.clone());
    match read_task_records(engine, task, vec![key.clone()]).await?.remove(&key) {
        Some(Record::Definition(definition)) => Ok(*definition),
        _ => Err(RequestError::not_found(format!("failed to find step `{step}` in task {task}"))),
    }
}

/// Reads the IDs of a step's dependencies.
pub(crate) async fn read_needs(
    engine: &Engine,
    task: &TaskId,
    step: &StepId,
    count: u32,
) -> Result<Vec<StepId>, EngineError> {
    let chunks = count.div_ceil(LIST_CHUNK as u32);
    let keys: Vec<Key> = (0..chunks).map(|chunk| Key::Needs(step.clone(), chunk)).collect();
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let mut found = read_task_records(engine, task, keys.clone()).await?;
    let mut names = Vec::new();
    for key in &keys {
        if let Some(Record::Names(part)) = found.remove(key) {
            names.extend(part);
        }
    }
    Ok(names)
}

/// Reads one record.
pub(crate) async fn read_record(
    engine: &Engine,
    task: &TaskId,
    key: Key,
) -> Result<Option<Record>, EngineError> {
    Ok(read_task_records(engine, task, vec![key]).await?.into_values().next())
}

/// Returns a payload's value, reading it from the blob store if necessary.
pub(crate) async fn payload_value(
    blobs: &BlobStore,
    payload: Payload,
) -> Result<Value, RequestError> {
    match payload {
        Payload::Inline(value) => Ok(value),
        Payload::Blob { name, .. } => {
            serde_json::from_slice(&blobs.get(&name).await?).map_err(RequestError::corrupt)
        }
    }
}
