//! Giving a task to another owner.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_domain::ids::Principal;
use standfast_domain::rules::Command;
use standfast_domain::rules::permissions::Permission;
use standfast_domain::state::record::Key;
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::tasks::{HandOverRequest, HandOverResponse};

use crate::middleware::auth::{AuthorizedTask, required};
use crate::middleware::extract::{self, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::check_note;
use crate::{Api, views};

/// Transfers a task to another owner. Idempotent.
#[utoipa::path(post, path = paths::HAND_OVER, tag = "tasks", request_body = HandOverRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = HandOverResponse, description = "The task's new owner")))]
pub(crate) async fn hand_over(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::HandOver>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<HandOverResponse>, ApiError> {
    let request: HandOverRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let to = Principal::from_input(request.to)
        .map_err(|fault| bad_parameter("/to", fault.to_string()))?;
    if to == Principal::system() {
        return Err(bad_parameter("/to", format!("`{to}` is reserved and cannot own tasks")));
    }
    if !caller.identity.can_hand_over_to(&to) {
        let detail = format!("your token does not allow `{to}` as owner");
        return Err(ApiError::forbidden(Permission::HandOver, detail).with_task(&records.task));
    }
    let (from, reason) = (records.meta.owner.clone(), request.reason);
    let command = Command::HandOver { from, to, reason };
    let wants = vec![Key::Header, Key::Owner, Key::Meta];
    let actor = caller.principal().clone();
    let done = api.engine().execute(&records.task, command, actor, wants).await?;
    let (header, owner) = (done.records.header(), done.records.owner());
    let (Ok(header), Ok(owner)) = (header, owner) else {
        return Err(ApiError::internal(&"a hand-over gave no records"));
    };
    if header.cascade.is_some() {
        // The new owner expects access to the child tasks as soon as this returns.
        api.engine().cascade(&records.task).await?;
    }
    Ok(Json(HandOverResponse {
        id: records.task.to_string(),
        owner: owner.owner.to_string(),
        state: views::task::state(header.state),
    }))
}
