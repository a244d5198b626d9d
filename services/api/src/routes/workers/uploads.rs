//! Receives the log text and artifacts of a running attempt.

use std::io::Write;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use standfast_engine::commands::uploads::{
    UPLOAD_BYTES_MAX, append_log_text, check_artifact_name, check_upload, store_artifact,
};
use standfast_protocol::artifacts::ArtifactView;
use standfast_protocol::claims::{AttemptQuery, LogAppendQuery, LogAppendResponse};
use standfast_protocol::headers::PLAIN_TEXT;
use standfast_protocol::limits::{ARTIFACT_BYTES_MAX, ARTIFACTS_PUT_BYTES_MAX, LOG_BYTES_MAX};
use standfast_protocol::paths::{self, fill};

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::routes::workers::fence::{ClaimHolder, fence};

// The engine enforces the limit that the protocol documents.
const _: () = assert!(UPLOAD_BYTES_MAX == ARTIFACTS_PUT_BYTES_MAX);

/// Appends text to an attempt's log. The offset makes this idempotent.
#[utoipa::path(post, path = paths::CLAIM_LOG, tag = "claims", request_body = String,
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        LogAppendQuery,
    ),
    responses((status = 200, body = LogAppendResponse, description = "The log's new length")))]
pub(crate) async fn log(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<LogAppendResponse>, ApiError> {
    let query: LogAppendQuery = extract::query(&uri)?;
    extract::require_media_type(&headers, PLAIN_TEXT)?;
    let bytes = extract::bytes(&headers, body, LOG_BYTES_MAX).await?;
    let text = String::from_utf8(bytes).map_err(|_| {
        ApiError::invalid("the log text is not valid UTF-8; replace invalid bytes before sending")
    })?;
    let holder = ClaimHolder::new(&query.worker, query.attempt, query.epoch);
    let (task, at) = fence(&api, &caller, &path, holder).await?;
    let next_offset = append_log_text(api.claims(), &task, &at, query.offset, &text).await?;
    Ok(Json(LogAppendResponse { next_offset }))
}

/// Uploads an artifact of a running attempt.
#[utoipa::path(put, path = paths::CLAIM_ARTIFACT, tag = "claims",
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        ("name" = String, Path, description = "The percent-encoded artifact name"),
        AttemptQuery,
    ),
    responses((status = 200, body = ArtifactView, description = "The stored artifact")))]
pub(crate) async fn artifact(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<ArtifactView>, ApiError> {
    let query: AttemptQuery = extract::query(&uri)?;
    check_artifact_name(path.name())?;
    let holder = ClaimHolder::new(&query.worker, query.attempt, query.epoch);
    let (task, at) = fence(&api, &caller, &path, holder).await?;
    check_upload(api.engine(), &task, &at, path.name()).await?;
    let mut file = tempfile::NamedTempFile::new().map_err(|error| ApiError::internal(&error))?;
    extract::read_chunks(&headers, body, ARTIFACT_BYTES_MAX, |piece| {
        file.write_all(&piece).map_err(|error| ApiError::internal(&error))
    })
    .await?;
    let artifact =
        store_artifact(api.engine(), api.blobs(), &task, &at, path.name(), file.path()).await?;
    Ok(Json(ArtifactView {
        step: at.step.to_string(),
        url: fill(paths::ARTIFACT, &[task.as_str(), at.step.as_str(), &artifact.name]),
        name: artifact.name,
        bytes: artifact.bytes,
        sha256: artifact.sha256,
    }))
}
