//! Shows and ends recovery mode.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_engine::recovery::RecoveryStage;
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::recovery::{LostEffectView, RecoveryRequest, RecoveryView};

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract;
use crate::middleware::problems::ApiError;

/// Returns the latest recovery, and the effects that the store has no record of.
#[utoipa::path(get, path = paths::RECOVERY, tag = "admin", operation_id = "recovery",
    responses((status = 200, body = RecoveryView, description = "The recovery")))]
pub(crate) async fn get(
    State(api): State<Api>,
    _: Authorized<required::Administer>,
) -> Result<Json<RecoveryView>, ApiError> {
    let mut view = RecoveryView::default();
    let Some(recovery) = api.engine().recovery().await? else { return Ok(Json(view)) };
    (view.active, view.reapplying) =
        (recovery.is_active(), recovery.stage == RecoveryStage::Reapplying);
    (view.cause, view.log_complete) = (Some(recovery.cause), recovery.is_log_complete);
    [view.since, view.detected_at] =
        [recovery.since, recovery.detected_at].map(|it| Some(it.rfc3339()));
    let mut effects = api.engine().lost_effects(None).await?;
    effects.sort_by_key(|it| it.id.intended_at);
    for effect in effects {
        let mut item = LostEffectView::default();
        (item.task, item.step) = (effect.id.task.to_string(), effect.id.step.to_string());
        (item.key, item.handler, item.at) =
            (effect.id.key, effect.handler, effect.id.intended_at.rfc3339());
        if effect.receipt.is_some() { view.sent.push(item) } else { view.uncertain.push(item) }
    }
    Ok(Json(view))
}

/// Ends recovery mode, or dismisses effects.
#[utoipa::path(post, path = paths::RECOVERY, tag = "admin", operation_id = "change_recovery",
    request_body = RecoveryRequest,
    responses((status = 200, body = RecoveryView, description = "The recovery")))]
pub(crate) async fn change(
    State(api): State<Api>,
    caller: Authorized<required::Administer>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<RecoveryView>, ApiError> {
    let request: RecoveryRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    for key in &request.dismiss {
        if !api.engine().dismiss_lost_effect(key).await? {
            return Err(ApiError::not_found(format!("no lost effect has the key `{key}`")));
        }
        tracing::info!(by = %caller.principal(), key, "dismissed a lost effect");
    }
    if request.finish {
        api.engine().finish_recovery(request.without_log).await?;
        tracing::info!(by = %caller.principal(), request.without_log, "ended recovery mode");
    }
    get(State(api), caller).await
}
