//! What tasks have come to, summed up by kind.
//!
//! The walk is that of the list, part by part, so that a report over many tasks keeps nobody else
//! waiting. Tasks that another one runs count within it.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use serde_json::json;
use standfast_domain::state::record::{Header, TaskState};
use standfast_protocol::paths;
use standfast_protocol::reports::{KindReport, ReportPage};
use standfast_protocol::tasks::TaskQuery;

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::list;
use crate::routes::tasks::queries::task_filter::{TaskFilter, bad_query};

/// Tasks that one part sums up.
const TASKS_PER_PART: usize = 1_000;

/// Summarises outcomes and costs by task kind. Add up the pages for the totals.
#[utoipa::path(get, path = paths::REPORT, tag = "tasks",
    params(
        ("state" = Option<String>, Query, description = "Filter by state"),
        ("kind" = Option<String>, Query, description = "Filter by kind"),
        ("owner" = Option<String>, Query, description = "Filter by owner"),
        ("label" = Option<Vec<String>>, Query, description = "Filter by `key=value`; repeatable"),
        ("created_after" = Option<String>, Query,
            description = "Only tasks created at or after this time or date"),
        ("created_before" = Option<String>, Query,
            description = "Only tasks created before this time or date"),
        ("cursor" = Option<String>, Query, description = "The previous page's `next_cursor`"),
    ),
    responses((status = 200, body = ReportPage, description = "The totals for one page of tasks")))]
pub(crate) async fn report(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    uri: Uri,
) -> Result<Json<ReportPage>, ApiError> {
    let pairs = Query::<Vec<(String, String)>>::try_from_uri(&uri)
        .map_err(|rejection| ApiError::invalid(rejection.body_text()))?;
    let query = TaskQuery::from_pairs(pairs.0).map_err(bad_query)?;
    let cursor = query.cursor.clone();
    let filter = TaskFilter::new(query, &json!("report"), "?")?;
    let place = cursor.map(|cursor| filter.list.position(&cursor)).transpose()?;
    let (found, last) = list::page(&api, &caller, &filter, place, TASKS_PER_PART).await?;
    let mut kinds: BTreeMap<String, KindReport> = BTreeMap::new();
    for base in found.into_records() {
        let kind = base.meta.kind.to_string();
        let sum = kinds.entry(kind.clone()).or_insert(KindReport { kind, ..KindReport::default() });
        sum.add(&of_task(&base.header));
    }
    let next_cursor = last.map(|member| filter.list.cursor(&member));
    Ok(Json(ReportPage { kinds: kinds.into_values().collect(), next_cursor }))
}

fn of_task(header: &Header) -> KindReport {
    let mut report = KindReport {
        cost_usd_micros: header.cost_usd_micros,
        attempts: header.attempts,
        attempts_lost: header.attempts_lost,
        waited_for_people_ms: header.people_ms,
        ..KindReport::default()
    };
    match header.state {
        TaskState::Completed => report.completed = 1,
        TaskState::Failed => report.failed = 1,
        TaskState::Cancelled => report.cancelled = 1,
        TaskState::Queued
        | TaskState::Running
        | TaskState::Waiting
        | TaskState::Blocked
        | TaskState::Cancelling => report.open = 1,
    }
    report
}
