//! Manages event triggers. They can read any exchange, so all routes require an admin.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde_json::Value;
use standfast_domain::json::PLAN_BYTES_MAX;
use standfast_engine::commands::automation::TriggerMessage;
use standfast_protocol::headers::TRACEPARENT;
use standfast_protocol::limits::DEFINITION_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::schedules::DeleteResponse;
use standfast_protocol::triggers::{
    TriggerEvent, TriggerEventResponse, TriggerList, TriggerRequest, TriggerView,
};

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::views::automation::trigger;

/// Lists the triggers.
#[utoipa::path(get, path = paths::TRIGGERS, tag = "triggers",
    responses((status = 200, body = TriggerList, description = "The triggers")))]
pub(crate) async fn list(
    State(api): State<Api>,
    _: Authorized<required::Administer>,
) -> Result<Json<TriggerList>, ApiError> {
    let mut list = TriggerList::default();
    list.triggers =
        api.automation().triggers().await?.iter().map(|(name, it)| trigger(name, it)).collect();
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
    Ok(Json(trigger(name, &applied)))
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
    let TriggerEvent { body, id, routing_key, .. } =
        extract::json(&headers, body, PLAN_BYTES_MAX).await?;
    extract::check_depth(&body, "/body")?;
    let (automation, name) = (api.automation(), path.name());
    let trigger = automation.trigger(name).await?;
    let routing_key = routing_key.unwrap_or_else(|| trigger.spec.routing_key.clone());
    let trace = headers.get(TRACEPARENT).and_then(|value| value.to_str().ok());
    let headers = trace.into_iter().map(|it| (TRACEPARENT.to_owned(), it.to_owned())).collect();
    let message = TriggerMessage { id, routing_key, headers, body };
    let mut response = TriggerEventResponse::default();
    if let Some((task, created)) = automation.fire_trigger(name, &trigger, message).await? {
        (response.task, response.created) = (Some(task.to_string()), created);
    }
    Ok(Json(response))
}
