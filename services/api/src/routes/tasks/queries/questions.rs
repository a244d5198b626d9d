//! Serves pending requests for approval or input, and the caller's inbox.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use serde_json::json;
use standfast_engine::queries::approval_requests::{
    EvidenceDiffs, evidence_diffs, read_inbox, step_approval_request,
};
use standfast_engine::queries::listing::filter::TaskFilter;
use standfast_protocol::paths;
use standfast_protocol::questions::{InboxItem, InboxPage, InboxSearch, Question};
use standfast_protocol::workspaces::WorkspaceDiff;

use crate::middleware::auth::{Authorized, AuthorizedTask, required};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract::{self, PathParams, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::task_filter::parse_reasons;
use crate::views::text::plain;
use crate::{Api, views};

/// Returns a step's pending request for approval or input.
#[utoipa::path(get, path = paths::QUESTION, tag = "answers",
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses((status = 200, body = Question, description = "The request and its digest")))]
pub(crate) async fn question_of_step(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    path: PathParams,
) -> Result<Json<Question>, ApiError> {
    let step = path.step()?;
    let now = api.engine().now().await?;
    let pending = step_approval_request(api.engine(), &caller.identity, &records, &step).await?;
    let EvidenceDiffs { diffs, has_earlier_changes } =
        evidence_diffs(api.engine(), api.blobs(), &pending).await?;
    let diffs = Vec::from_iter(diffs.into_iter().map(|(step, diff)| {
        let mut view = WorkspaceDiff::default();
        (view.step, view.diff) = (step.to_string(), diff);
        view
    }));
    let question = views::question::view(now, pending).map_err(|it| ApiError::internal(&it))?;
    Ok(Json(Question { diffs, has_earlier_changes, ..question }))
}

/// Lists the holds that the caller can answer, oldest first.
///
/// A page may be short or empty and still have a `next_cursor`.
#[utoipa::path(get, path = paths::INBOX, tag = "answers", params(InboxSearch),
    responses((status = 200, body = InboxPage, description = "A page of holds")))]
pub(crate) async fn inbox(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    uri: Uri,
) -> Result<Json<InboxPage>, ApiError> {
    let query: InboxSearch = extract::query(&uri)?;
    let limit = extract::page_limit(query.limit)?;
    let reasons =
        parse_reasons(query.waiting.as_deref()).map_err(|it| bad_parameter("?waiting", it))?;
    let text = query.text.map(|text| text.to_lowercase());
    let scope = CursorScope::new(&match (&query.waiting, &text) {
        (None, None) => json!("inbox"),
        filters => json!(["inbox", filters]),
    });
    let filter = TaskFilter { text, ..TaskFilter::default() };
    let from = query.cursor.map(|cursor| scope.position(&cursor)).transpose()?;
    let (tasks, next) =
        read_inbox(api.engine(), &caller.identity, &filter, &reasons, from, limit).await?;
    let (now, mut items) = (api.engine().now().await?, Vec::new());
    for (base, entries) in tasks {
        for entry in entries {
            let asked = entry.approval_request.map(|it| views::question::view(now, it)).transpose();
            let question = asked.map_err(|error| ApiError::internal(&error))?;
            let request = question.as_ref().map(|it| it.digest.as_str());
            let hold = views::hold::view(&base, now, entry.step.as_ref(), &entry.hold, request);
            items.push(InboxItem {
                task: base.task.to_string(),
                kind: base.meta.kind.to_string(),
                goal: plain(&base.meta.goal),
                owner: base.meta.owner.to_string(),
                hold,
                question,
            });
        }
    }
    Ok(Json(InboxPage { items, next_cursor: next.map(|next| scope.cursor(&next)) }))
}
