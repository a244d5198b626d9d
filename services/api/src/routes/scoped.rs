//! The routes for scoped tokens. The token names the task or conversation, so no request can name
//! another.

pub(crate) mod slots;
pub(crate) mod stream;
pub(crate) mod tokens;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use standfast_domain::rules::permissions::scoped::Capability;
use standfast_domain::state::hold::Answer;
use standfast_engine::commands::answers::HoldAnswer;
use standfast_engine::scoped::{ScopeTarget, ScopedCaller, Snapshot};
use standfast_protocol::conversations::StopTurnResponse;
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::scoped::{
    ScopeAnswerRequest, ScopeSendRequest, ScopeSendResponse, ScopeSnapshot, ScopeStopRequest,
};

use crate::middleware::extract::{self, VALUE_BODY_BYTES_MAX, bad_parameter, check_note};
use crate::middleware::problems::ApiError;
use crate::middleware::scoped::Scoped;
use crate::{Api, views};

/// Returns the state, the published values and the requests that wait for the token's user.
#[utoipa::path(get, path = paths::SCOPE, tag = "scope",
    responses((status = 200, body = ScopeSnapshot, description = "The snapshot")))]
pub(crate) async fn snapshot(
    State(api): State<Api>,
    token: Scoped,
) -> Result<Json<ScopeSnapshot>, ApiError> {
    let caller = token.require(&[Capability::Read, Capability::Stream, Capability::Answer])?;
    read_snapshot(&api, &caller, &caller.target(api.engine()).await?).await.map(Json)
}

async fn read_snapshot(
    api: &Api,
    caller: &ScopedCaller,
    target: &ScopeTarget,
) -> Result<ScopeSnapshot, ApiError> {
    let found = match &target.task {
        Some(task) => caller.snapshot(api.engine(), task).await?,
        None => Snapshot::default(),
    };
    let view = views::scoped::snapshot(caller, target, found, api.engine().now().await?);
    view.map_err(|error| ApiError::internal(&error))
}

/// Sends a message to the conversation, or a signal to the task.
#[utoipa::path(post, path = paths::SCOPE_MESSAGES, tag = "scope", request_body = ScopeSendRequest,
    responses((status = 200, body = ScopeSendResponse, description = "It is stored")))]
pub(crate) async fn send(
    State(api): State<Api>,
    token: Scoped,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<ScopeSendResponse>, ApiError> {
    let caller = token.require(&[Capability::Send])?;
    let ScopeSendRequest { message, id, signal, .. } =
        extract::json(&headers, body, VALUE_BODY_BYTES_MAX).await?;
    extract::check_depth(&message, "/message")?;
    let mut response = ScopeSendResponse::default();
    response.turn = caller.send(&api.submitter(&caller.identity), signal, id, message).await?;
    Ok(Json(response))
}

/// Cancels the task, or stops one turn of the conversation. Idempotent.
#[utoipa::path(post, path = paths::SCOPE_STOP, tag = "scope", request_body = ScopeStopRequest,
    responses((status = 200, body = StopTurnResponse, description = "The stop is stored")))]
pub(crate) async fn stop(
    State(api): State<Api>,
    token: Scoped,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<StopTurnResponse>, ApiError> {
    let caller = token.require(&[Capability::Stop])?;
    let request: ScopeStopRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let mut response = StopTurnResponse::default();
    response.stopped = caller.stop(api.engine(), request.turn).await?;
    Ok(Json(response))
}

/// Answers an approval or input request as the token's user.
#[utoipa::path(post, path = paths::SCOPE_ANSWERS, tag = "scope", request_body = ScopeAnswerRequest,
    responses((status = 204, description = "The answer is stored")))]
pub(crate) async fn answer(
    State(api): State<Api>,
    token: Scoped,
    headers: HeaderMap,
    body: Body,
) -> Result<StatusCode, ApiError> {
    let caller = token.require(&[Capability::Answer])?;
    let ScopeAnswerRequest { request, answer, input, note, .. } =
        extract::json(&headers, body, VALUE_BODY_BYTES_MAX).await?;
    check_note(note.as_deref(), "/note")?;
    let unknown = || bad_parameter("/answer", "expected one of the request's `answers`");
    let answer = Answer::parse(&answer).ok_or_else(unknown)?;
    let answer = HoldAnswer {
        answer,
        note,
        input,
        digest: None,
        effect: None,
        receipt: None,
        always: false,
    };
    caller.answer(&api.submitter(&caller.identity), &request, answer).await?;
    Ok(StatusCode::NO_CONTENT)
}
