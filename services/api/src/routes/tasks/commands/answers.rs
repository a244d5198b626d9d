//! Answers to holds.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_domain::ids::StepId;
use standfast_domain::rules::permissions::Permission;
use standfast_domain::state::hold::Answer;
use standfast_engine::commands::answers::{HoldAnswer, answer_hold, is_approver_answer};
use standfast_engine::queries::records::TaskRecords;
use standfast_protocol::holds::AnswerResponse;
use standfast_protocol::paths;
use standfast_protocol::questions::AnswerBody;

use crate::middleware::auth::{AuthorizedTask, Caller, required};
use crate::middleware::extract::{self, PathParams, bad_parameter, check_note};
use crate::middleware::masking::refuse_masks;
use crate::middleware::problems::ApiError;
use crate::{Api, views};

/// Answers the task's own hold, or its only open hold.
#[utoipa::path(post, path = paths::TASK_ANSWERS, tag = "answers", request_body = AnswerBody,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = AnswerResponse, description = "The answer was accepted")))]
pub(crate) async fn to_task(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<AnswerResponse>, ApiError> {
    let request = request(&caller, &records, &headers, body).await?;
    answer(&api, &caller, records, None, request).await
}

/// Answers the hold of a step.
#[utoipa::path(post, path = paths::STEP_ANSWERS, tag = "answers", request_body = AnswerBody,
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses((status = 200, body = AnswerResponse, description = "The answer was accepted")))]
pub(crate) async fn to_step(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<AnswerResponse>, ApiError> {
    let step = path.step()?;
    let request = request(&caller, &records, &headers, body).await?;
    answer(&api, &caller, records, Some(step), request).await
}

/// Reads an answer. Requires the `answer` permission unless it is an approver's answer.
async fn request(
    caller: &Caller,
    base: &TaskRecords,
    headers: &HeaderMap,
    body: Body,
) -> Result<AnswerBody, ApiError> {
    let request = extract::json::<AnswerBody>(headers, body, extract::VALUE_BODY_BYTES_MAX).await;
    let answer = request.as_ref().ok().and_then(|request| Answer::parse(&request.answer));
    if !answer.is_some_and(is_approver_answer) {
        caller.require_on_task(Permission::Answer, base)?;
    }
    request
}

async fn answer(
    api: &Api,
    caller: &Caller,
    base: TaskRecords,
    step: Option<StepId>,
    request: AnswerBody,
) -> Result<Json<AnswerResponse>, ApiError> {
    let AnswerBody { answer, note, effect, receipt, input, digest, always } = request;
    refuse_masks(api, &base.task, &[&input, &receipt]).await?;
    check_note(note.as_deref(), "/note")?;
    let Some(answer) = Answer::parse(&answer) else {
        let known: Vec<&str> = Answer::ALL.iter().map(|answer| answer.as_str()).collect();
        return Err(bad_parameter("/answer", format!("expected one of {}", known.join(", "))));
    };
    let request = HoldAnswer { answer, note, effect, receipt, input, digest, always };
    let with = api.submitter(&caller.identity);
    let done = answer_hold(&with, api.live_registry(), base, step, request).await?;
    let (step, snapshot) = done.step.unzip();
    Ok(Json(AnswerResponse {
        task: done.task.to_string(),
        step: step.as_ref().map(StepId::to_string),
        answer: answer.as_str().to_owned(),
        state: views::task::state(done.state),
        step_state: snapshot.as_ref().map(views::step::snapshot_state),
    }))
}
