//! Creates callback URLs, and receives what outside systems post to them.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use serde_json::{Value, json};
use standfast_domain::callback_urls::CALLBACK_PREFIX;
use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::json::VALUE_BYTES_MAX;
use standfast_domain::rules::{CallbackId, Command};
use standfast_domain::time::Time;
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;

use crate::Api;
use crate::middleware::extract::{self, PathParams, bad_parameter};
use crate::middleware::problems::ApiError;

/// Makes a call record its callback's URL, and the signal that the URL sends.
pub(crate) async fn add_url(
    api: &Api,
    task: &TaskId,
    at: Time,
    step: &mut Value,
) -> Result<(), ApiError> {
    let call = step["id"].as_str().and_then(|id| StepId::new(id).ok());
    let id = call.map(|call| CallbackId { task: task.clone(), at, call });
    let Some(id) = id.filter(|it| it.wait().is_some()) else {
        return Err(bad_parameter("/calls/step/id", "expected a step ID of at most 59 characters"));
    };
    let path = paths::fill(paths::CALLBACK, &[&api.tokens().sign(CALLBACK_PREFIX, &id).await?]);
    let url = api.settings().web.url_of(&path);
    step["args"] = json!({ "path": path, "url": url, "signal": id.signal() });
    Ok(())
}

/// Completes the wait of a callback with the body. The first one wins, and can be repeated.
///
/// A body that is not JSON arrives as a string, and an empty one as `null`.
#[utoipa::path(post, path = paths::CALLBACK, tag = "signals", request_body = Value,
    params(("name" = String, Path, description = "The callback's token")),
    responses((status = 200, body = Value, description = "The body is stored")))]
pub(crate) async fn call(
    State(api): State<Api>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Value>, ApiError> {
    let id = api.tokens().open::<CallbackId>(CALLBACK_PREFIX, path.name()).await?;
    let id = id.ok_or_else(|| ApiError::not_found("unknown callback"))?;
    let body = read(&headers, &extract::bytes(&headers, body, VALUE_BYTES_MAX).await?)?;
    extract::check_depth(&body, "")?;
    let actor = Principal::new("service:callback").expect("a valid principal");
    match api.engine().execute(&id.task.clone(), Command::Callback(id, body), actor, vec![]).await {
        Ok(_) => Ok(Json(json!({}))),
        Err(error) if error.is_not_found() => {
            Err(ApiError::new(ProblemKind::Gone, "the callback's task was deleted"))
        }
        Err(error) => Err(error.into()),
    }
}

fn read(headers: &HeaderMap, bytes: &[u8]) -> Result<Value, ApiError> {
    let kind = headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let parsed = extract::parse_strict(bytes, VALUE_BYTES_MAX);
    // `curl -d` labels JSON as a form.
    let is_json =
        kind.contains("json") || parsed.as_ref().is_ok_and(|it| it.is_object() || it.is_array());
    match str::from_utf8(bytes) {
        Ok("") => Ok(Value::Null),
        _ if is_json => parsed,
        Ok(text) => Ok(text.into()),
        Err(_) => Err(ApiError::invalid("expected JSON or UTF-8 text as the body")),
    }
}
