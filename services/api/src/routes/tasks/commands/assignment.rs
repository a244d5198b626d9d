//! Takes over a step, or adds an approver to it.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_domain::ids::{Principal, StepId};
use standfast_engine::commands::step_control::{StepChange, add_approver, take_step};
use standfast_engine::queries::records::TaskRecords;
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::taking::{EscalateRequest, StepChangeResponse, TakeRequest};

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::extract::{self, PathParams, bad_parameter, check_note};
use crate::middleware::problems::ApiError;
use crate::{Api, views};

/// Assigns a step to the caller, who performs it manually and answers `respond` with its output.
#[utoipa::path(post, path = paths::TAKE, tag = "answers", request_body = TakeRequest,
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses((status = 200, body = StepChangeResponse, description = "The step was assigned")))]
pub(crate) async fn take(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::Operate>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<StepChangeResponse>, ApiError> {
    let step = path.step()?;
    let request: TakeRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let done = take_step(api.engine(), &caller.identity, &records, &step, request.reason).await?;
    Ok(Json(view(&records, &step, &done)))
}

/// Adds an approver to a step. Only its approvers and admins may do this.
#[utoipa::path(post, path = paths::ESCALATE, tag = "answers", request_body = EscalateRequest,
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses((status = 200, body = StepChangeResponse, description = "The approver was added")))]
pub(crate) async fn escalate(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<StepChangeResponse>, ApiError> {
    let step = path.step()?;
    let request: EscalateRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let to = Principal::from_input(request.to)
        .map_err(|fault| bad_parameter("/to", fault.to_string()))?;
    let done =
        add_approver(api.engine(), &caller.identity, &records, &step, to, request.reason).await?;
    Ok(Json(view(&records, &step, &done)))
}

fn view(base: &TaskRecords, step: &StepId, done: &StepChange) -> StepChangeResponse {
    StepChangeResponse {
        task: base.task.to_string(),
        step: step.to_string(),
        changed: done.changed,
        state: views::task::state(done.step.header.state),
        step_state: views::step::snapshot_state(&done.step),
    }
}
