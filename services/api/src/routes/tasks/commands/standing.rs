//! Lists and revokes standing approvals.

use axum::Json;
use axum::extract::State;
use standfast_domain::state::record;
use standfast_engine::commands::answers::revoke_standing;
use standfast_protocol::paths;
use standfast_protocol::standing::{StandingApproval, StandingApprovalList};

use crate::Api;
use crate::middleware::auth::{AuthorizedJob, AuthorizedTask, required};
use crate::middleware::extract::PathParams;
use crate::middleware::problems::ApiError;

/// Lists the tools that approvers have allowed for the rest of a task.
#[utoipa::path(get, path = paths::STANDING_APPROVALS, tag = "answers",
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = StandingApprovalList, description = "The approvals")))]
pub(crate) async fn list(
    AuthorizedJob(task): AuthorizedJob<required::View>,
) -> Json<StandingApprovalList> {
    render(&task.records.gate.standing)
}

/// Makes a tool need approval again. Idempotent.
///
/// Approvers can revoke their own approvals. The owner, operators and admins can revoke all.
#[utoipa::path(delete, path = paths::STANDING_APPROVAL, tag = "answers",
    params(
        ("id" = String, Path, description = "The task ID"),
        ("name" = String, Path, description = "The handler's name"),
    ),
    responses((status = 200, body = StandingApprovalList, description = "The remaining ones")))]
pub(crate) async fn revoke(
    State(api): State<Api>,
    AuthorizedJob(AuthorizedTask { records, caller, .. }): AuthorizedJob<required::View>,
    path: PathParams,
) -> Result<Json<StandingApprovalList>, ApiError> {
    Ok(render(&revoke_standing(api.engine(), &caller.identity, &records, path.name()).await?))
}

fn render(approvals: &[record::StandingApproval]) -> Json<StandingApprovalList> {
    let mut list = StandingApprovalList::default();
    for record::StandingApproval { tool, vote, .. } in approvals {
        let mut item = StandingApproval::default();
        (item.tool, item.by, item.at) = (tool.to_string(), vote.by.to_string(), vote.at.rfc3339());
        list.items.push(item);
    }
    Json(list)
}
