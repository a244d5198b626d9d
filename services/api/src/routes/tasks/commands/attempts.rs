//! Stopping one attempt, so that another one starts.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_domain::error::CommandRejection;
use standfast_domain::rules::Command;
use standfast_domain::state::record::Key;
use standfast_engine::EngineError;
use standfast_protocol::bulk_stops::{StopAttemptRequest, StopAttemptResponse};
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;

use crate::Api;
use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::check_note;
use crate::routes::tasks::commands::answers::step_state;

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
    place: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<StopAttemptResponse>, ApiError> {
    let (step, attempt) = (place.step()?, place.attempt()?);
    let request: StopAttemptRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let command = Command::StopAttempt { step: step.clone(), attempt, reason: request.reason };
    let wants = vec![Key::Header, Key::Step(step.clone()), Key::Claim(step.clone())];
    let actor = caller.principal().clone();
    let done = match api.engine().execute(&records.task, command, actor, wants).await {
        Err(EngineError::Refused(CommandRejection::StepNotFound(step))) => {
            let detail = format!("failed to find step `{step}` in task {}", records.task);
            return Err(ApiError::not_found(detail));
        }
        other => other?,
    };
    let Ok(header) = done.records.header() else {
        return Err(ApiError::internal(&"a stop of an attempt gave no header"));
    };
    let state = step_state(&records, header, &step, &done.records)
        .ok_or_else(|| ApiError::internal(&"a stop of an attempt gave no step"))?;
    let task = records.task.to_string();
    let step = step.to_string();
    Ok(Json(StopAttemptResponse { task, step, attempt, stopped: done.changed, state }))
}
