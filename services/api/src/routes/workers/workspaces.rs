//! Transfers the workspace of a running attempt.

use std::io::{Seek, Write};

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse, Response};
use standfast_engine::commands::workspaces::{
    self, UPLOAD_BYTES_MAX, parse_snapshot, require_workspace,
};
use standfast_protocol::paths;
use standfast_protocol::workspaces::{
    WorkspaceDownloadQuery, WorkspaceSnapshot, WorkspaceUploadQuery,
};
use tokio_util::io::ReaderStream;

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::routes::workers::fence::{ClaimHolder, fence};

/// The bytes of a download that are read at a time.
const READ_BYTES: usize = 256 * 1024;

fn internal(error: std::io::Error) -> ApiError {
    ApiError::internal(&error)
}

/// Returns the changes that bring a worker's directory to a snapshot.
#[utoipa::path(get, path = paths::CLAIM_WORKSPACE, tag = "claims",
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        WorkspaceDownloadQuery,
    ),
    responses(
        (status = 200, body = Vec<u8>, content_type = "application/octet-stream",
            description = "The changes"),
    ))]
pub(crate) async fn download(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    uri: Uri,
) -> Result<Response, ApiError> {
    let query: WorkspaceDownloadQuery = extract::query(&uri)?;
    let holder = ClaimHolder::new(&query.worker, query.attempt, query.epoch);
    let (task, at) = fence(&api, &caller, &path, holder).await?;
    require_workspace(api.engine(), &task, &at).await?;
    let from = query.from.map(|id| parse_snapshot("from", &id)).transpose()?;
    let to = parse_snapshot("snapshot", &query.snapshot)?;
    // Written to a file first, so that an error gets a status instead of a truncated body.
    let mut file = tempfile::tempfile().map_err(internal)?;
    workspaces::download(api.blobs(), &task, from, to, file.try_clone().map_err(internal)?).await?;
    let length = file.stream_position().map_err(internal)?.to_string();
    file.rewind().map_err(internal)?;
    let body = ReaderStream::with_capacity(tokio::fs::File::from_std(file), READ_BYTES);
    let headers = [(CONTENT_TYPE, "application/octet-stream"), (CONTENT_LENGTH, length.as_str())];
    Ok((headers, Body::from_stream(body)).into_response())
}

/// Stores an attempt's changes. They become the task's snapshot when the attempt succeeds.
#[utoipa::path(put, path = paths::CLAIM_WORKSPACE, tag = "claims",
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        WorkspaceUploadQuery,
    ),
    responses((status = 200, body = WorkspaceSnapshot, description = "The new snapshot")))]
pub(crate) async fn upload(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<WorkspaceSnapshot>, ApiError> {
    let query: WorkspaceUploadQuery = extract::query(&uri)?;
    let base = query.base.map(|id| parse_snapshot("base", &id)).transpose()?;
    let holder = ClaimHolder::new(&query.worker, query.attempt, query.epoch);
    let (task, at) = fence(&api, &caller, &path, holder).await?;
    require_workspace(api.engine(), &task, &at).await?;
    let mut file = tempfile::tempfile().map_err(internal)?;
    let most = usize::try_from(UPLOAD_BYTES_MAX).unwrap_or(usize::MAX);
    extract::read_chunks(&headers, body, most, |it| file.write_all(&it).map_err(internal)).await?;
    file.rewind().map_err(internal)?;
    let new = workspaces::upload(api.engine(), api.blobs(), &task, &at, base, file).await?;
    let mut view = WorkspaceSnapshot::default();
    (view.snapshot, view.files, view.bytes) = (new.snapshot.to_string(), new.files, new.bytes);
    Ok(Json(view))
}
