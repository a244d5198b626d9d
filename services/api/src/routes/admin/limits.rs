//! Lists and overrides concurrency and rate limits.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde_json::json;
use standfast_engine::commands::limits::change_limit;
use standfast_protocol::flow::{LimitChange, LimitList};
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;

use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract;
use crate::middleware::problems::ApiError;
use crate::{Api, views};

/// The limits in one response.
const LISTED_MAX: usize = 1_000;

/// Lists the limits that are in use or overridden.
#[utoipa::path(get, path = paths::LIMITS, tag = "limits",
    responses((status = 200, body = LimitList, description = "The limits")))]
pub(crate) async fn list(
    State(api): State<Api>,
    _: Authorized<required::Administer>,
) -> Result<Json<LimitList>, ApiError> {
    let ((total, mut limits), now) = (api.engine().list_limits().await?, api.engine().now().await?);
    limits.sort_by(|a, b| (b.limit.waiting, &a.id).cmp(&(a.limit.waiting, &b.id)));
    let mut list = LimitList::default();
    list.limits = limits.iter().take(LISTED_MAX).map(|it| views::limit::view(it, now)).collect();
    list.total = total;
    Ok(Json(list))
}

/// Overrides the limit of a key, also for steps that are already waiting. Idempotent.
#[utoipa::path(post, path = paths::LIMITS, tag = "limits", request_body = LimitChange,
    responses((status = 200, body = LimitList, description = "The limits with this key")))]
pub(crate) async fn change(
    State(api): State<Api>,
    _: Authorized<required::Administer>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<LimitList>, ApiError> {
    let request: LimitChange = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let (limits, now) = (
        change_limit(api.engine(), &request.key, &json!(request)).await?,
        api.engine().now().await?,
    );
    let mut list = LimitList::default();
    list.limits = limits.iter().map(|it| views::limit::view(it, now)).collect();
    list.total = limits.len() as u64;
    Ok(Json(list))
}
