//! Stores an attempt's log periodically while it grows, and in full when the attempt ends.

use std::pin::Pin;
use std::time::Duration;

use standfast_domain::ids::TaskId;
use standfast_domain::state::record::AttemptLog;
use standfast_domain::state::view::Attempt;
use standfast_engine::EngineError;
use standfast_engine::compact_log::compact_log;
use standfast_engine::dispatch::claims::ClaimService;
use tokio::sync::watch;

use crate::handlers::{LogSink, LogSnapshot};

/// How often a growing log is stored: often enough to follow it live, rarely enough to be cheap.
const STORE_INTERVAL: Duration = Duration::from_secs(1);
/// How many times to try the final write, which can conflict with concurrent heartbeats.
const FINAL_WRITE_ATTEMPTS: u32 = 5;
/// A shorter log is not worth another write, and is hardly larger than a reference to the output.
const COMPACT_BYTES_MIN: u64 = 256;

/// Runs an attempt's handler and stores the log every second while it grows.
pub(crate) async fn store_while<T>(
    claims: &ClaimService,
    task: &TaskId,
    at: &Attempt,
    log: &LogSink,
    mut running: Pin<&mut impl Future<Output = T>>,
) -> T {
    let mut grown = log.watch();
    tokio::select! {
        biased;
        ended = running.as_mut() => return ended,
        _ = grown.changed() => {}
    }
    // Boxed to keep this future small, because short attempts log nothing.
    let keeping = Box::pin(store_changes(claims, task, at, log, grown));
    tokio::select! {
        biased;
        ended = running.as_mut() => ended,
        () = keeping => running.await,
    }
}

/// Stores the log whenever it has grown, until the claim is lost.
async fn store_changes(
    claims: &ClaimService,
    task: &TaskId,
    at: &Attempt,
    log: &LogSink,
    mut grown: watch::Receiver<u64>,
) {
    loop {
        tokio::time::sleep(STORE_INTERVAL).await;
        grown.mark_unchanged();
        let record = record(&log.snapshot(), None, false);
        match claims.append_log(task, at, record).await {
            Ok(_) => {}
            Err(EngineError::Refused(_)) => return,
            Err(EngineError::Store(error)) => {
                tracing::debug!(%task, step = %at.step, %error, "failed to store the log");
            }
        }
        if grown.changed().await.is_err() {
            return;
        }
    }
}

/// Stores the non-empty log of a finished attempt. A failure here does not affect the result.
pub(crate) async fn store_final(claims: &ClaimService, task: &TaskId, at: &Attempt, log: &LogSink) {
    let snapshot = log.snapshot();
    let mut blob = None;
    if snapshot.dropped_bytes > 0
        && let Some(spool) = &snapshot.spool
    {
        match claims.blobs().put_file(task, spool).await {
            Ok(kept) => blob = Some(kept.name),
            Err(error) => {
                tracing::warn!(%task, step = %at.step, %error, "failed to store the full log")
            }
        }
    }
    for _ in 0..FINAL_WRITE_ATTEMPTS {
        let record = record(&snapshot, blob.clone(), true);
        match claims.append_log(task, at, record).await {
            Ok(true) | Err(EngineError::Refused(_)) => return,
            Ok(false) => {}
            Err(EngineError::Store(error)) => {
                tracing::debug!(%task, step = %at.step, %error, "failed to store the log");
                return;
            }
        }
    }
}

/// Removes the text that the attempt's accepted output repeats from its stored log.
pub(crate) async fn compact(
    claims: &ClaimService,
    task: &TaskId,
    at: &Attempt,
    round: u32,
    log: &LogSink,
) {
    let snapshot = log.snapshot();
    let is_blob_complete = snapshot.spooled_bytes == snapshot.total_bytes;
    if snapshot.total_bytes >= COMPACT_BYTES_MIN
        && let Err(error) = compact_log(claims.engine(), task, at, round, is_blob_complete).await
    {
        tracing::debug!(%task, step = %at.step, %error, "failed to compact the log");
    }
}

fn record(snapshot: &LogSnapshot, blob: Option<String>, ended: bool) -> AttemptLog {
    AttemptLog {
        head: snapshot.head.clone(),
        tail: snapshot.tail.clone(),
        omitted: snapshot.dropped_bytes,
        blob,
        ended,
    }
}
