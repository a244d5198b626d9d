//! What tasks may do: shows it, and changes it.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_domain::ids::TaskId;
use standfast_domain::plan::read::read_lease;
use standfast_domain::rules::{Command, LeaseAction, LeaseRequest};
use standfast_domain::state::record::{Key, Record};
use standfast_protocol::leases::{ChangeLeaseRequest, LeaseAction as Wanted, LeaseView};
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::problem::Fault;

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::extract;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::check_note;
use crate::routes::tasks::queries::task_filter::bad_query;
use crate::routes::tasks::queries::task_records;
use crate::{Api, views};

/// Returns a task's permissions, budget and spending.
#[utoipa::path(get, path = paths::LEASE, tag = "leases",
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = LeaseView, description = "The lease")))]
pub(crate) async fn get(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
) -> Result<Json<LeaseView>, ApiError> {
    read(&api, &records.task).await
}

async fn read(api: &Api, task: &TaskId) -> Result<Json<LeaseView>, ApiError> {
    let keys = vec![Key::Header, Key::Lease];
    let mut found = task_records::read_task_records(api.engine(), task, keys).await?;
    let Some(Record::Header(header)) = found.remove(&Key::Header) else {
        return Err(ApiError::not_found(format!("failed to find task {task}")));
    };
    let lease = match found.remove(&Key::Lease) {
        Some(Record::Lease(lease)) => Some(*lease),
        _ => None,
    };
    Ok(Json(views::lease::view(task, &header, lease.as_ref())))
}

/// Renews, narrows or revokes a task's lease. Idempotent.
#[utoipa::path(post, path = paths::LEASE, tag = "leases", request_body = ChangeLeaseRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = LeaseView, description = "The updated lease")))]
pub(crate) async fn change(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::Operate>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<LeaseView>, ApiError> {
    let request: ChangeLeaseRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let terms = read_lease(&request.lease, "/lease").map_err(|faults| {
        let fault = |fault: standfast_domain::plan::Fault| Fault {
            pointer: fault.pointer,
            message: fault.message,
        };
        bad_query(faults.into_iter().map(fault).collect())
    })?;
    let action = match request.action {
        Wanted::Renew => LeaseAction::Renew,
        Wanted::Narrow => LeaseAction::Narrow,
        Wanted::Revoke => LeaseAction::Revoke,
    };
    let ceiling = (*caller.identity.ceiling).clone();
    let wanted = LeaseRequest { action, terms, ceiling, reason: request.reason };
    let command = Command::ChangeLease(Box::new(wanted)).within(&caller.identity.ceiling);
    let actor = caller.principal().clone();
    api.engine().execute(&records.task, command, actor, Vec::new()).await?;
    read(&api, &records.task).await
}
