//! Reads the records that views are made of, many tasks in few calls of the store.

use std::collections::BTreeMap;

use standfast_domain::commit::Scope;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::hold::Hold;
use standfast_domain::state::lease::LeaseState;
use standfast_domain::state::record::{
    Claim, Definition, Gate, Header, Key, LIST_CHUNK, Meta, Record, StepGroup, StepState,
};
use standfast_domain::state::view::View;
use standfast_domain::time::Time;
use standfast_engine::ports::{BATCH_MAX, LoadRequest, StoreError};
use standfast_engine::{Engine, EngineError};
use standfast_protocol::steps::WaitingFor;

use crate::Api;
use crate::middleware::problems::ApiError;

/// Records of one task, by key; those that do not exist are left out.
pub(crate) type RecordMap = BTreeMap<Key, Record>;

/// What every view of a task needs.
#[derive(Clone, Debug)]
pub(crate) struct TaskRecords {
    pub task: TaskId,
    pub header: Header,
    pub gate: Gate,
    /// What was submitted, with the owner of now.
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

/// A step that is neither settled nor still waiting for others.
#[derive(Clone, Debug)]
pub(crate) struct ActiveStep {
    /// Its place in the plan, from 1.
    pub number: u64,
    pub step: StepId,
    pub state: StepState,
    pub claim: Option<Claim>,
    pub step_group: StepGroup,
}

/// What was found below a step that waits for tasks.
#[derive(Clone, Debug, Default)]
pub(crate) struct BlockedChildren {
    /// Tasks that need a person.
    pub tasks: Vec<TaskId>,
    /// True if none of the others moves by itself.
    pub is_stuck: bool,
    /// The first pending requests for approval or input among them.
    pub questions: Vec<ChildQuestion>,
}

/// A step of a descendant task that waits for approval or input.
#[derive(Clone, Debug)]
pub(crate) struct ChildQuestion {
    pub records: TaskRecords,
    pub step: StepId,
    pub state: StepState,
    pub hold: Hold,
}

/// A task and all its steps that are at work or held.
#[derive(Clone, Debug)]
pub(crate) struct TaskSummary {
    pub records: TaskRecords,
    pub now: Time,
    /// In plan order.
    pub active_steps: Vec<ActiveStep>,
    /// The step that made the task fail.
    pub cause: Option<(StepId, StepState)>,
    /// What was found below steps that wait for tasks, once that was looked for.
    pub blocked_children: BTreeMap<StepId, BlockedChildren>,
    /// Attempts that run in tasks below a paused one.
    pub attempts_below: u64,
    /// What its next ready step waits for, once that was looked for.
    pub waiting_for: Option<WaitingFor>,
    /// Names that were walked.
    pub names_read: u64,
    /// What it may do, if it has a lease.
    pub lease: Option<LeaseState>,
    /// The leases of ancestors that apply to it, if they were read.
    pub ancestor_leases: Vec<LeaseState>,
}

/// Reads records of several tasks. The records of one task are read at one moment if they are
/// at most [`BATCH_MAX`].
pub(crate) async fn read_records(
    engine: &Engine,
    wants: &[(TaskId, Vec<Key>)],
) -> Result<Vec<RecordMap>, EngineError> {
    let mut found: Vec<RecordMap> = wants.iter().map(|_| RecordMap::new()).collect();
    let mut calls: Vec<Vec<(usize, &[Key])>> = vec![Vec::new()];
    let mut room = BATCH_MAX;
    for (at, (_, keys)) in wants.iter().enumerate() {
        for part in keys.chunks(BATCH_MAX) {
            if part.len() > room {
                calls.push(Vec::new());
                room = BATCH_MAX;
            }
            room -= part.len();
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

/// Takes the base of a task out of its records, if it exists.
pub(crate) fn take_task_records(task: TaskId, records: &mut RecordMap) -> Option<TaskRecords> {
    let Some(Record::Header(header)) = records.remove(&Key::Header) else { return None };
    let meta = take_meta(records)?;
    let gate = match records.remove(&Key::Gate) {
        Some(Record::Gate(gate)) => gate,
        _ => Gate::default(),
    };
    Some(TaskRecords { task, header, gate, meta })
}

/// Takes out what was submitted, with the owner of now.
fn take_meta(records: &mut RecordMap) -> Option<Meta> {
    let Some(Record::Meta(mut meta)) = records.remove(&Key::Meta) else { return None };
    if let Some(Record::Owner(now)) = records.remove(&Key::Owner) {
        meta.owner = now.owner;
        meta.viewers.extend(now.asked);
        meta.goal = now.goal.unwrap_or(meta.goal);
    }
    Some(*meta)
}

/// The records that make a [`TaskRecords`].
pub(crate) const TASK_RECORD_KEYS: [Key; 4] = [Key::Header, Key::Gate, Key::Meta, Key::Owner];

/// Reads a task, whoever asks: whether the caller may see it is for
/// [`crate::middleware::auth::AuthorizedTask`].
pub(crate) async fn find_task(
    api: &Api,
    task: &TaskId,
) -> Result<Option<TaskRecords>, EngineError> {
    let mut found = read_task_records(api.engine(), task, TASK_RECORD_KEYS.to_vec()).await?;
    Ok(take_task_records(task.clone(), &mut found))
}

/// Reads what was submitted as a task, with the owner of now, be it that other records are damaged.
pub(crate) async fn find_meta(api: &Api, task: &TaskId) -> Result<Option<Meta>, EngineError> {
    let keys = vec![Key::Meta, Key::Owner];
    Ok(take_meta(&mut read_task_records(api.engine(), task, keys).await?))
}

/// Reads the definition of a step of a task; a step that the plan lacks is not found.
pub(crate) async fn definition(
    engine: &Engine,
    task: &TaskId,
    step: &StepId,
) -> Result<Definition, ApiError> {
    let key = Key::Definition(step.clone());
    match read_task_records(engine, task, vec![key.clone()]).await?.remove(&key) {
        Some(Record::Definition(definition)) => Ok(*definition),
        _ => Err(ApiError::not_found(format!("failed to find step `{step}` in task {task}"))),
    }
}

/// Reads all names a step needs.
pub(crate) async fn needs(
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

#[cfg(test)]
impl TaskSummary {
    /// Makes a summary for tests of what is shown.
    pub fn of(records: TaskRecords, active_steps: Vec<ActiveStep>) -> Self {
        Self {
            records,
            now: Time(0),
            active_steps,
            cause: None,
            blocked_children: BTreeMap::new(),
            attempts_below: 0,
            waiting_for: None,
            names_read: 0,
            lease: None,
            ancestor_leases: Vec::new(),
        }
    }
}
