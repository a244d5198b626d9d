//! Sends signals to tasks.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde_json::Value;
use standfast_domain::json::{DEPTH_MAX, check_value};
use standfast_domain::state::hold::SignalName;
use standfast_engine::commands::signals::{NewSignal, SignalResult};
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::signals::{SignalRequest, SignalResponse, SignalTaskResponse};

use crate::Api;
use crate::middleware::auth::{Authorized, AuthorizedJob, AuthorizedTask, required};
use crate::middleware::extract::{self, bad_parameter};
use crate::middleware::problems::ApiError;

/// Sends a signal to a task, which stores it until a step waits for it.
#[utoipa::path(post, path = paths::TASK_SIGNALS, tag = "signals", request_body = SignalRequest,
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = SignalTaskResponse, description = "The signal was accepted")))]
pub(crate) async fn to_task(
    State(api): State<Api>,
    AuthorizedJob(AuthorizedTask { records, caller, .. }): AuthorizedJob<required::View>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<SignalTaskResponse>, ApiError> {
    let signal = read(&headers, body).await?;
    let became = api.engine().send_signal(&caller.identity, &records.task, &signal, true).await?;
    let became = match became {
        SignalResult::Taken => "taken",
        SignalResult::Kept => "kept",
        SignalResult::Known => "known",
    };
    Ok(Json(SignalTaskResponse { task: records.task.to_string(), became: became.to_owned() }))
}

/// Sends a signal to all tasks that wait for it and that the caller may see.
#[utoipa::path(post, path = paths::SIGNALS, tag = "signals", request_body = SignalRequest,
    responses((status = 200, body = SignalResponse, description = "The tasks that received it")))]
pub(crate) async fn to_all(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<SignalResponse>, ApiError> {
    let signal = read(&headers, body).await?;
    // Spawned, so that a client that disconnects does not leave some of the tasks waiting.
    let send = async move { api.engine().broadcast_signal(&caller.identity, &signal).await };
    let taken = tokio::spawn(send).await.map_err(|error| ApiError::internal(&error))??;
    if taken.is_empty() {
        let detail =
            "no task is waiting for this signal; send it to a specific task to have it buffered";
        return Err(ApiError::new(ProblemKind::NotApplicable, detail));
    }
    Ok(Json(SignalResponse { tasks: taken.iter().map(ToString::to_string).collect() }))
}

async fn read(headers: &HeaderMap, body: Body) -> Result<NewSignal, ApiError> {
    let request: SignalRequest =
        extract::json(headers, body, extract::VALUE_BODY_BYTES_MAX).await?;
    let payload = request.payload.unwrap_or(Value::Null);
    if let Some(fault) = check_value(&payload, DEPTH_MAX).first() {
        return Err(bad_parameter("/payload", &fault.message));
    }
    let signal = SignalName { name: request.name, key: request.key };
    let signal = NewSignal { signal, id: request.id, payload };
    match signal.fault() {
        Some(fault) => Err(bad_parameter(&fault.pointer, &fault.message)),
        None => Ok(signal),
    }
}
