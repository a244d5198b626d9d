//! Reports task outcomes and costs by kind.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde_json::json;
use standfast_engine::queries::reports::{Report, Totals};
use standfast_protocol::paths;
use standfast_protocol::reports::{KindReport, ReportPage, ReportRow, ReportTotals};
use standfast_protocol::tasks::TaskQuery;

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract::{self, bad_parameter};
use crate::middleware::problems::{ApiError, invalid_fields};
use crate::routes::tasks::queries::task_filter::parse_filter;

/// Summarises outcomes and costs by task kind, for one page of tasks.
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
    let query = task_query(&uri)?;
    let cursor = query.cursor.clone();
    let (filter, scope) = parse_filter(query, &json!("report"), "?")?;
    let from = cursor.map(|cursor| scope.position(&cursor)).transpose()?;
    let mut report = Report::default();
    let next = report.add_page(api.engine(), &caller.identity, &filter, from).await?;
    let kinds = report.kinds.into_iter().map(|entry| row(entry).counts).collect();
    Ok(Json(ReportPage { kinds, next_cursor: next.map(|next| scope.cursor(&next)) }))
}

/// Summarises the outcomes and costs of all matching tasks, by kind and in total.
#[utoipa::path(get, path = paths::REPORT_TOTALS, tag = "tasks",
    params(
        ("state" = Option<String>, Query, description = "Filter by state"),
        ("kind" = Option<String>, Query, description = "Filter by kind"),
        ("owner" = Option<String>, Query, description = "Filter by owner"),
        ("label" = Option<Vec<String>>, Query, description = "Filter by `key=value`; repeatable"),
        ("created_after" = Option<String>, Query,
            description = "Only tasks created at or after this time or date"),
        ("created_before" = Option<String>, Query,
            description = "Only tasks created before this time or date"),
    ),
    responses((status = 200, body = ReportTotals, description = "The totals")))]
pub(crate) async fn report_totals(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    uri: Uri,
) -> Result<Json<ReportTotals>, ApiError> {
    let query = task_query(&uri)?;
    if query.cursor.is_some() {
        return Err(bad_parameter("?cursor", "totals cover all pages; remove the cursor"));
    }
    let (filter, _) = parse_filter(query, &json!("report"), "?")?;
    let report = Report::read(api.engine(), &caller.identity, &filter).await?;
    let mut totals = ReportTotals::default();
    totals.kinds = report.kinds.into_iter().map(row).collect();
    totals.total = row((String::new(), report.total));
    Ok(Json(totals))
}

fn task_query(uri: &Uri) -> Result<TaskQuery, ApiError> {
    TaskQuery::from_pairs(extract::query::<Vec<(String, String)>>(uri)?).map_err(invalid_fields)
}

fn row((kind, totals): (String, Totals)) -> ReportRow {
    let mut row = ReportRow::default();
    row.counts = KindReport {
        kind,
        completed: totals.completed,
        failed: totals.failed,
        cancelled: totals.cancelled,
        open: totals.open,
        cost_usd_micros: totals.cost_usd_micros,
        attempts: totals.attempts,
        attempts_lost: totals.attempts_lost,
        waited_for_people_ms: totals.waited_for_people_ms,
    };
    row.cost_per_completed_usd_micros = totals.cost_per_completed_usd_micros();
    row.attempts_lost_percent = totals.attempts_lost_percent();
    row
}
