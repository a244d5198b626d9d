//! Submitting, reading, stopping, pausing and checking a task.

pub(crate) mod commands;
pub(crate) mod queries;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::LOCATION;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use serde_json::Value;
use standfast_domain::ids::TaskId;
use standfast_domain::json::PLAN_BYTES_MAX;
use standfast_domain::rules::Command;
use standfast_domain::state::record::{Header, Key, Record};
use standfast_engine::commands::submission::{self, Announced, prepare_authorized};
use standfast_protocol::batches::BatchItem;
use standfast_protocol::headers::{JSON, TRACEPARENT};
use standfast_protocol::limits::{NOTE_BYTES_MAX, REQUEST_BYTES_MAX};
use standfast_protocol::paths::{self, fill};
use standfast_protocol::problem::{Fault, ProblemKind};
use standfast_protocol::tasks::{
    PauseRequest, PauseResponse, SubmitRequest, SubmitResponse, TaskState, TaskView,
};

use crate::middleware::auth::{Authorized, AuthorizedTask, Caller, required};
use crate::middleware::extract::{self, bad_parameter};
use crate::middleware::problems::{ApiError, rejected_plan};
use crate::routes::tasks::queries::{children, task_records, task_summary};
use crate::{Api, views};

/// The largest submission: a plan and its envelope.
pub(crate) const SUBMISSION_BYTES_MAX: usize = PLAN_BYTES_MAX + 16 * 1024;

/// Submits a plan, alone or in an envelope. The same principal, key and body give the same task.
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
    let bytes = extract::bytes(&headers, body, SUBMISSION_BYTES_MAX).await?;
    let request: SubmitRequest =
        extract::read_request(extract::parse_strict(&bytes, bytes.len())?)?;
    let mut item = BatchItem::default();
    (item.plan, item.plan_dir) = (request.plan, request.plan_dir);
    item.idempotency_key = header_key(&headers, &item.plan)?;
    Ok(located(submit_one(&api, &caller, &headers, item, bytes.len()).await?))
}

/// Validates and submits one task, whose request had `bytes` bytes.
pub(crate) async fn submit_one(
    api: &Api,
    caller: &Caller,
    headers: &HeaderMap,
    item: BatchItem,
    bytes: usize,
) -> Result<SubmitResponse, ApiError> {
    check_plan_size(&item.plan, bytes)?;
    extract::check_depth(&item.plan, "")?;
    if item.plan_dir.is_some() && !api.settings().plan_dir_allowed {
        let message = "is accepted only by an API on a loopback address";
        return Err(bad_parameter("/plan_dir", message));
    }
    let traceparent = headers.get(TRACEPARENT).and_then(|value| value.to_str().ok());
    let submitted = submission::SubmissionInput {
        body: item.plan,
        plan_dir: item.plan_dir,
        by: caller.principal().clone(),
        key: item.idempotency_key,
        traceparent: item.traceparent.or(traceparent.map(str::to_owned)),
    };
    let retention = api.settings().retention;
    let (who, handlers) = (&caller.identity, api.handlers());
    let check = |announced: &dyn Announced| {
        prepare_authorized(who, submitted.clone(), retention, handlers, announced)
    };
    let submission = api.registry().check(check).await?.map_err(|unfit| rejected_plan(&unfit))?;
    let done = api.engine().submit_and_read(submission, vec![Key::Header]).await?;
    Ok(submitted_task(done.records.task(), done.changed, done.records.header().ok()))
}

/// Responds with a task that was created or already existed.
pub(crate) async fn submit_response(
    api: &Api,
    id: &TaskId,
    created: bool,
) -> Result<Response, ApiError> {
    let view = api.engine().view(id, &[Key::Header]).await?;
    Ok(located(submitted_task(id, created, view.header().ok())))
}

fn submitted_task(id: &TaskId, created: bool, header: Option<&Header>) -> SubmitResponse {
    let state = header.map_or(TaskState::Queued, |header| views::task::state(header.state));
    SubmitResponse { id: id.to_string(), created, state, url: fill(paths::TASK, &[id.as_str()]) }
}

fn located(submitted: SubmitResponse) -> Response {
    let status = if submitted.created { StatusCode::CREATED } else { StatusCode::OK };
    (status, [(LOCATION, submitted.url.clone())], Json(submitted)).into_response()
}

fn check_plan_size(plan: &Value, body_bytes: usize) -> Result<(), ApiError> {
    if body_bytes <= PLAN_BYTES_MAX {
        return Ok(());
    }
    let length = serde_json::to_vec(plan).map_or(body_bytes, |bytes| bytes.len());
    if length <= PLAN_BYTES_MAX {
        return Ok(());
    }
    let detail = format!("the plan may have at most {PLAN_BYTES_MAX} bytes, found {length}");
    Err(ApiError::new(ProblemKind::TooLarge, detail))
}

/// Reads the key of the header; it must be the plan's own if that has one.
fn header_key(headers: &HeaderMap, plan: &Value) -> Result<Option<String>, ApiError> {
    let Some(key) = extract::idempotency_key(headers)? else { return Ok(None) };
    if let Some(own) = plan.get("idempotency_key").and_then(Value::as_str)
        && own != key
    {
        let message = "differs from the `Idempotency-Key` header".to_owned();
        let fault = Fault { pointer: "/idempotency_key".to_owned(), message };
        let detail = "the header and the plan name different idempotency keys";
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
    let mut summary = task_summary::summarize_task(api.engine(), on.records).await?;
    task_summary::find_wait_reasons(&api, std::slice::from_mut(&mut summary)).await?;
    children::find_blocked_children(api.engine(), &mut summary).await?;
    Ok(Json(views::task::view(&summary)))
}

/// Pauses a task and its timers. Idempotent.
#[utoipa::path(post, path = paths::PAUSE, tag = "tasks", request_body = PauseRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = PauseResponse, description = "The task is paused")))]
pub(crate) async fn pause(
    State(api): State<Api>,
    on: AuthorizedTask<required::Operate>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<PauseResponse>, ApiError> {
    set_paused(&api, on, (&headers, body), |reason| Command::Pause { reason }).await
}

/// Resumes a task. Idempotent.
#[utoipa::path(post, path = paths::RESUME, tag = "tasks", request_body = PauseRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = PauseResponse, description = "The task is not paused")))]
pub(crate) async fn resume(
    State(api): State<Api>,
    on: AuthorizedTask<required::Operate>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<PauseResponse>, ApiError> {
    set_paused(&api, on, (&headers, body), |reason| Command::Resume { reason }).await
}

async fn set_paused(
    api: &Api,
    AuthorizedTask { records: base, caller, .. }: AuthorizedTask<required::Operate>,
    (headers, body): (&HeaderMap, Body),
    command: fn(Option<String>) -> Command,
) -> Result<Json<PauseResponse>, ApiError> {
    let request: PauseRequest = extract::json(headers, body, REQUEST_BYTES_MAX).await?;
    check_note(request.reason.as_deref(), "/reason")?;
    let actor = caller.principal().clone();
    let command = command(request.reason);
    api.engine().execute(&base.task, command, actor, Vec::new()).await?;
    let gone = || ApiError::not_found(format!("failed to find task {}", base.task));
    let base = task_records::find_task(api, &base.task).await?.ok_or_else(gone)?;
    let summary = task_summary::summarize_task(api.engine(), base).await?;
    Ok(Json(PauseResponse {
        id: summary.records.task.to_string(),
        state: views::task::state(summary.records.header.state),
        pause: views::task::pause(&summary),
    }))
}

/// Refuses words that are too long to be kept.
pub(crate) fn check_note(note: Option<&str>, pointer: &str) -> Result<(), ApiError> {
    match note {
        Some(note) if note.len() > NOTE_BYTES_MAX => {
            let found = note.len();
            Err(bad_parameter(
                pointer,
                format!("expected at most {NOTE_BYTES_MAX} bytes, found {found}"),
            ))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns a task's input, including corrections.
#[utoipa::path(get, path = paths::TASK_INPUT, tag = "tasks",
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = Value, description = "The input")))]
pub(crate) async fn input(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
) -> Result<Json<Value>, ApiError> {
    let key = match records.header.input_round {
        0 => Key::Meta,
        round => Key::Input(round),
    };
    match api.engine().read(&records.task, &[key]).await?.into_values().flatten().next() {
        Some(Record::Value(input)) => Ok(Json(input)),
        Some(Record::Meta(meta)) => Ok(Json(meta.input)),
        _ => Err(ApiError::not_found(format!("failed to find task {}", records.task))),
    }
}
