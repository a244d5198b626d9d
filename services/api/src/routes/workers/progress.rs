//! Receives the chunks and data sources of a running attempt.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde_json::{Value, json};
use standfast_domain::rules::sources::Declaration;
use standfast_engine::commands::sources::declare_source;
use standfast_engine::streams::append_chunks;
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::sources::SourceDeclaration;
use standfast_protocol::streams::{CHUNKS_BYTES_MAX, ChunksRequest, ChunksResponse};

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::routes::workers::fence::{ClaimHolder, fence};

/// Appends chunks to the task's stream. The offset makes this idempotent.
#[utoipa::path(post, path = paths::CLAIM_CHUNKS, tag = "claims", request_body = ChunksRequest,
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses((status = 200, body = ChunksResponse, description = "The next offset")))]
pub(crate) async fn chunks(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<ChunksResponse>, ApiError> {
    let request: ChunksRequest = extract::report(&headers, body, CHUNKS_BYTES_MAX).await?;
    let holder = ClaimHolder::new(&request.worker, request.attempt, request.epoch);
    let (task, at) = fence(&api, &caller, &path, holder).await?;
    request.chunks.iter().try_for_each(|chunk| extract::check_depth(chunk, "/chunks"))?;
    let mut response = ChunksResponse::default();
    response.next_offset =
        append_chunks(api.engine(), &task, &at, request.offset, &request.chunks).await?;
    Ok(Json(response))
}

/// Records that the step reads a data source. Returns 409 `limit_reached` if the lease forbids it.
#[utoipa::path(post, path = paths::CLAIM_SOURCES, tag = "claims", request_body = SourceDeclaration,
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
    ),
    responses((status = 200, body = Object, description = "The source was recorded")))]
pub(crate) async fn source(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Value>, ApiError> {
    let SourceDeclaration { worker, attempt, epoch, name, version, .. } =
        extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let holder = ClaimHolder::new(&worker, attempt, epoch);
    let (task, at) = fence(&api, &caller, &path, holder).await?;
    let forbidden = format!("the task's lease does not allow source `{name}`");
    let (declaration, actor) = (Declaration { at, name, version }, caller.principal().clone());
    match declare_source(api.engine(), &task, declaration, actor).await? {
        true => Ok(Json(json!({}))),
        false => Err(ApiError::new(ProblemKind::LimitReached, forbidden)),
    }
}
