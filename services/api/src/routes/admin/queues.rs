//! Queues: what waits, who takes from them, and how it went in the last hour.

use axum::Json;
use axum::extract::State;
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
    let (workers, now) = (api.workers().await?, api.engine().now().await?);
    let mut history = api.engine().attempt_history().await?;
    let mut queues = Vec::new();
    for queue in api.engine().queues().await? {
        let ready = api.engine().ready_steps(&queue).await?;
        let takes = workers.iter().filter(|worker| {
            worker.queues.contains(&queue) && !worker.unsubscribed.contains(&queue)
        });
        let minutes = history.remove(&queue).unwrap_or_default().into_iter();
        queues.push(QueueView {
            ready: ready.count,
            oldest_ready_ms: ready.oldest_since.map(|since| now.since(since).0),
            workers: u32::try_from(takes.count()).unwrap_or(u32::MAX),
            minutes: minutes
                .map(|(at, AttemptCounts { succeeded, failed })| QueueMinute {
                    at: at.rfc3339(),
                    succeeded,
                    failed,
                })
                .collect(),
            queue: queue.to_string(),
        });
    }
    Ok(Json(QueueList { queues }))
}
