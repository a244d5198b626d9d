//! Manages event triggers. They can read any exchange, so that requires an admin.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde_json::Value;
use standfast_domain::plan::trigger::EventSource;
use standfast_engine::commands::automation::{
    EventOutcome, Trigger, TriggerMessage, decode_body, verify_webhook,
};
use standfast_engine::mailboxes::Origin;
use standfast_protocol::headers::TRACEPARENT;
use standfast_protocol::limits::DEFINITION_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::schedules::DeleteResponse;
use standfast_protocol::triggers::{
    TriggerEvent, TriggerEventResponse, TriggerList, TriggerRequest, TriggerView,
};

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract::{self, PathParams, VALUE_BODY_BYTES_MAX};
use crate::middleware::problems::ApiError;
use crate::views::automation::trigger;

/// The maximum size of a webhook's body, which is read before its sender is authenticated.
const WEBHOOK_BYTES_MAX: usize = 2 << 20;

/// Lists the triggers.
#[utoipa::path(get, path = paths::TRIGGERS, tag = "triggers",
    responses((status = 200, body = TriggerList, description = "The triggers")))]
pub(crate) async fn list(
    State(api): State<Api>,
    _: Authorized<required::Administer>,
) -> Result<Json<TriggerList>, ApiError> {
    let mut list = TriggerList::default();
    for (name, it) in &*api.automation().triggers().await? {
        list.triggers.push(trigger(name, it, api.automation().trigger_error(it).await?));
    }
    Ok(Json(list))
}

/// Creates or replaces a trigger. Its tasks have the caller's permissions. Idempotent.
#[utoipa::path(put, path = paths::TRIGGER, tag = "triggers", request_body = TriggerRequest,
    params(("name" = String, Path, description = "The trigger's name")),
    responses((status = 200, body = TriggerView, description = "The trigger")))]
pub(crate) async fn apply(
    State(api): State<Api>,
    caller: Authorized<required::Administer>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<TriggerView>, ApiError> {
    let definition: Value = extract::json(&headers, body, DEFINITION_BYTES_MAX).await?;
    extract::check_depth(&definition, "")?;
    let creator = caller.creator();
    let name = path.name();
    let applied =
        api.automation().apply_trigger(&caller.identity, &creator, name, &definition).await?;
    Ok(Json(trigger(name, &applied, None)))
}

/// Deletes a trigger and the messages that it has not processed.
#[utoipa::path(delete, path = paths::TRIGGER, tag = "triggers",
    params(("name" = String, Path, description = "The trigger's name")),
    responses((status = 200, body = DeleteResponse, description = "The trigger does not exist")))]
pub(crate) async fn remove(
    State(api): State<Api>,
    _: Authorized<required::Administer>,
    path: PathParams,
) -> Result<Json<DeleteResponse>, ApiError> {
    let mut response = DeleteResponse::default();
    response.deleted = api.automation().delete_trigger(path.name()).await?;
    Ok(Json(response))
}

/// Sends a message to a trigger, as if it had come through its exchange.
#[utoipa::path(post, path = paths::TRIGGER_EVENTS, tag = "triggers", request_body = TriggerEvent,
    params(("name" = String, Path, description = "The trigger's name")),
    responses((status = 200, body = TriggerEventResponse, description = "The task, if any")))]
pub(crate) async fn send(
    State(api): State<Api>,
    _: Authorized<required::Administer>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<TriggerEventResponse>, ApiError> {
    let TriggerEvent { body, id, routing_key, kind, correlation_id, headers: mut own, .. } =
        extract::json(&headers, body, VALUE_BODY_BYTES_MAX).await?;
    extract::check_depth(&body, "/body")?;
    let trigger = api.automation().trigger(path.name()).await?;
    let routing_key =
        routing_key.or(trigger.binding().map(|it| it.routing_key.to_owned())).unwrap_or_default();
    own.extend(extract::traceparent(&headers).map(|it| (TRACEPARENT.to_owned(), it.into())));
    let event = TriggerMessage {
        id,
        kind,
        correlation_id,
        routing_key,
        headers: own,
        body,
        envelope: Value::Null,
    };
    fire(&api, path.name(), &trigger, event).await
}

/// Receives a trigger's webhook. Its signature replaces a token.
#[utoipa::path(post, path = paths::HOOK, tag = "triggers", request_body = Value,
    params(("name" = String, Path, description = "The trigger's name")),
    responses((status = 200, body = TriggerEventResponse, description = "The event is handled")))]
pub(crate) async fn hook(
    State(api): State<Api>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<TriggerEventResponse>, ApiError> {
    let (triggers, name) = (api.automation().triggers().await?, path.name());
    let Some((trigger, EventSource::Webhook { webhook })) =
        triggers.get(name).map(|it| (it, &it.spec.source))
    else {
        return Err(ApiError::not_found("no trigger has a webhook with this name"));
    };
    let mut bytes = extract::bytes(&headers, body, WEBHOOK_BYTES_MAX).await?;
    let headers = headers
        .iter()
        .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())))
        .collect();
    let event = verify_webhook(webhook, &headers, &bytes, api.engine().now().await?);
    let mut event = event.map_err(|why| ApiError::new(ProblemKind::Unauthorized, why))?;
    // GitHub sends a form by default, and a `ping` when the webhook is created.
    if event.kind.as_deref() == Some("ping") {
        return Ok(Json::default());
    }
    if let Some(field) = bytes.strip_prefix(b"payload=") {
        let spaced =
            Vec::from_iter(field.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }));
        bytes = percent_encoding::percent_decode(&spaced).collect();
    }
    event.body = decode_body(&bytes, WEBHOOK_BYTES_MAX)?;
    fire(&api, name, trigger, event).await
}

async fn fire(
    api: &Api,
    name: &str,
    trigger: &Trigger,
    event: TriggerMessage,
) -> Result<Json<TriggerEventResponse>, ApiError> {
    let (automation, mut response) = (api.automation(), TriggerEventResponse::default());
    let event = automation.prepare_event(name, trigger, event).await?;
    match automation.fire(event, Origin::Request).await? {
        EventOutcome::Ignored => {}
        EventOutcome::Started(task, is_new) => {
            (response.task, response.created) = (Some(task.to_string()), is_new)
        }
        EventOutcome::Sent(sent) => {
            response.task = sent.message.task.map(|it| it.to_string());
            response.created = sent.message.has_started && !sent.is_duplicate;
            response.signal = Some(sent.message.status.as_str().to_owned());
        }
    }
    Ok(Json(response))
}
