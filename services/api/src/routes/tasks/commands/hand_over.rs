//! Transfers a task to another owner.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_domain::ids::Principal;
use standfast_engine::commands::task_control::transfer_task;
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::tasks::{HandOverRequest, HandOverResponse};

use crate::middleware::auth::{AuthorizedJob, AuthorizedTask, required};
use crate::middleware::extract::{self, bad_parameter, check_note};
use crate::middleware::problems::ApiError;
use crate::{Api, views};

/// Transfers a task to another owner. Idempotent.
#[utoipa::path(post, path = paths::HAND_OVER, tag = "tasks", request_body = HandOverRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = HandOverResponse, description = "The task's new owner")))]
pub(crate) async fn hand_over(
    State(api): State<Api>,
    AuthorizedJob(AuthorizedTask { records, caller, .. }): AuthorizedJob<required::HandOver>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<HandOverResponse>, ApiError> {
    let request: HandOverRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let to = Principal::from_input(request.to)
        .map_err(|fault| bad_parameter("/to", fault.to_string()))?;
    let (owner, state) =
        transfer_task(api.engine(), &caller.identity, &records, to, request.reason).await?;
    Ok(Json(HandOverResponse {
        id: records.task.to_string(),
        owner: owner.to_string(),
        state: views::task::state(state),
    }))
}
