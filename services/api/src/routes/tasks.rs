//! Submits, reads, pauses and resumes a task.

pub(crate) mod commands;
pub(crate) mod queries;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::LOCATION;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use serde_json::Value;
use standfast_engine::commands::submission;
use standfast_engine::commands::submitter::SubmittedTask;
use standfast_engine::commands::task_control::set_task_paused;
use standfast_engine::queries::task::{task_details, task_input};
use standfast_protocol::batches::BatchItem;
use standfast_protocol::headers::{JSON, TRACEPARENT};
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths::{self, fill};
use standfast_protocol::problem::{Fault, ProblemKind};
use standfast_protocol::tasks::{
    PauseRequest, PauseResponse, SubmitRequest, SubmitResponse, TaskView,
};

use crate::middleware::auth::{Authorized, AuthorizedJob, AuthorizedTask, Caller, required};
use crate::middleware::extract::{self, check_note};
use crate::middleware::problems::ApiError;
use crate::{Api, views};

/// Submits a task.
///
/// The body is a plan, optionally in an envelope. The same principal, idempotency key and body
/// return the same task.
#[utoipa::path(post, path = paths::TASKS, tag = "tasks", request_body = SubmitRequest,
    params(("Idempotency-Key" = Option<String>, Header, description = "Makes retries safe")),
    responses(
        (status = 201, body = SubmitResponse, description = "The task was created"),
        (status = 200, body = SubmitResponse, description = "The task already existed"),
    ))]
pub(crate) async fn submit(
    State(api): State<Api>,
    caller: Authorized<required::Submit>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    extract::require_media_type(&headers, JSON)?;
    let bytes = extract::bytes(&headers, body, extract::VALUE_BODY_BYTES_MAX).await?;
    let request: SubmitRequest =
        extract::read_request(extract::parse_strict(&bytes, bytes.len())?)?;
    let mut item = BatchItem::default();
    (item.plan, item.plan_dir) = (request.plan, request.plan_dir);
    item.idempotency_key = header_key(&headers, &item.plan)?;
    Ok(located(submit_one(&api, &caller, &headers, item).await?))
}

/// Validates and submits one task.
pub(crate) async fn submit_one(
    api: &Api,
    caller: &Caller,
    headers: &HeaderMap,
    item: BatchItem,
) -> Result<SubmitResponse, ApiError> {
    extract::check_depth(&item.plan, "")?;

    let traceparent = headers.get(TRACEPARENT).and_then(|value| value.to_str().ok());
    let submitted = submission::SubmissionInput {
        body: item.plan,
        plan_dir: item.plan_dir,
        by: caller.principal().clone(),
        key: item.idempotency_key,
        traceparent: item.traceparent.or(traceparent.map(str::to_owned)),
    };
    Ok(submitted_task(api.submitter(&caller.identity).submit(submitted).await?))
}

fn submitted_task(SubmittedTask { id, created, state }: SubmittedTask) -> SubmitResponse {
    let url = fill(paths::TASK, &[id.as_str()]);
    SubmitResponse { id: id.to_string(), created, state: views::task::state(state), url }
}

fn located(submitted: SubmitResponse) -> Response {
    let status = if submitted.created { StatusCode::CREATED } else { StatusCode::OK };
    (status, [(LOCATION, submitted.url.clone())], Json(submitted)).into_response()
}

/// Reads the `Idempotency-Key` header, which must match the plan's key if both are set.
fn header_key(headers: &HeaderMap, plan: &Value) -> Result<Option<String>, ApiError> {
    let Some(key) = extract::idempotency_key(headers)? else { return Ok(None) };
    if let Some(own) = plan.get("idempotency_key").and_then(Value::as_str)
        && own != key
    {
        let message = "differs from the `Idempotency-Key` header".to_owned();
        let fault = Fault { pointer: "/idempotency_key".to_owned(), message };
        let detail = "the header and the plan have different idempotency keys";
        return Err(ApiError::new(ProblemKind::KeyReused, detail).with_errors(vec![fault]));
    }
    Ok(Some(key))
}

/// Reads a task.
#[utoipa::path(get, path = paths::TASK, tag = "tasks",
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = TaskView, description = "The task")))]
pub(crate) async fn get(
    State(api): State<Api>,
    on: AuthorizedTask<required::View>,
) -> Result<Json<TaskView>, ApiError> {
    let summary = task_details(api.engine(), api.live_registry(), on.records).await?;
    Ok(Json(views::task::view(&summary)))
}

/// Pauses a task and its timers. Idempotent.
#[utoipa::path(post, path = paths::PAUSE, tag = "tasks", request_body = PauseRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = PauseResponse, description = "The task is paused")))]
pub(crate) async fn pause(
    State(api): State<Api>,
    AuthorizedJob(on): AuthorizedJob<required::Operate>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<PauseResponse>, ApiError> {
    set_paused(&api, on, &headers, body, true).await
}

/// Resumes a task. Idempotent.
#[utoipa::path(post, path = paths::RESUME, tag = "tasks", request_body = PauseRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = PauseResponse, description = "The task is not paused")))]
pub(crate) async fn resume(
    State(api): State<Api>,
    AuthorizedJob(on): AuthorizedJob<required::Operate>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<PauseResponse>, ApiError> {
    set_paused(&api, on, &headers, body, false).await
}

async fn set_paused(
    api: &Api,
    AuthorizedTask { records: base, caller, .. }: AuthorizedTask<required::Operate>,
    headers: &HeaderMap,
    body: Body,
    paused: bool,
) -> Result<Json<PauseResponse>, ApiError> {
    let request: PauseRequest = extract::json(headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let summary =
        set_task_paused(api.engine(), &caller.identity, &base.task, paused, request.reason).await?;
    Ok(Json(PauseResponse {
        id: summary.records.task.to_string(),
        state: views::task::state(summary.records.header.state),
        pause: views::task::pause(&summary),
    }))
}

/// Returns a task's input, including corrections.
#[utoipa::path(get, path = paths::TASK_INPUT, tag = "tasks",
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = Value, description = "The input")))]
pub(crate) async fn input(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
) -> Result<Json<Value>, ApiError> {
    Ok(Json(task_input(api.engine(), &records.task).await?))
}
