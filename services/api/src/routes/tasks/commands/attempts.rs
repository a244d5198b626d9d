//! Stops a single attempt.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_engine::commands::step_control::stop_attempt;
use standfast_protocol::bulk_stops::{StopAttemptRequest, StopAttemptResponse};
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::extract::{self, PathParams, check_note};
use crate::middleware::problems::ApiError;
use crate::{Api, views};

/// Stops a running attempt, which does not count against the step's retries.
///
/// The step is ready again immediately. A repeated request returns `stopped: false`.
#[utoipa::path(post, path = paths::ATTEMPT_STOP, tag = "attempts",
    request_body = StopAttemptRequest,
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        ("attempt" = u32, Path, description = "The attempt number"),
    ),
    responses(
        (status = 200, body = StopAttemptResponse, description = "Whether the attempt was stopped"),
    ))]
pub(crate) async fn stop(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::Operate>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<StopAttemptResponse>, ApiError> {
    let (step, attempt) = (path.step()?, path.attempt()?);
    let request: StopAttemptRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let done =
        stop_attempt(api.engine(), &caller.identity, &records, &step, attempt, request.reason)
            .await?;
    let state = views::step::snapshot_state(&done.step);
    let task = records.task.to_string();
    let step = step.to_string();
    Ok(Json(StopAttemptResponse { task, step, attempt, stopped: done.changed, state }))
}
