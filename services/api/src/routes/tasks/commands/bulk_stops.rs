//! Stops the tasks that match a filter.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde_json::json;
use standfast_engine::commands::bulk::BulkPage;
use standfast_engine::queries::listing::filter::TaskFilter;
use standfast_protocol::bulk::BulkFilter;
use standfast_protocol::bulk_stops::{
    CountStopsRequest, CountStopsResponse, StopManyRequest, StopManyResponse,
};
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract::{self, check_note};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::commands::bulk::{
    CHANGES_PER_PAGE, COUNTS_PER_PAGE, cursor_after, parse_cursor, rejected_tasks, require_filter,
};
use crate::routes::tasks::commands::stops::mode;
use crate::routes::tasks::queries::task_filter::parse_filter;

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
    let (filter, scope) = filter(&request.filter, &json!(["count", request.mode]))?;
    let from = request.cursor.map(|cursor| scope.position(&cursor)).transpose()?;
    // Read before the scan, so that callers can use it to exclude later changes.
    let now = api.engine().now().await?.rfc3339();
    let page = BulkPage {
        engine: api.engine(),
        caller: &caller.identity,
        filter: &filter,
        from,
        limit: COUNTS_PER_PAGE,
    };
    let (tasks, outcome) = page.preview_stops(mode(request.mode)).await?;
    Ok(Json(CountStopsResponse {
        tasks: tasks.len() as u64,
        refused: rejected_tasks(&outcome),
        now,
        next_cursor: outcome.next.map(|next| scope.cursor(&next)),
    }))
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
    let (filter, scope) =
        filter(&request.filter, &json!(["stop", request.mode, request.expected]))?;
    let (from, quota) = parse_cursor(&scope, request.cursor.as_deref(), request.expected)?;
    let page = BulkPage {
        engine: api.engine(),
        caller: &caller.identity,
        filter: &filter,
        from,
        limit: CHANGES_PER_PAGE,
    };
    let outcome = page.stop(mode(request.mode), request.reason, quota).await?;
    Ok(Json(StopManyResponse {
        stopped: outcome.changed,
        already: outcome.already,
        refused: rejected_tasks(&outcome),
        next_cursor: cursor_after(&scope, quota, &outcome),
    }))
}

fn filter(
    filter: &BulkFilter,
    what: &serde_json::Value,
) -> Result<(TaskFilter, CursorScope), ApiError> {
    require_filter(filter, "")?;
    parse_filter(filter.to_query(), what, "/filter/")
}
