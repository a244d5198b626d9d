//! Tasks that a step runs: pages of them, and whether they move by themselves.

use std::collections::VecDeque;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde_json::json;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::outcome::Payload;
use standfast_domain::state::record::{Header, Key, Phase, Record, StepStatus, TaskOutcome};
use standfast_engine::commands::children::ChildResult;
use standfast_engine::{Engine, EngineError};
use standfast_protocol::children::{ChildPage, ChildQuery, ChildView};
use standfast_protocol::paths;
use standfast_protocol::tasks::TaskState;

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::task_records::{
    self, ActiveStep, BlockedChildren, ChildQuestion, TASK_RECORD_KEYS, TaskSummary,
};
use crate::routes::tasks::queries::task_summary;
use crate::views::text::plain;
use crate::{Api, views};

/// Descendants that are read at a time. The search goes beyond that only while all are waiting for
/// a person, so polling a large fan-out that makes progress stays cheap.
const SEARCH_PAGE: usize = 200;

/// Lists a step's child tasks and their results, in the order of their items.
#[utoipa::path(get, path = paths::CHILDREN, tag = "steps",
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        ChildQuery,
    ),
    responses((status = 200, body = ChildPage, description = "A page of child tasks")))]
pub(crate) async fn list_children(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
    place: PathParams,
    uri: Uri,
) -> Result<Json<ChildPage>, ApiError> {
    let step = place.step()?;
    let query: ChildQuery = extract::query(&uri)?;
    let limit = extract::page_limit(query.limit)?;
    let (engine, task) = (api.engine(), &records.task);
    task_records::definition(engine, task, &step).await?;
    let list = CursorScope::new(&json!(["children", task, step]));
    let from: u32 = match &query.cursor {
        Some(cursor) => list.position(cursor)?.parse().map_err(|_| ApiError::bad_cursor())?,
        None => 0,
    };
    let total = match engine.read(task, &[Key::Step(step.clone())]).await?.into_values().next() {
        Some(Some(Record::Step(state))) => state.children.map_or(0, |children| children.total),
        _ => 0,
    };
    let to = total.min(from.saturating_add(u32::try_from(limit).unwrap_or(u32::MAX)));
    let found = engine.children_page(task, &step, from.min(to)..to).await?;
    let headers = headers(engine, found.iter().map(|child| child.task.clone())).await?;
    let children = found.into_iter().zip(headers);
    let children: Vec<ChildView> =
        children.filter_map(|(child, header)| view(child, header.as_ref())).collect();
    // Behind one that is not created yet there is none.
    let more = to < total && !children.is_empty();
    let next_cursor = more.then(|| list.cursor(&to.to_string()));
    Ok(Json(ChildPage { children, next_cursor }))
}

async fn headers(
    engine: &Engine,
    tasks: impl Iterator<Item = TaskId>,
) -> Result<Vec<Option<Header>>, EngineError> {
    let wants: Vec<(TaskId, Key)> = tasks.map(|task| (task, Key::Header)).collect();
    let found = engine.read_each(&wants).await?.into_iter();
    Ok(found
        .map(|record| match record {
            Some(Record::Header(header)) => Some(header),
            _ => None,
        })
        .collect())
}

/// Shows a child; none if it does not exist yet.
fn view(child: ChildResult, header: Option<&Header>) -> Option<ChildView> {
    let state = match (header, child.outcome) {
        (Some(header), _) => views::task::state(header.state),
        (None, Some(TaskOutcome::Cancelled)) => TaskState::Cancelled, // it never came to be
        (None, _) => return None,
    };
    let output = match child.output {
        Some(Payload::Inline(output)) => Some(output),
        Some(Payload::Blob { .. }) | None => None,
    };
    let error = child.notice.and_then(|notice| notice.message);
    Some(ChildView {
        id: child.task.to_string(),
        index: child.position.index.into(),
        state,
        output,
        error: error.as_deref().map(plain),
    })
}

/// Finds, for the steps of a task that wait for others, those of these that need a person.
pub(crate) async fn find_blocked_children(
    engine: &Engine,
    summary: &mut TaskSummary,
) -> Result<(), EngineError> {
    let waits = |live: &&ActiveStep| match &live.state.status {
        StepStatus::Held { hold } => hold.reason == HoldReason::Task,
        _ => false,
    };
    let steps: Vec<StepId> =
        summary.active_steps.iter().filter(waits).map(|live| live.step.clone()).collect();
    for step in steps {
        let found = look_below(engine, &summary.records.task, &step).await?;
        summary.blocked_children.insert(step, found);
    }
    Ok(())
}

/// Searches the open descendants of a step for those that need a person.
pub(crate) async fn look_below(
    engine: &Engine,
    task: &TaskId,
    step: &StepId,
) -> Result<BlockedChildren, EngineError> {
    let (mut found, mut moves, mut read) = (BlockedChildren::default(), false, 0);
    let mut open = VecDeque::from([(task.clone(), step.clone(), 0)]);
    while let Some((parent, step, from)) = open.pop_front().filter(|_| !moves || read < SEARCH_PAGE)
    {
        let places = engine.open_children(&parent, &step, from, SEARCH_PAGE).await?;
        read += places.len();
        let tasks: Vec<TaskId> = places.iter().map(|place| place.task(&parent)).collect();
        let held = held_tasks(engine, &tasks).await?;
        moves |= held.len() < tasks.len() || (from == 0 && tasks.is_empty());
        open.extend(places.get(SEARCH_PAGE - 1).map(|last| (parent, step, last.index + 1)));
        for child in held {
            let (records, header) = (&child.records, &child.records.header);
            let (mut needs_person, mut progresses) = (header.task_holds > 0, header.active > 0);
            for live in &child.active_steps {
                let hold = views::step::open_hold(&header.phase, live.step_group, &live.state);
                let Some(hold) = hold else { continue };
                match hold.reason {
                    HoldReason::Task if header.task_holds == 0 => {
                        open.push_back((records.task.clone(), live.step.clone(), 0));
                    }
                    reason if reason.needs_person() => needs_person = true,
                    _ => progresses = true,
                }
                if matches!(hold.reason, HoldReason::Approval | HoldReason::Input)
                    && found.questions.len() < SEARCH_PAGE
                {
                    let (step, state, hold) = (live.step.clone(), live.state.clone(), hold.clone());
                    found.questions.push(ChildQuestion {
                        records: records.clone(),
                        step,
                        state,
                        hold,
                    });
                }
            }
            progresses |= !needs_person && header.phase != Phase::Main;
            moves |= progresses && header.task_holds == 0;
            found.tasks.extend(needs_person.then(|| records.task.clone()));
        }
    }
    found.is_stuck = !moves && !found.tasks.is_empty();
    Ok(found)
}

/// Summarizes those of some tasks that are open and have a hold.
async fn held_tasks(engine: &Engine, tasks: &[TaskId]) -> Result<Vec<TaskSummary>, EngineError> {
    let is_held = |it: &Header| !it.state.is_final() && it.task_holds + it.waiting + it.blocked > 0;
    let all = tasks.iter().zip(headers(engine, tasks.iter().cloned()).await?);
    let held = all.filter(|(_, header)| header.as_ref().is_some_and(is_held));
    let wants: Vec<_> = held.map(|(task, _)| (task.clone(), TASK_RECORD_KEYS.to_vec())).collect();
    let found = task_records::read_records(engine, &wants).await?.into_iter().zip(wants);
    let bases =
        found.filter_map(|(mut it, (task, _))| task_records::take_task_records(task, &mut it));
    task_summary::summarize_tasks(engine, bases.collect()).await
}
