//! Changes an unfinished task's goal, deadline or step inputs.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_domain::rules::AmendRequest as Amendment;
use standfast_domain::time::{Span, Time};
use standfast_engine::commands::task_control::{TaskChange, amend_task};
use standfast_protocol::paths;
use standfast_protocol::tasks::{AmendRequest, AmendResponse};

use crate::middleware::auth::{AuthorizedJob, AuthorizedTask, required};
use crate::middleware::extract::{self, bad_parameter, check_note};
use crate::middleware::masking::refuse_masks;
use crate::middleware::problems::ApiError;
use crate::{Api, views};

/// Changes the goal, the deadline, or the input of steps that have not started.
#[utoipa::path(post, path = paths::AMEND, tag = "tasks", request_body = AmendRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = AmendResponse, description = "The task was amended")))]
pub(crate) async fn amend(
    State(api): State<Api>,
    AuthorizedJob(AuthorizedTask { records, caller, .. }): AuthorizedJob<required::Operate>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<AmendResponse>, ApiError> {
    let request: AmendRequest =
        extract::json(&headers, body, extract::VALUE_BODY_BYTES_MAX).await?;
    refuse_masks(&api, &records.task, &request).await?;
    check_note(request.reason.as_deref(), "/reason")?;

    let now = api.engine().now().await?;
    let deadline_at = request.deadline.as_deref().map(|text| deadline(text, now)).transpose()?;
    let mut inputs = BTreeMap::new();
    for (name, input) in request.inputs {
        inputs.insert(extract::step_id(&name)?, input);
    }
    let amendment = Amendment { goal: request.goal, deadline_at, inputs, reason: request.reason };
    let TaskChange { changed, header } =
        amend_task(&api.submitter(&caller.identity), &records.task, amendment).await?;
    Ok(Json(AmendResponse {
        id: records.task.to_string(),
        changed,
        state: views::task::state(header.state),
        deadline: header.deadline_at.map(Time::rfc3339),
    }))
}

/// Parses a deadline: a duration from now, or a future time.
fn deadline(text: &str, now: Time) -> Result<Time, ApiError> {
    let read = Span::parse(text).map(|span| now.after(span)).or_else(|| Time::parse(text));
    read.filter(|at| *at > now).ok_or_else(|| {
        let message = "expected a duration such as `48h`, or a future time in RFC 3339 format";
        bad_parameter("/deadline", message)
    })
}
