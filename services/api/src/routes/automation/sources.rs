//! Announces the versions of data sources.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_engine::commands::sources::announce_source;
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::sources::{AnnouncedSource, SourceVersion};

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract;
use crate::middleware::problems::ApiError;

/// Announces a source's current version. Idempotent.
///
/// Tasks that have read another version are blocked before their next side effect.
#[utoipa::path(post, path = paths::SOURCES, tag = "tasks", request_body = SourceVersion,
    responses((status = 200, body = AnnouncedSource, description = "The stored announcement")))]
pub(crate) async fn announce(
    State(api): State<Api>,
    _: Authorized<required::Submit>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<AnnouncedSource>, ApiError> {
    let source: SourceVersion = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let stored = announce_source(api.engine(), &source.name, &source.version).await?;
    Ok(Json(AnnouncedSource::new(source, stored.at.rfc3339())))
}
