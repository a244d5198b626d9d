//! Lists queues with their backlog, workers and recent attempts.

use axum::Json;
use axum::extract::State;
use standfast_engine::queries::queues::{QueueStatus, list_queues};
use standfast_engine::runtime::statistics::AttemptCounts;
use standfast_protocol::paths;
use standfast_protocol::queues::{QueueList, QueueMinute, QueueView};

use crate::Api;
use crate::middleware::auth::{Authorized, required};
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

fn view(status: QueueStatus) -> QueueView {
    let minutes = status.minutes.into_iter().map(|(at, AttemptCounts { succeeded, failed })| {
        QueueMinute { at: at.rfc3339(), succeeded, failed }
    });
    QueueView {
        queue: status.queue.to_string(),
        ready: status.ready,
        oldest_ready_ms: status.oldest_ready.map(|age| age.0),
        workers: u32::try_from(status.workers).unwrap_or(u32::MAX),
        minutes: minutes.collect(),
    }
}
