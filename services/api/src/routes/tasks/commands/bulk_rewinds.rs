//! Rewinds the failed tasks that match a filter.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde_json::{Value, json};
use standfast_domain::ids::StepId;
use standfast_domain::rules::FailureFilter;
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::time::Time;
use standfast_engine::commands::bulk::BulkPage;
use standfast_engine::queries::listing::filter::TaskFilter;
use standfast_protocol::bulk::BulkFilter;
use standfast_protocol::bulk_rewinds::{
    CountRewindsRequest, CountRewindsResponse, RewindManyRequest, RewindManyResponse,
};
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract::{self, bad_parameter, check_note};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::commands::bulk::{
    CHANGES_PER_PAGE, COUNTS_PER_PAGE, cursor_after, parse_cursor, rejected_tasks, require_filter,
};
use crate::routes::tasks::queries::task_filter::{EXPECTED_TIME, parse_filter};

/// Selects tasks, and the failures to rewind in them.
struct RewindFilter {
    filter: TaskFilter,
    scope: CursorScope,
    failures: FailureFilter,
}

/// Previews a bulk rewind.
#[utoipa::path(post, path = paths::REWINDS_COUNT, tag = "bulk_rewinds",
    request_body = CountRewindsRequest,
    responses(
        (status = 200, body = CountRewindsResponse,
            description = "The counts for one page of tasks"),
    ))]
pub(crate) async fn count(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<CountRewindsResponse>, ApiError> {
    let request: CountRewindsRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let (step, class) = (request.step.as_deref(), request.class.as_deref());
    let RewindFilter { filter, scope, failures } =
        RewindFilter::new(&request.filter, step, class, &json!("count"))?;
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
    let (previews, outcome) = page.preview_rewinds(&failures).await?;
    let plans = previews.iter().map(|(_, plan)| plan);
    Ok(Json(CountRewindsResponse {
        tasks: previews.len() as u64,
        ended: plans.clone().filter(|plan| plan.reopens).count() as u64,
        steps: plans.clone().map(|plan| plan.steps.len() as u64).sum(),
        effects: plans.map(|plan| plan.effects.len() as u64).sum(),
        refused: rejected_tasks(&outcome),
        now,
        next_cursor: outcome.next.map(|next| scope.cursor(&next)),
    }))
}

/// Rewinds a page of the tasks that match a filter, at most `expected` over all pages.
#[utoipa::path(post, path = paths::REWINDS, tag = "bulk_rewinds",
    request_body = RewindManyRequest,
    responses((status = 200, body = RewindManyResponse, description = "The result for this page")))]
pub(crate) async fn execute(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<RewindManyResponse>, ApiError> {
    let request: RewindManyRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let limit = request.limit.map_or(CHANGES_PER_PAGE, |limit| limit as usize);
    if !(1..=CHANGES_PER_PAGE).contains(&limit) {
        return Err(bad_parameter("/limit", format!("expected 1 to {CHANGES_PER_PAGE}")));
    }
    let (step, class) = (request.step.as_deref(), request.class.as_deref());
    let what = json!(["rewind", request.expected]);
    let RewindFilter { filter, scope, failures } =
        RewindFilter::new(&request.filter, step, class, &what)?;
    let (from, quota) = parse_cursor(&scope, request.cursor.as_deref(), request.expected)?;
    let page =
        BulkPage { engine: api.engine(), caller: &caller.identity, filter: &filter, from, limit };
    let outcome = page.rewind(&failures, request.reason, quota).await?;
    Ok(Json(RewindManyResponse {
        rewound: outcome.changed,
        refused: rejected_tasks(&outcome),
        next_cursor: cursor_after(&scope, quota, &outcome),
    }))
}

impl RewindFilter {
    fn new(
        filter: &BulkFilter,
        step: Option<&str>,
        class: Option<&str>,
        what: &Value,
    ) -> Result<Self, ApiError> {
        if step.is_none() && class.is_none() {
            require_filter(filter, ", or the request's `step` or `class`")?;
        }
        let as_of = filter.as_of.as_deref().map(|text| {
            Time::parse(text).ok_or_else(|| bad_parameter("/filter/as_of", EXPECTED_TIME))
        });
        let as_of = as_of.transpose()?;
        let what = json!([what, "rewinds", step, class, as_of]);
        let step = step.map(StepId::new).transpose();
        let step = step.map_err(|fault| bad_parameter("/step", fault.to_string()))?;
        let failures = FailureFilter { step, class: class.map(parse_class).transpose()?, as_of };
        let mut query = filter.to_query();
        query.as_of = query.as_of.filter(|_| filter.by_holds());
        let (filter, scope) = parse_filter(query, &what, "/filter/")?;
        Ok(Self { filter: TaskFilter { only_failed: true, ..filter }, scope, failures })
    }
}

fn parse_class(word: &str) -> Result<FailureClass, ApiError> {
    let found = FailureClass::ALL.into_iter().find(|class| class.as_str() == word);
    found.ok_or_else(|| {
        let words = FailureClass::ALL.map(FailureClass::as_str).join(", ");
        bad_parameter("/class", format!("expected one of {words}"))
    })
}
