//! Steps of a task: pages in the order of the plan, and one with its output.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde_json::{Value, json};
use standfast_domain::ids::StepId;
use standfast_domain::state::record::{Key, LIST_CHUNK, Payload, Record, StepState, StepStatus};
use standfast_domain::time::Time;
use standfast_engine::dispatch::registry::WorkerInfo;
use standfast_protocol::paths;
use standfast_protocol::steps::{StepPage, StepQuery, StepView};

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::task_records::{self, RecordMap, TaskRecords};
use crate::{Api, views};

/// Chunks of names that are read at a time: outcomes that add one step each make short ones.
const CHUNKS_AT_ONCE: u32 = 16;

/// Where a page of steps begins: an offset into the names in stored order, `finally` steps left
/// out, and behind them the `finally` steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StepPosition {
    Chunk(u32, usize),
    Finally(usize),
}

impl StepPosition {
    fn write(self) -> String {
        match self {
            Self::Chunk(chunk, at) => format!("c{chunk}.{at}"),
            Self::Finally(at) => format!("f{at}"),
        }
    }

    fn read(text: &str) -> Option<Self> {
        if let Some(at) = text.strip_prefix('f') {
            return Some(Self::Finally(at.parse().ok()?));
        }
        let (chunk, at) = text.strip_prefix('c')?.split_once('.')?;
        Some(Self::Chunk(chunk.parse().ok()?, at.parse().ok()?))
    }
}

/// Lists a task's steps in the order of the plan: added ones after it, `finally` ones last.
#[utoipa::path(get, path = paths::STEPS, tag = "steps",
    params(("id" = String, Path, description = "The task ID"), StepQuery),
    responses((status = 200, body = StepPage, description = "A page of steps")))]
pub(crate) async fn list(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
    uri: Uri,
) -> Result<Json<StepPage>, ApiError> {
    let query: StepQuery = extract::query(&uri)?;
    let limit = extract::page_limit(query.limit)?;
    let list = CursorScope::new(&json!(["steps", records.task]));
    let from = match &query.cursor {
        Some(cursor) => {
            StepPosition::read(&list.position(cursor)?).ok_or_else(ApiError::bad_cursor)?
        }
        None => StepPosition::Chunk(0, 0),
    };
    let (names, next) = names(&api, &records, from, limit).await?;
    let steps = views(&api, &records, &names).await?;
    let next_cursor = next.map(|next| list.cursor(&next.write()));
    Ok(Json(StepPage { steps, next_cursor }))
}

/// Reads up to `limit` names in order, and where to go on.
async fn names(
    api: &Api,
    base: &TaskRecords,
    from: StepPosition,
    limit: usize,
) -> Result<(Vec<StepId>, Option<StepPosition>), ApiError> {
    let finally: BTreeSet<&StepId> = base.meta.finally.iter().collect();
    let mut names = Vec::new();
    let mut from = from;
    while let StepPosition::Chunk(chunk, skip) = from {
        let end = base.header.order_chunks.min(chunk.saturating_add(CHUNKS_AT_ONCE));
        let keys: Vec<Key> = (chunk..end).map(Key::Order).collect();
        if keys.is_empty() {
            from = StepPosition::Finally(0);
            break;
        }
        let mut found =
            task_records::read_task_records(api.engine(), &base.task, keys.clone()).await?;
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
    let StepPosition::Finally(at) = from else { return Err(ApiError::bad_cursor()) };
    for (at, name) in base.meta.finally.iter().enumerate().skip(at) {
        if names.len() == limit {
            return Ok((names, Some(StepPosition::Finally(at))));
        }
        names.push(name.clone());
    }
    Ok((names, None))
}

/// Shows steps, in the order of their names.
async fn views(api: &Api, base: &TaskRecords, names: &[StepId]) -> Result<Vec<StepView>, ApiError> {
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
    let mut records = task_records::read_task_records(api.engine(), &base.task, wants).await?;
    let now = api.engine().now().await?;
    let workers = workers_if_ready(api, &records).await?;
    let mut views = Vec::with_capacity(names.len());
    for name in names {
        if let Some(view) = view(api, base, name, &mut records, (now, &workers)).await? {
            views.push(view);
        }
    }
    Ok(views)
}

/// Reads the live workers if a step waits for one.
async fn workers_if_ready(api: &Api, records: &RecordMap) -> Result<Vec<WorkerInfo>, ApiError> {
    let ready = |record: &Record| {
        matches!(record, Record::Step(StepState { status: StepStatus::Ready { .. }, .. }))
    };
    match records.values().any(ready) {
        true => Ok(api.workers().await?),
        false => Ok(Vec::new()),
    }
}

async fn view(
    api: &Api,
    base: &TaskRecords,
    step: &StepId,
    records: &mut RecordMap,
    (now, workers): (Time, &[WorkerInfo]),
) -> Result<Option<StepView>, ApiError> {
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
            task_records::needs(api.engine(), &base.task, step, definition.needs_count).await?
        }
        Some(Record::Names(names)) => names,
        _ => Vec::new(),
    };
    let waiting_for = views::step::waiting_for(&definition, &state, workers);
    Ok(Some(views::step::view(views::step::StepDetails {
        records: base,
        now,
        definition: &definition,
        state,
        claim,
        needs: needs.iter().map(StepId::to_string).collect(),
        artifacts: &artifacts,
        waiting_for,
    })))
}

/// Reads a step with its output.
#[utoipa::path(get, path = paths::STEP, tag = "steps",
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses((status = 200, body = StepView, description = "The step")))]
pub(crate) async fn get(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
    place: PathParams,
) -> Result<Json<StepView>, ApiError> {
    let step = place.step()?;
    let mut shown = views(&api, &records, std::slice::from_ref(&step)).await?;
    let missing =
        || ApiError::not_found(format!("failed to find step `{step}` in task {}", records.task));
    let mut view = shown.pop().ok_or_else(missing)?;
    view.input = input(&api, &records, &step).await?;
    if view.state == standfast_protocol::steps::StepState::Succeeded {
        view.output = output(&api, &records, &step, view.round).await?;
    }
    Ok(Json(view))
}

/// Reads what a step runs with: as its templates were resolved, as a person has changed it, or as
/// the plan gives it.
async fn input(api: &Api, base: &TaskRecords, step: &StepId) -> Result<Option<Value>, ApiError> {
    let keys = vec![Key::Definition(step.clone()), Key::Step(step.clone())];
    let mut records = task_records::read_task_records(api.engine(), &base.task, keys).await?;
    let Some(Record::Step(state)) = records.remove(&Key::Step(step.clone())) else {
        return Ok(None);
    };
    if state.status == StepStatus::Pending {
        return Ok(None);
    }
    let Some(key) = state.input_key(step) else {
        let definition = records.remove(&Key::Definition(step.clone()));
        return Ok(match definition {
            Some(Record::Definition(definition)) => Some(definition.plan.with),
            _ => None,
        });
    };
    let mut records =
        task_records::read_task_records(api.engine(), &base.task, vec![key.clone()]).await?;
    Ok(match records.remove(&key) {
        Some(Record::Value(input)) => Some(input),
        _ => None,
    })
}

/// Reads an output, from its record or from the blobs.
async fn output(
    api: &Api,
    base: &TaskRecords,
    step: &StepId,
    round: u32,
) -> Result<Option<Value>, ApiError> {
    let key = Key::Output(step.clone(), round);
    let found = task_records::read_task_records(api.engine(), &base.task, vec![key.clone()])
        .await?
        .remove(&key);
    match found {
        Some(Record::Payload(Payload::Inline(value))) => Ok(Some(value)),
        Some(Record::Payload(Payload::Blob { name, .. })) => {
            let bytes = api.blobs().get(&name).await?;
            let broken = |error: serde_json::Error| ApiError::internal(&error);
            Ok(Some(serde_json::from_slice(&bytes).map_err(broken)?))
        }
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_read_back() {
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
