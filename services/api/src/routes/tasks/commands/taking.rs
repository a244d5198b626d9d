//! Taking a step from the workers, and putting a question to somebody else.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::permissions::{Permission, TaskPrincipals};
use standfast_domain::rules::{Command, Escalation};
use standfast_domain::state::record::Key;
use standfast_engine::EngineError;
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::taking::{EscalateRequest, StepChangeResponse, TakeRequest};

use crate::middleware::auth::{AuthorizedTask, Caller, required};
use crate::middleware::extract::{self, PathParams, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::check_note;
use crate::routes::tasks::commands::answers::step_state;
use crate::routes::tasks::queries::task_records::TaskRecords;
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
    place: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<StepChangeResponse>, ApiError> {
    let step = place.step()?;
    let request: TakeRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let command = Command::TakeStep { step: step.clone(), reason: request.reason };
    change(&api, &caller, &records, step, command).await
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
    place: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<StepChangeResponse>, ApiError> {
    let step = place.step()?;
    let request: EscalateRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let to = Principal::from_input(request.to)
        .map_err(|fault| bad_parameter("/to", fault.to_string()))?;
    let allowed = caller.identity.ceiling.approvers.as_ref();
    if to == Principal::system() || !allowed.is_none_or(|all| all.iter().any(|it| it.matches(&to)))
    {
        return Err(bad_parameter("/to", format!("your token does not allow `{to}` as approver")));
    }
    let people = TaskPrincipals::of(&records.meta.owner, &records.meta);
    let wanted = Escalation {
        step: step.clone(),
        to,
        reason: request.reason,
        groups: caller.identity.groups.clone(),
        may_answer: caller.identity.has_task_permission(Permission::Answer, &people),
        is_admin: caller.is_admin(),
    };
    change(&api, &caller, &records, step, Command::Escalate(Box::new(wanted))).await
}

async fn change(
    api: &Api,
    caller: &Caller,
    base: &TaskRecords,
    step: StepId,
    command: Command,
) -> Result<Json<StepChangeResponse>, ApiError> {
    let wants = vec![Key::Header, Key::Step(step.clone()), Key::Claim(step.clone())];
    let actor = caller.principal().clone();
    let done = match api.engine().execute(&base.task, command, actor, wants).await {
        Err(EngineError::Refused(CommandRejection::StepNotFound(step))) => {
            let detail = format!("failed to find step `{step}` in task {}", base.task);
            return Err(ApiError::not_found(detail));
        }
        other => other?,
    };
    let Ok(header) = done.records.header() else {
        return Err(ApiError::internal(&"a change of a step gave no header"));
    };
    let step_state = step_state(base, header, &step, &done.records)
        .ok_or_else(|| ApiError::internal(&"a change of a step gave no step"))?;
    Ok(Json(StepChangeResponse {
        task: base.task.to_string(),
        step: step.to_string(),
        changed: done.changed,
        state: views::task::state(header.state),
        step_state,
    }))
}
