//! Stopping many tasks by a filter, page by page. A page may be asked for twice, and a walk begun
//! anew: a stop of a task that was stopped changes nothing.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use futures::future::join_all;
use serde_json::json;
use standfast_domain::rules::Command;
use standfast_domain::rules::permissions::Permission;
use standfast_domain::state::record::StopMode;
use standfast_engine::EngineError;
use standfast_protocol::bulk::{BulkFilter, RefusedTask};
use standfast_protocol::bulk_stops::{
    CountStopsRequest, CountStopsResponse, StopManyRequest, StopManyResponse,
};
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;

use crate::Api;
use crate::middleware::auth::{Authorized, Caller, required};
use crate::middleware::extract;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::check_note;
use crate::routes::tasks::commands::bulk::{
    BulkPosition, CHANGES_PER_PAGE, COUNTS_PER_PAGE, require_filter,
};
use crate::routes::tasks::commands::stops::mode;
use crate::routes::tasks::queries::list;
use crate::routes::tasks::queries::task_filter::TaskFilter;
use crate::routes::tasks::queries::task_records::TaskRecords;

/// What is to become of a task that matches.
enum BulkStopAction {
    Stop(Box<TaskRecords>),
    /// It has ended, or is stopped at least as hard.
    Nothing {
        already: bool,
    },
    Refused(RefusedTask),
}

/// Previews a bulk stop.
#[utoipa::path(post, path = paths::STOPS_COUNT, tag = "stops", request_body = CountStopsRequest,
    responses(
        (status = 200, body = CountStopsResponse, description = "The counts for one page of tasks"),
    ))]
pub(crate) async fn count(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<CountStopsResponse>, ApiError> {
    let request: CountStopsRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let filter = filter(&request.filter, &json!(["count", request.mode]))?;
    let place = request.cursor.map(|cursor| filter.list.position(&cursor)).transpose()?;
    let now = api.engine().now().await?.rfc3339(); // before the look: what comes later is left out
    let (found, last) = list::page(&api, &caller, &filter, place, COUNTS_PER_PAGE).await?;
    let (mut tasks, mut refused) = (0, Vec::new());
    for base in found.into_records() {
        match plan_action(&caller, base, mode(request.mode)) {
            BulkStopAction::Stop(_) => tasks += 1,
            BulkStopAction::Nothing { .. } => {}
            BulkStopAction::Refused(why) => refused.push(why),
        }
    }
    let next_cursor = last.map(|member| filter.list.cursor(&member));
    Ok(Json(CountStopsResponse { tasks, refused, now, next_cursor }))
}

/// Stops a page of the tasks that match a filter, at most `expected` over all pages.
#[utoipa::path(post, path = paths::STOPS, tag = "stops", request_body = StopManyRequest,
    responses((status = 200, body = StopManyResponse, description = "The result for this page")))]
pub(crate) async fn stop(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<StopManyResponse>, ApiError> {
    let request: StopManyRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let filter = filter(&request.filter, &json!(["stop", request.mode, request.expected]))?;
    let position = BulkPosition::read(&filter, request.cursor.as_deref(), request.expected)?;
    let place = position.place.clone();
    let (found, last) = list::page(&api, &caller, &filter, place, CHANGES_PER_PAGE).await?;
    let (mut done, mut stopping) = (StopManyResponse::default(), Vec::new());
    for base in found.into_records() {
        match plan_action(&caller, base, mode(request.mode)) {
            BulkStopAction::Stop(base) => stopping.push(*base),
            BulkStopAction::Nothing { already } => done.already += u64::from(already),
            BulkStopAction::Refused(why) => done.refused.push(why),
        }
    }
    position.require_expected(stopping.len(), request.expected)?;
    stop_all(&api, &caller, &request, stopping, &mut done).await?;
    done.next_cursor = position.next(&filter, done.stopped, last);
    Ok(Json(done))
}

fn filter(filter: &BulkFilter, what: &serde_json::Value) -> Result<TaskFilter, ApiError> {
    require_filter(filter, "")?;
    TaskFilter::new(filter.to_query(), what, "/filter/")
}

fn plan_action(caller: &Caller, base: TaskRecords, mode: StopMode) -> BulkStopAction {
    let known = base.gate.stop.as_ref().map(|stop| stop.mode);
    if base.header.state.is_final() || known.is_some_and(|known| known >= mode) {
        return BulkStopAction::Nothing { already: known.is_some() };
    }
    match caller.require_on_task(Permission::Stop, &base) {
        Ok(()) => BulkStopAction::Stop(Box::new(base)),
        Err(fail) => {
            BulkStopAction::Refused(RefusedTask { id: base.task.to_string(), why: fail.detail() })
        }
    }
}

/// Stops tasks side by side, so that the engine stores many in one call. What cannot be stopped
/// any more is named; a store that fails ends the page, which may be asked for again.
async fn stop_all(
    api: &Api,
    caller: &Caller,
    request: &StopManyRequest,
    stopping: Vec<TaskRecords>,
    done: &mut StopManyResponse,
) -> Result<(), ApiError> {
    let stops = stopping.into_iter().map(|base| async move {
        let command = Command::Stop { reason: request.reason.clone(), mode: mode(request.mode) };
        let actor = caller.principal().clone();
        let stopped = api.engine().execute(&base.task, command, actor, Vec::new()).await;
        (base.task, stopped)
    });
    for (task, stopped) in join_all(stops).await {
        match stopped {
            Ok(stopped) if stopped.changed => done.stopped += 1,
            Ok(_) => done.already += 1,
            Err(EngineError::Refused(refusal)) => {
                let why = format!("failed to {refusal}");
                done.refused.push(RefusedTask { id: task.to_string(), why });
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
