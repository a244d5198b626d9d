//! Lists queues with their backlog, workers and recent attempts, and changes their settings.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use standfast_domain::ids::Queue;
use standfast_engine::QueueOptions;
use standfast_engine::queries::queues::{QueueStatus, list_queues};
use standfast_engine::runtime::statistics::AttemptCounts;
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::queues::{QueueChange, QueueList, QueueMinute, QueueView};

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract::{self, PathParams, bad_parameter};
use crate::middleware::problems::ApiError;

/// Lists the queues in which steps have ever been ready.
#[utoipa::path(get, path = paths::QUEUES, tag = "queues",
    responses((status = 200, body = QueueList, description = "The queues")))]
pub(crate) async fn list(
    State(api): State<Api>,
    _: Authorized<required::List>,
) -> Result<Json<QueueList>, ApiError> {
    let queues = list_queues(api.engine(), api.live_registry()).await?;
    Ok(Json(QueueList { queues: queues.into_iter().map(view).collect() }))
}

/// Pauses or resumes a queue, or sets its maximum depth. Other processes follow within a second.
#[utoipa::path(post, path = paths::QUEUE, tag = "queues", request_body = QueueChange,
    params(("name" = String, Path, description = "The queue's name")),
    responses((status = 200, body = QueueView, description = "The queue")))]
pub(crate) async fn change(
    State(api): State<Api>,
    _: Authorized<required::Administer>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<QueueView>, ApiError> {
    let request: QueueChange = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let queue =
        Queue::new(path.name()).map_err(|error| bad_parameter("/name", error.to_string()))?;
    let change = |options: &mut QueueOptions| {
        options.paused = request.paused.unwrap_or(options.paused);
        options.max_depth = request.max_depth.or(options.max_depth).filter(|max| *max > 0);
    };
    api.engine().change_queue(&queue, change).await?;
    let found = list_queues(api.engine(), api.live_registry())
        .await?
        .into_iter()
        .find(|it| it.queue == queue);
    found
        .map(view)
        .map(Json)
        .ok_or_else(|| ApiError::not_found(format!("failed to find queue `{queue}`")))
}

fn view(status: QueueStatus) -> QueueView {
    let minutes = status.minutes.into_iter().map(|(at, AttemptCounts { succeeded, failed })| {
        QueueMinute { at: at.rfc3339(), succeeded, failed }
    });
    QueueView {
        queue: status.queue.to_string(),
        ready: status.ready,
        throttled: status.throttled,
        paused: status.options.paused,
        max_depth: status.options.max_depth,
        oldest_ready_ms: status.oldest_ready.map(|age| age.0),
        workers: u32::try_from(status.workers).unwrap_or(u32::MAX),
        minutes: minutes.collect(),
    }
}
