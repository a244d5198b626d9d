//! Reads and changes a task's budget and permissions.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_domain::plan::read::read_lease;
use standfast_domain::rules::{LeaseAction, LeaseRequest};
use standfast_engine::RequestError;
use standfast_engine::commands::task_control::change_lease;
use standfast_engine::queries::task::task_lease;
use standfast_protocol::leases::{ChangeLeaseRequest, LeaseAction as Wanted, LeaseView};
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;

use crate::middleware::auth::{AuthorizedJob, AuthorizedTask, required};
use crate::middleware::extract::{self, check_note};
use crate::middleware::problems::ApiError;
use crate::{Api, views};

/// Returns a task's permissions, budget and spending.
#[utoipa::path(get, path = paths::LEASE, tag = "leases",
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = LeaseView, description = "The lease")))]
pub(crate) async fn get(
    State(api): State<Api>,
    AuthorizedJob(AuthorizedTask { records, .. }): AuthorizedJob<required::View>,
) -> Result<Json<LeaseView>, ApiError> {
    let (header, lease) = task_lease(api.engine(), &records.task).await?;
    Ok(Json(views::lease::view(&records.task, &header, lease.as_ref())))
}

/// Renews, narrows or revokes a task's lease. Idempotent.
#[utoipa::path(post, path = paths::LEASE, tag = "leases", request_body = ChangeLeaseRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = LeaseView, description = "The updated lease")))]
pub(crate) async fn change(
    State(api): State<Api>,
    AuthorizedJob(AuthorizedTask { records, caller, .. }): AuthorizedJob<required::Operate>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<LeaseView>, ApiError> {
    let request: ChangeLeaseRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let terms = read_lease(&request.lease, "/lease").map_err(RequestError::Invalid)?;
    let action = match request.action {
        Wanted::Renew => LeaseAction::Renew,
        Wanted::Narrow => LeaseAction::Narrow,
        Wanted::Revoke => LeaseAction::Revoke,
    };
    let ceiling = (*caller.identity.ceiling).clone();
    let wanted = LeaseRequest { action, terms, ceiling, reason: request.reason };
    let (header, lease) =
        change_lease(api.engine(), &caller.identity, &records.task, wanted).await?;
    Ok(Json(views::lease::view(&records.task, &header, lease.as_ref())))
}
