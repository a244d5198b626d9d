//! Subscribes to every queue that a plan names, for the only worker of an installation.

use std::sync::Arc;
use std::time::Duration;

use standfast_engine::Engine;
use standfast_engine::dispatch::Feed;
use tokio_util::sync::CancellationToken;

use super::runtime::WorkerRuntime;

/// How often to check for new queues while no task changes.
const QUEUE_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between two checks, because tasks can change often.
const QUEUE_SCAN_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// Adds new queues to the feed until the shutdown.
pub(super) async fn follow(
    engine: &Engine,
    feed: &Arc<Feed<WorkerRuntime>>,
    shutdown: &CancellationToken,
) {
    let mut changes = engine.subscribe_changes();
    let mut failing = false;
    loop {
        let outcome = subscribe_to_all(engine, feed).await;
        if let Err(error) = &outcome
            && !failing
        {
            tracing::warn!(%error, "failed to subscribe to new queues; retrying");
        }
        failing = outcome.is_err();
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(QUEUE_SCAN_INTERVAL) => {}
            // A missed notice does no harm, because each check lists all queues.
            _ = changes.recv() => tokio::time::sleep(QUEUE_SCAN_INTERVAL_MIN).await,
        }
        changes = changes.resubscribe();
    }
}

async fn subscribe_to_all(engine: &Engine, feed: &Arc<Feed<WorkerRuntime>>) -> Result<(), String> {
    for queue in engine.queues().await.map_err(|error| error.to_string())? {
        feed.subscribe(&queue).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}
