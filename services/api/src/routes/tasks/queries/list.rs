//! Lists, searches and counts tasks.

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use serde_json::json;
use standfast_engine::queries::listing::counts::{StateTotal, count_tasks};
use standfast_engine::queries::listing::list_tasks;
use standfast_protocol::paths;
use standfast_protocol::task_counts::{StateCount, TaskCounts};
use standfast_protocol::tasks::{TaskPage, TaskSearch, TaskState};

use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract::bad_parameter;
use crate::middleware::problems::{ApiError, invalid_fields};
use crate::routes::tasks::queries::task_filter::{domain_state, parse_filter};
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
    let TaskSearch { query, text } = parse_search(&uri)?;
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

/// Counts the tasks that the caller may see, by state.
///
/// It accepts the filters of the task list, except `state`.
#[utoipa::path(get, path = paths::TASK_COUNTS, tag = "tasks",
    params(
        ("kind" = Option<String>, Query, description = "Filter by kind"),
        ("owner" = Option<String>, Query, description = "Filter by owner"),
        ("label" = Option<Vec<String>>, Query, description = "Filter by `key=value`; repeatable"),
        ("text" = Option<String>, Query,
            description = "Text to search for in the ID, kind, goal and label values"),
        ("waiting" = Option<String>, Query,
            description = "Only tasks on hold for this reason, or `any`"),
        ("older_ms" = Option<u64>, Query,
            description = "Only tasks that have been on hold for at least this long"),
        ("as_of" = Option<String>, Query,
            description = "The reference time for `waiting` and `older_ms`; defaults to now"),
        ("created_after" = Option<String>, Query,
            description = "Only tasks created at or after this time or date"),
        ("created_before" = Option<String>, Query,
            description = "Only tasks created before this time or date"),
    ),
    responses((status = 200, body = TaskCounts, description = "The counts")))]
pub(crate) async fn counts(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    uri: Uri,
) -> Result<Json<TaskCounts>, ApiError> {
    let TaskSearch { query, text } = parse_search(&uri)?;
    let list_only = [
        ("?state", query.state.is_some()),
        ("?limit", query.limit.is_some()),
        ("?cursor", query.cursor.is_some()),
    ];
    if let Some((name, _)) = list_only.iter().find(|(_, is_set)| *is_set) {
        return Err(bad_parameter(name, "unknown parameter"));
    }
    let (mut filter, _) = parse_filter(query, &json!("counts"), "?")?;
    filter.text = text.map(|text| text.to_lowercase());
    let states = Vec::from_iter(TaskState::ALL.iter().copied().map(domain_state));
    let mut counts = TaskCounts::default();
    for total in count_tasks(api.engine(), &caller.identity, &filter, &states).await? {
        let StateTotal { state, count, is_exact } = total;
        counts.states.push(StateCount::new(views::task::state(state), count, is_exact));
    }
    Ok(Json(counts))
}

fn parse_search(uri: &Uri) -> Result<TaskSearch, ApiError> {
    let pairs = Query::<Vec<(String, String)>>::try_from_uri(uri)
        .map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    TaskSearch::from_pairs(pairs.0).map_err(invalid_fields)
}
