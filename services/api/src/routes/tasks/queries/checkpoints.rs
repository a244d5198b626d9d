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

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde_json::json;
use standfast_domain::commit::Scope;
use standfast_domain::ids::StepId;
use standfast_domain::queries::checkpoints::{
    CheckpointSearch, FoundCheckpoint, LogPosition, SettledStep, moves_task, settled,
};
use standfast_domain::state::event::{ArtifactSummary, Change, Event, SettledState, decode_event};
use standfast_domain::state::record::{Key, Record};
use standfast_engine::ports::StoreError;
use standfast_protocol::checkpoints::{
    CheckpointArtifact, CheckpointPage, CheckpointQuery, CheckpointView, NextEvent,
};
use standfast_protocol::events::EventView;
use standfast_protocol::paths;
use standfast_protocol::steps::StepState;

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::task_records::{self, TaskRecords};
use crate::views::text::plain;
use crate::{Api, views};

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
            if let Some(settled) = settled(&base.meta, event, &timers) {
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
        state: match settled.state {
            SettledState::Succeeded => StepState::Succeeded,
            SettledState::Failed => StepState::Failed,
            SettledState::Skipped => StepState::Skipped,
        },
        round: place.round,
        name: settled.name.map(str::to_owned),
        artifacts: settled.artifacts.iter().map(artifact).collect(),
        effects_landed: place.effects,
        next: Vec::new(),
    }
}

fn next_event(event: &Event) -> NextEvent {
    let EventView { sequence, kind, step, .. } = views::event::view(event);
    NextEvent { sequence, kind, step }
}

/// Finds a checkpoint by its number or its name; of several with this name the last one counts.
/// `or_step`: the name of a step means the last time that it settled.
pub(crate) async fn find(
    api: &Api,
    base: &TaskRecords,
    checkpoint: &str,
    or_step: bool,
) -> Result<FoundCheckpoint, ApiError> {
    let mut search = CheckpointSearch::new(checkpoint, or_step);
    let mut end = base.header.next_event;
    while search.may_be_within(end) {
        let from = end.saturating_sub(EVENTS_PER_READ);
        let events = read_events(api, base, from, end - from).await?;
        let timers = timer_names(api, base, &events).await?;
        for event in events.iter().rev() {
            let settled = settled(&base.meta, event, &timers);
            if let Some(found) = settled.and_then(|settled| search.visit(event, &settled)) {
                return Ok(found);
            }
        }
        end = from;
    }
    let task = &base.task;
    Err(ApiError::not_found(format!(
        "failed to find step or checkpoint `{}` in task {task}; see `standfast checkpoints {task}`",
        plain(checkpoint)
    )))
}
