//! Lists and searches tasks.

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use serde_json::json;
use standfast_engine::queries::listing::list_tasks;
use standfast_protocol::paths;
use standfast_protocol::tasks::{TaskPage, TaskSearch};

use crate::middleware::auth::{Authorized, required};
use crate::middleware::problems::{ApiError, invalid_fields};
use crate::routes::tasks::queries::task_filter::parse_filter;
use crate::{Api, views};

/// Lists tasks that the caller may see, newest first. A page may hold fewer tasks than its
/// limit, even none, and still have a `next_cursor`.
#[utoipa::path(get, path = paths::TASKS, tag = "tasks",
    params(
        ("state" = Option<String>, Query, description = "Filter by state"),
        ("kind" = Option<String>, Query, description = "Filter by kind"),
        ("owner" = Option<String>, Query, description = "Filter by owner"),
        ("label" = Option<Vec<String>>, Query, description = "Filter by `key=value`; repeatable"),
        ("text" = Option<String>, Query,
            description = "Text to search for in the ID, kind, goal and label values"),
        ("waiting" = Option<String>, Query,
            description = "Only tasks on hold for this reason, or `any`; longest wait first"),
        ("older_ms" = Option<u64>, Query,
            description = "Only tasks that have been on hold for at least this long"),
        ("as_of" = Option<String>, Query,
            description = "The reference time for `waiting` and `older_ms`; defaults to now"),
        ("created_after" = Option<String>, Query,
            description = "Only tasks created at or after this time or date"),
        ("created_before" = Option<String>, Query,
            description = "Only tasks created before this time or date"),
        ("limit" = Option<u32>, Query, description = "The page size, from 1 to 200"),
        ("cursor" = Option<String>, Query, description = "The previous page's `next_cursor`"),
    ),
    responses((status = 200, body = TaskPage, description = "A page of tasks")))]
pub(crate) async fn list(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    uri: Uri,
) -> Result<Json<TaskPage>, ApiError> {
    let pairs = Query::<Vec<(String, String)>>::try_from_uri(&uri)
        .map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let TaskSearch { query, text } = TaskSearch::from_pairs(pairs.0).map_err(invalid_fields)?;
    let (limit, cursor) = (query.page_limit() as usize, query.cursor.clone());
    let (mut filter, scope) = parse_filter(query, &json!(["tasks", text]), "?")?;
    filter.text = text.map(|text| text.to_lowercase());
    let from = cursor.map(|cursor| scope.position(&cursor)).transpose()?;
    let (tasks, next) =
        list_tasks(api.engine(), api.live_registry(), &caller.identity, &filter, from, limit)
            .await?;
    Ok(Json(TaskPage {
        tasks: tasks.iter().map(views::task::view).collect(),
        next_cursor: next.map(|next| scope.cursor(&next)),
    }))
}
