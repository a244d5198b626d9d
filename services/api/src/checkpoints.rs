//! The points that a task has passed: one after every step of its plan that has settled.
//!
//! Nothing is stored for them. The log is read once from its beginning to its end, page by page,
//! and the cursor carries what was counted on the way:
//!
//! ```text
//! event   1 2 3 4 5 6 7 8 9 …       a page ends before the checkpoint that has no room in it,
//!               ▲     ▲     ▲       so that what came after the last one is known;
//!               1st   2nd   3rd     the next page begins with that event
//! ```

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde_json::json;
use standfast_domain::commit::Scope;
use standfast_domain::event::{
    ArtifactSummary, Change, Event, Inheriting, SettledState, decode_event,
};
use standfast_domain::ids::StepId;
use standfast_domain::record::{Key, Record, StepGroup};
use standfast_engine::ports::StoreError;
use standfast_protocol::checkpoints::{
    CheckpointArtifact, CheckpointPage, CheckpointQuery, CheckpointView, NextEvent,
};
use standfast_protocol::events::EventView;
use standfast_protocol::paths;
use standfast_protocol::steps::StepState;

use crate::auth::{AuthorizedTask, required};
use crate::cursor::CursorScope;
use crate::problems::ApiError;
use crate::task_records::{self, TaskRecords};
use crate::text::plain;
use crate::{Api, extract, present};

/// Events that are read at a time.
const EVENTS_PER_READ: u64 = 200;
/// Events that one page looks at: where few steps settle it ends early.
const EVENTS_PER_PAGE_MAX: u64 = 2_000;
/// Events that are shown after a checkpoint.
const NEXT_MAX: usize = 5;

/// Lists a task's checkpoints, oldest first.
#[utoipa::path(get, path = paths::CHECKPOINTS, tag = "checkpoints",
    params(("id" = String, Path, description = "The task ID"), CheckpointQuery),
    responses((status = 200, body = CheckpointPage, description = "A page of checkpoints")))]
pub(crate) async fn list(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
    uri: Uri,
) -> Result<Json<CheckpointPage>, ApiError> {
    let query: CheckpointQuery = extract::query(&uri)?;
    let limit = extract::page_limit(query.limit)?;
    let list = CursorScope::new(&json!(["checkpoints", records.task]));
    let from = match &query.cursor {
        Some(cursor) => {
            LogPosition::read(&list.position(cursor)?).ok_or_else(ApiError::bad_cursor)?
        }
        None => LogPosition { event: 0, round: 1, effects: 0 },
    };
    let (checkpoints, next) = page(&api, &records, from, limit).await?;
    let next_cursor = next.map(|next| list.cursor(&next.write()));
    Ok(Json(CheckpointPage { checkpoints, next_cursor }))
}

/// A place in the log, and what was counted before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogPosition {
    /// The number of the next event.
    event: u64,
    /// The last round that was opened.
    round: u32,
    /// Effects that have happened.
    effects: u64,
}

impl LogPosition {
    fn write(self) -> String {
        format!("{}.{}.{}", self.event, self.round, self.effects)
    }

    fn read(text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, '.');
        let (event, round) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some(Self { event, round, effects: parts.next()?.parse().ok()? })
    }

    /// Goes past an event.
    fn pass(&mut self, event: &Event) {
        self.event = event.sequence + 1;
        match &event.change {
            Change::EffectConfirmed { .. } => self.effects += 1,
            Change::RoundOpened { round, .. } | Change::StepsRepeated { round, .. } => {
                self.round = *round;
            }
            Change::TaskRewound(rewinding) => self.round = rewinding.round,
            _ => {}
        }
    }
}

/// A step that has settled, as its event tells it.
struct SettledStep<'a> {
    step: &'a StepId,
    state: StepState,
    name: Option<&'a str>,
    artifacts: &'a [ArtifactSummary],
}

/// Gives the step of the plan that an event has settled. Those that undo or clean up are none.
fn settled<'a>(
    base: &TaskRecords,
    event: &'a Event,
    timers: &'a BTreeMap<StepId, String>,
) -> Option<SettledStep<'a>> {
    let (step, state, name) = match &event.change {
        Change::StepSucceeded { step, checkpoint, .. }
        | Change::ChildrenJoined { step, checkpoint, .. }
        | Change::StepAnswered { step, checkpoint, .. } => {
            (step, StepState::Succeeded, checkpoint.as_deref())
        }
        Change::TimerFired { step } => {
            (step, StepState::Succeeded, timers.get(step).map(String::as_str))
        }
        Change::StepInherited(Inheriting { step, settled: Some(state), checkpoint, .. }) => {
            let state = match state {
                SettledState::Succeeded => StepState::Succeeded,
                SettledState::Failed => StepState::Failed,
                SettledState::Skipped => StepState::Skipped,
            };
            (step, state, checkpoint.as_deref())
        }
        Change::StepFailed { step, .. } => (step, StepState::Failed, None),
        Change::StepSkipped { step, .. } => (step, StepState::Skipped, None),
        _ => return None,
    };
    let artifacts = match &event.change {
        Change::StepSucceeded { artifacts, .. }
        | Change::StepInherited(Inheriting { artifacts, .. }) => artifacts.as_slice(),
        _ => &[],
    };
    let is_main = base.meta.step_group(step) == StepGroup::Main;
    is_main.then_some(SettledStep { step, state, name, artifacts })
}

/// Says whether an event tells where the task went on, or that it did not.
fn moves_task(change: &Change) -> bool {
    matches!(
        change,
        Change::StepReady { .. }
            | Change::StepHeld { .. }
            | Change::PeopleAsked { .. }
            | Change::ChildrenPlanned { .. }
            | Change::RoundOpened { .. }
            | Change::TaskRewound(_)
            | Change::TaskHeld { .. }
            | Change::StopRequested { .. }
            | Change::TaskFailing { .. }
            | Change::FinallyStarted { .. }
            | Change::TaskEnded { .. }
    )
}

/// Reads up to `limit` checkpoints from a place on, and gives where to go on.
async fn page(
    api: &Api,
    base: &TaskRecords,
    from: LogPosition,
    limit: usize,
) -> Result<(Vec<CheckpointView>, Option<LogPosition>), ApiError> {
    let (mut found, mut place, mut before_last) = (Vec::new(), from, from);
    while place.event < base.header.next_event {
        if place.event - from.event >= EVENTS_PER_PAGE_MAX {
            // A later page sees more of what came after the last one, unless it would begin here.
            let is_cut =
                found.last().is_some_and(|last: &CheckpointView| last.next.len() < NEXT_MAX);
            if is_cut && before_last != from {
                found.pop();
                place = before_last;
            }
            return Ok((found, Some(place)));
        }
        let events = read_events(api, base, place.event, EVENTS_PER_READ).await?;
        if events.is_empty() {
            break;
        }
        let timers = timer_names(api, base, &events).await?;
        for event in &events {
            if let Some(settled) = settled(base, event, &timers) {
                if found.len() == limit {
                    return Ok((found, Some(place)));
                }
                before_last = place;
                found.push(view(event, &settled, place));
            } else if let Some(last) = found.last_mut()
                && last.next.len() < NEXT_MAX
                && moves_task(&event.change)
            {
                last.next.push(next_event(event));
            }
            place.pass(event);
        }
    }
    Ok((found, None))
}

async fn read_events(
    api: &Api,
    base: &TaskRecords,
    from: u64,
    limit: u64,
) -> Result<Vec<Event>, ApiError> {
    let scope = Scope::Task(base.task.clone());
    let stored = api.engine().store().read_events(&scope, from, limit as usize).await?;
    let decode = |(number, bytes): (u64, Vec<u8>)| {
        let stored = decode_event(number, &bytes);
        Ok(stored.map_err(|error| StoreError::Corrupt(error.to_string()))?.event)
    };
    (from..).zip(stored).map(decode).collect()
}

/// Reads the names of checkpoints that timers make: their events do not tell them.
async fn timer_names(
    api: &Api,
    base: &TaskRecords,
    events: &[Event],
) -> Result<BTreeMap<StepId, String>, ApiError> {
    let fired = events.iter().filter_map(|event| match &event.change {
        Change::TimerFired { step } => Some(Key::Definition(step.clone())),
        _ => None,
    });
    let keys: Vec<Key> = fired.collect();
    if keys.is_empty() {
        return Ok(BTreeMap::new());
    }
    let found = task_records::read_task_records(api.engine(), &base.task, keys).await?;
    let names = found.into_values().filter_map(|record| match record {
        Record::Definition(definition) => Some((definition.plan.id, definition.plan.checkpoint?)),
        _ => None,
    });
    Ok(names.collect())
}

fn view(event: &Event, settled: &SettledStep<'_>, place: LogPosition) -> CheckpointView {
    let artifact = |artifact: &ArtifactSummary| CheckpointArtifact {
        name: artifact.name.clone(),
        bytes: artifact.bytes,
        sha256: artifact.sha256.clone(),
    };
    CheckpointView {
        sequence: event.sequence + 1,
        at: event.at.rfc3339(),
        step: settled.step.to_string(),
        state: settled.state,
        round: place.round,
        name: settled.name.map(str::to_owned),
        artifacts: settled.artifacts.iter().map(artifact).collect(),
        effects_landed: place.effects,
        next: Vec::new(),
    }
}

fn next_event(event: &Event) -> NextEvent {
    let EventView { sequence, kind, step, .. } = present::event::view(event);
    NextEvent { sequence, kind, step }
}

/// A checkpoint that was found by its number or its name.
pub(crate) struct FoundCheckpoint {
    /// Its number.
    pub sequence: u64,
    /// The step that had settled.
    pub step: StepId,
    /// The steps of the plan that have settled since.
    pub settled_since: BTreeSet<StepId>,
}

/// Finds a checkpoint by its number or its name; of several with this name the last one counts.
/// `or_step`: the name of a step means the last time that it settled.
pub(crate) async fn find(
    api: &Api,
    base: &TaskRecords,
    checkpoint: &str,
    or_step: bool,
) -> Result<FoundCheckpoint, ApiError> {
    let sequence: Option<u64> = checkpoint.parse().ok();
    let mut steps = BTreeSet::new();
    let mut end = base.header.next_event;
    while end > 0 && sequence.is_none_or(|sequence| sequence <= end) {
        let from = end.saturating_sub(EVENTS_PER_READ);
        let events = read_events(api, base, from, end - from).await?;
        let timers = timer_names(api, base, &events).await?;
        for event in events.iter().rev() {
            let Some(settled) = settled(base, event, &timers) else { continue };
            let is_meant = match sequence {
                Some(sequence) => event.sequence + 1 == sequence,
                None => {
                    settled.name == Some(checkpoint)
                        || (or_step && settled.step.as_str() == checkpoint)
                }
            };
            if is_meant {
                return Ok(FoundCheckpoint {
                    sequence: event.sequence + 1,
                    step: settled.step.clone(),
                    settled_since: steps,
                });
            }
            steps.insert(settled.step.clone());
        }
        end = from;
    }
    let task = &base.task;
    Err(ApiError::not_found(format!(
        "failed to find step or checkpoint `{}` in task {task}; see `standfast checkpoints {task}`",
        plain(checkpoint)
    )))
}
