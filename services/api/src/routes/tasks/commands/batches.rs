//! Submits several tasks in one request.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use futures::{StreamExt, stream};
use serde::Deserialize;
use serde_json::value::RawValue;
use standfast_protocol::batches::{BatchItem, BatchRequest, BatchResponse, BatchResult};
use standfast_protocol::headers::JSON;
use standfast_protocol::limits::{BATCH_BYTES_MAX, BATCH_TASKS_MAX};
use standfast_protocol::paths;
use standfast_protocol::tasks::SubmitResponse;

use crate::Api;
use crate::middleware::auth::{Authorized, Caller, required};
use crate::middleware::extract::{self, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::routes::tasks;

/// Items that are submitted concurrently, enough to share store round trips.
const CONCURRENT_ITEMS: usize = 128;

/// A batch whose items are not parsed yet, so that an invalid one affects no other.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawBatch {
    tasks: Vec<Box<RawValue>>,
}

/// Submits several tasks. Each is accepted or rejected independently.
#[utoipa::path(post, path = paths::TASK_BATCH, tag = "tasks", request_body = BatchRequest,
    responses((status = 200, body = BatchResponse, description = "One result per task")))]
pub(crate) async fn submit_batch(
    State(api): State<Api>,
    caller: Authorized<required::Submit>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<BatchResponse>, ApiError> {
    extract::require_media_type(&headers, JSON)?;
    if extract::idempotency_key(&headers)?.is_some() {
        let message = "does not apply to a batch; set `idempotency_key` on each task";
        return Err(bad_parameter("Idempotency-Key", message));
    }
    let bytes = extract::bytes(&headers, body, BATCH_BYTES_MAX).await?;
    let batch: RawBatch = serde_json::from_slice(&bytes).map_err(|error| {
        ApiError::invalid(format!(r#"expected `{{"tasks": [{{"plan": …}}, …]}}`: {error}"#))
    })?;
    if batch.tasks.len() > BATCH_TASKS_MAX {
        let message = format!("expected at most {BATCH_TASKS_MAX}, found {}", batch.tasks.len());
        return Err(bad_parameter("/tasks", message));
    }
    let items = stream::iter(batch.tasks).map(|item| submit_item(&api, &caller, &headers, item));
    let results = items.buffered(CONCURRENT_ITEMS).map(|submitted| match submitted {
        Ok(submitted) => BatchResult::Submitted(submitted),
        Err(error) => BatchResult::Problem(error.into_problem()),
    });
    let mut response = BatchResponse::default();
    response.results = results.collect().await;
    Ok(Json(response))
}

async fn submit_item(
    api: &Api,
    caller: &Caller,
    headers: &HeaderMap,
    raw: Box<RawValue>,
) -> Result<SubmitResponse, ApiError> {
    let bytes = raw.get().as_bytes();
    let item: BatchItem = extract::read_request(extract::parse_strict(bytes, bytes.len())?)?;
    tasks::submit_one(api, caller, headers, item).await
}
