//! Deletes finished tasks before their retention ends.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde_json::{Value, json};
use standfast_domain::time::Time;
use standfast_engine::commands::bulk::BulkPage;
use standfast_engine::commands::purge::{Purge, Purged};
use standfast_engine::queries::listing::filter::TaskFilter;
use standfast_protocol::bulk::BulkFilter;
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::purges::{
    CountPurgesRequest, CountPurgesResponse, PurgeManyRequest, PurgeResponse,
};

use crate::Api;
use crate::middleware::auth::{Caller, Purger, VisibleTask};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract::{self, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::commands::bulk::{
    CHANGES_PER_PAGE, COUNTS_PER_PAGE, cursor_after, parse_cursor, rejected_tasks,
};
use crate::routes::tasks::queries::task_filter::{EXPECTED_TIME, parse_filter};

/// Permanently deletes a finished task and its child tasks, which frees its idempotency key.
#[utoipa::path(delete, path = paths::TASK, tag = "tasks",
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = PurgeResponse, description = "The task is deleted")))]
pub(crate) async fn purge_task(
    State(api): State<Api>,
    VisibleTask(task): VisibleTask,
    Purger(caller): Purger,
) -> Result<Json<PurgeResponse>, ApiError> {
    let pending = u64::from(purge(&api, &caller, None).task(&task).await? == Purged::Pending);
    Ok(Json(PurgeResponse { purged: 1, pending, ..PurgeResponse::default() }))
}

/// Previews a bulk purge.
#[utoipa::path(post, path = paths::PURGES_COUNT, tag = "tasks", request_body = CountPurgesRequest,
    responses((status = 200, body = CountPurgesResponse, description = "The counts for one page")))]
pub(crate) async fn count_purges(
    State(api): State<Api>,
    Purger(caller): Purger,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<CountPurgesResponse>, ApiError> {
    let request: CountPurgesRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let (filter, ended_by, scope) =
        selection(&caller, &request.filter, request.ended_by.as_deref(), &json!("count purges"))?;
    let from = request.cursor.map(|cursor| scope.position(&cursor)).transpose()?;
    // Read before the scan, so that callers can use it to exclude later changes.
    let now = api.engine().store().now().await?.rfc3339();
    let (engine, limit) = (api.engine(), COUNTS_PER_PAGE);
    let page = BulkPage { engine, caller: &caller.identity, filter: &filter, from, limit };
    let preview = purge(&api, &caller, ended_by).preview(&page).await?;
    Ok(Json(CountPurgesResponse {
        tasks: preview.tasks.len() as u64,
        unfinished: preview.unfinished,
        now,
        next_cursor: preview.next.map(|next| scope.cursor(&next)),
    }))
}

/// Deletes a page of the finished tasks that match a filter, at most `expected` over all pages.
#[utoipa::path(post, path = paths::PURGES, tag = "tasks", request_body = PurgeManyRequest,
    responses((status = 200, body = PurgeResponse, description = "The result for this page")))]
pub(crate) async fn purge_many(
    State(api): State<Api>,
    Purger(caller): Purger,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<PurgeResponse>, ApiError> {
    let request: PurgeManyRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let list = json!(["purge", request.expected]);
    let (filter, ended_by, scope) =
        selection(&caller, &request.filter, request.ended_by.as_deref(), &list)?;
    let (from, quota) = parse_cursor(&scope, request.cursor.as_deref(), request.expected)?;
    let (engine, limit) = (api.engine(), CHANGES_PER_PAGE);
    let page = BulkPage { engine, caller: &caller.identity, filter: &filter, from, limit };
    let (outcome, pending) = purge(&api, &caller, ended_by).page(&page, quota).await?;
    Ok(Json(PurgeResponse {
        purged: outcome.changed,
        pending,
        refused: rejected_tasks(&outcome),
        next_cursor: cursor_after(&scope, quota, &outcome),
    }))
}

fn purge<'a>(api: &'a Api, caller: &'a Caller, ended_by: Option<Time>) -> Purge<'a> {
    Purge { engine: api.engine(), blobs: api.blobs(), by: caller.principal(), ended_by }
}

fn selection(
    caller: &Caller,
    filter: &BulkFilter,
    ended_by: Option<&str>,
    list: &Value,
) -> Result<(TaskFilter, Option<Time>, CursorScope), ApiError> {
    if filter.is_empty() && ended_by.is_none() && caller.identity.tenant().is_none() {
        let message = "an empty filter would match every task; set `ended_by`, or at least one of \
                       `state`, `kind`, `owner`, `labels`, `created_after`, `created_before`";
        return Err(bad_parameter("/filter", message));
    }
    if filter.by_holds() {
        let message = "`waiting` and `older_ms` select unfinished tasks, which cannot be purged";
        return Err(bad_parameter("/filter", message));
    }
    let parse = |text| Time::parse(text).ok_or_else(|| bad_parameter("/ended_by", EXPECTED_TIME));
    let ended_by = ended_by.map(parse).transpose()?;
    let (filter, scope) = parse_filter(filter.to_query(), &json!([list, ended_by]), "/filter/")?;
    Ok((filter, ended_by, scope))
}
