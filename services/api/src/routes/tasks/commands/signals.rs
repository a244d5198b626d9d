//! Sends signals to tasks.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use serde_json::Value;
use standfast_domain::json::{DEPTH_MAX, check_value};
use standfast_domain::mailbox::Listing;
use standfast_domain::rules::permissions::Permission;
use standfast_domain::state::hold::SignalName;
use standfast_engine::commands::signals::{NewSignal, SignalResult};
use standfast_engine::mailboxes::{NewMessage, Origin, queries};
use standfast_protocol::messages::{MessagePage, MessageRequest, MessageResponse, SignalQuery};
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::signals::{SignalRequest, SignalTaskResponse};

use crate::Api;
use crate::middleware::auth::{Authorized, AuthorizedJob, AuthorizedTask, Caller, required};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract::{self, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::views::message;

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
    let signal = read(extract::json(&headers, body, extract::VALUE_BODY_BYTES_MAX).await?)?;
    let became = api.engine().send_signal(&caller.identity, &records.task, &signal, true).await?;
    let became = match became {
        SignalResult::Taken => "taken",
        SignalResult::Kept => "kept",
        SignalResult::Known => "known",
    };
    Ok(Json(SignalTaskResponse { task: records.task.to_string(), became: became.to_owned() }))
}

/// Sends a signal by key.
///
/// With `keep` or `start`, it is stored until one task receives it. Otherwise it goes to all tasks
/// that wait for it and that the caller may see.
#[utoipa::path(post, path = paths::SIGNALS, tag = "signals", request_body = MessageRequest,
    responses((status = 200, body = MessageResponse, description = "The signal was accepted")))]
pub(crate) async fn to_all(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<MessageResponse>, ApiError> {
    let MessageRequest { name, key, id, payload, keep, to, start, .. } =
        extract::json(&headers, body, extract::VALUE_BODY_BYTES_MAX).await?;
    if keep.is_some() || start.is_some() {
        let new = NewMessage {
            name,
            key,
            id,
            payload: payload.unwrap_or_default(),
            keep,
            to,
            start,
            traceparent: None,
        };
        return store(&api, &caller, &headers, new).await;
    }
    if to.is_some() {
        return Err(bad_parameter("/to", "applies only with `keep` or `start`"));
    }
    let name = name.ok_or_else(|| bad_parameter("/name", "expected the signal's name"))?;
    let signal = read(SignalRequest { name, key, id, payload })?;
    // Spawned, so that a client that disconnects does not leave some of the tasks waiting.
    let send = async move { api.engine().broadcast_signal(&caller.identity, &signal).await };
    let taken = tokio::spawn(send).await.map_err(|error| ApiError::internal(&error))??;
    if taken.is_empty() {
        let detail = "no task is waiting for this signal; set `keep`, such as `1h`, to let it wait";
        return Err(ApiError::new(ProblemKind::NotApplicable, detail));
    }
    let mut response = MessageResponse::default();
    response.tasks = taken.iter().map(ToString::to_string).collect();
    Ok(Json(response))
}

/// Appends a message to its mailbox.
pub(crate) async fn store(
    api: &Api,
    caller: &Caller,
    headers: &HeaderMap,
    mut new: NewMessage,
) -> Result<Json<MessageResponse>, ApiError> {
    extract::check_depth(&new.payload, "/payload")?;
    if let Some(start) = &new.start {
        caller.require(Permission::Submit)?;
        extract::check_depth(start, "/start")?;
    }
    (new.id, new.traceparent) =
        (new.id.or(extract::idempotency_key(headers)?), extract::traceparent(headers));
    let prepared = api.submitter(&caller.identity).prepare_message(new, None).await?;
    Ok(Json(message::response(api.engine().send_message(&prepared, Origin::Request).await?)))
}

/// Lists the caller's signals that are waiting or have expired. An admin sees all.
#[utoipa::path(get, path = paths::SIGNALS, tag = "signals", params(SignalQuery),
    responses((status = 200, body = MessagePage, description = "The signals")))]
pub(crate) async fn list(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    uri: Uri,
) -> Result<Json<MessagePage>, ApiError> {
    let query: SignalQuery = extract::query(&uri)?;
    let listing = match query.status.as_deref() {
        None | Some("waiting") => Listing::WaitingSignals,
        Some("expired") => Listing::ExpiredSignals,
        Some(_) => return Err(bad_parameter("?status", "expected `waiting` or `expired`")),
    };
    let (scope, mut page) = (CursorScope::new(&listing.index(None).into()), MessagePage::default());
    let from = query.cursor.map(|it| scope.position(&it)).transpose()?;
    let (found, next) = queries::signals(api.engine(), &caller.identity, listing, from).await?;
    page.messages
        .extend(found.into_iter().map(|(address, number, it)| message::view(&address, number, it)));
    page.next_cursor = next.map(|it| scope.cursor(&it));
    Ok(Json(page))
}

fn read(request: SignalRequest) -> Result<NewSignal, ApiError> {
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
