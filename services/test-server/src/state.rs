//! Reads what a namespace waits for from its indexes.

use serde::Serialize;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::TimerKind;
use standfast_domain::state::hold::{Hold, HoldClass, HoldReason};
use standfast_domain::state::index::{self, INBOX, READY_PREFIX, TIMERS, TimerEntry, WORK};
use standfast_domain::state::record::{Gate, Key, Record, StepState};
use standfast_domain::time::Time;
use standfast_engine::queries::records::find_task;
use standfast_engine::queries::step_status::open_hold;
use standfast_engine::{Engine, EngineError, LIMITS, parse_limit_member};

use crate::call_order::CallPath;
use crate::installation::Installation;

#[derive(Serialize)]
pub(crate) struct NamespaceState {
    now_ms: Time,
    next_ms: Option<Time>,
    ready: Vec<ReadyStep>,
    holds: Vec<OpenHold>,
}

#[derive(Serialize)]
struct ReadyStep {
    task: TaskId,
    step: StepId,
    queue: String,
    attempt: u32,
    epoch: u32,
}

#[derive(Serialize)]
struct OpenHold {
    task: TaskId,
    step: Option<StepId>,
    reason: HoldReason,
    class: &'static str,
    message: String,
    since_ms: Time,
    #[serde(skip_serializing_if = "Option::is_none")]
    signal: Option<String>,
}

pub(crate) async fn read(installation: &Installation) -> Result<NamespaceState, EngineError> {
    Ok(NamespaceState {
        now_ms: installation.clock.now(),
        next_ms: next_change(installation).await?,
        ready: ready_steps(installation).await?,
        holds: holds(installation).await?,
    })
}

/// Returns the index entries that a scheduler would look at now.
pub(crate) fn due_entries(installation: &Installation) -> Vec<String> {
    let end = index::time_key(Time(installation.clock.now().0.saturating_add(1)));
    let all = members(installation, |name| [TIMERS, LIMITS, WORK, INBOX].contains(&name));
    let is_due = |(member, index): &(String, String)| match index.as_str() {
        TIMERS => *member < end && timer(member).is_some(),
        LIMITS => *member < end,
        _ => true,
    };
    all.into_iter().filter(is_due).map(|(member, _)| member).collect()
}

pub(crate) async fn step_state(
    engine: &Engine,
    task: &TaskId,
    step: &StepId,
) -> Result<Option<StepState>, EngineError> {
    Ok(match record(engine, task, Key::Step(step.clone())).await? {
        Some(Record::Step(state)) => Some(state),
        _ => None,
    })
}

/// Returns the next time at which a task may change. Reminders and the periodic checks of limits
/// would recur for ever, and so hide that a task is stuck.
async fn next_change(installation: &Installation) -> Result<Option<Time>, EngineError> {
    let (now, members) =
        (installation.clock.now(), |index| members(installation, |it| it == index));
    let timers = members(TIMERS).into_iter().filter_map(|(member, _)| timer(&member));
    let timers = timers.filter(|it| it.kind != TimerKind::Remind).map(|it| it.due);
    let ids = members(LIMITS).into_iter().filter_map(|(member, _)| parse_limit_member(&member));
    let limits = installation.engine.read_limits(&Vec::from_iter(ids)).await?;
    let admissions = limits.iter().filter_map(|it| it.limit.next_admission(now));
    Ok(timers.chain(admissions).filter(|due| *due > now).min())
}

/// Parses a timer, unless it is one of retention, which a namespace does not apply.
fn timer(member: &str) -> Option<TimerEntry> {
    TimerEntry::parse(member)
        .filter(|it| !matches!(it.kind, TimerKind::Remove | TimerKind::Creation))
}

async fn ready_steps(installation: &Installation) -> Result<Vec<ReadyStep>, EngineError> {
    let (engine, mut ready) = (&installation.engine, Vec::new());
    for (member, name) in members(installation, |name| name.starts_with(READY_PREFIX)) {
        let Some((since, task, step)) = index::parse_ready_member(&member) else { continue };
        let path = installation.call_order.path(engine, &task, &step).await?;
        let attempt = step_state(engine, &task, &step).await?.map_or(1, |it| it.attempt);
        let gate = match record(engine, &task, Key::Gate).await? {
            Some(Record::Gate(gate)) => gate,
            _ => Gate::default(),
        };
        let queue = name[READY_PREFIX.len()..].to_owned();
        ready.push(((since, path), ReadyStep { task, step, queue, attempt, epoch: gate.epoch }));
    }
    Ok(in_order(ready))
}

async fn holds(installation: &Installation) -> Result<Vec<OpenHold>, EngineError> {
    let (engine, mut open) = (&installation.engine, Vec::new());
    for (member, name) in members(installation, |name| name.starts_with(index::HELD_PREFIX)) {
        let Some((since, task, step)) = index::parse_held_member(&member) else { continue };
        let found = open_holds(engine, &task, step.as_ref()).await?;
        let is_listed = |hold: &Hold| hold.since == since && index::held_index(hold.reason) == name;
        let path = match &step {
            Some(step) => installation.call_order.path(engine, &task, step).await?,
            None => CallPath::new(),
        };
        let listed = found.into_iter().filter(is_listed).map(|hold| OpenHold {
            task: task.clone(),
            step: step.clone(),
            reason: hold.reason,
            class: match hold.reason.facts().class {
                HoldClass::Waiting => "waiting",
                HoldClass::Blocked => "blocked",
            },
            message: hold.message,
            since_ms: since,
            signal: hold.signal.map(|signal| signal.name),
        });
        open.extend(listed.map(|hold| ((since, path.clone()), hold)));
    }
    Ok(in_order(open))
}

fn in_order<T>(mut items: Vec<((Time, CallPath), T)>) -> Vec<T> {
    items.sort_by(|one, other| one.0.cmp(&other.0));
    items.into_iter().map(|(_, item)| item).collect()
}

/// Returns the holds of a step, or the task's own. A task that is ending leaves stale ones behind.
async fn open_holds(
    engine: &Engine,
    task: &TaskId,
    step: Option<&StepId>,
) -> Result<Vec<Hold>, EngineError> {
    let Some(found) = find_task(engine, task).await? else { return Ok(Vec::new()) };
    let Some(step) = step else { return Ok(found.gate.holds) };
    let definition = record(engine, task, Key::Definition(step.clone())).await?;
    Ok(match (definition, step_state(engine, task, step).await?) {
        (Some(Record::Definition(definition)), Some(state)) => {
            Vec::from_iter(open_hold(&found.header.phase, definition.step_group(), &state).cloned())
        }
        _ => Vec::new(),
    })
}

async fn record(engine: &Engine, task: &TaskId, key: Key) -> Result<Option<Record>, EngineError> {
    Ok(engine.read(task, std::slice::from_ref(&key)).await?.remove(&key).flatten())
}

/// Returns the members of some indexes in all partitions, in order, each with its index.
fn members(installation: &Installation, is_wanted: impl Fn(&str) -> bool) -> Vec<(String, String)> {
    let contents = installation.store.contents();
    let indexes = contents.indexes.values().flatten().filter(|(name, _)| is_wanted(name));
    let mut all = Vec::from_iter(indexes.flat_map(|(name, members)| {
        members.iter().map(move |member| (member.clone(), name.clone()))
    }));
    all.sort();
    all
}
