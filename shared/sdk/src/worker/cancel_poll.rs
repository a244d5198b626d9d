//! Long-polls for cancellation notices over HTTP.
//!
//! A notice only triggers an immediate heartbeat; the API's response is authoritative.

use std::sync::Arc;
use std::time::{Duration, Instant};

use reqwest::Method;
use standfast_protocol::claims::{Claim, ControlQuery, ControlResponse};
use standfast_protocol::limits::WAIT_MS_MAX;
use standfast_protocol::paths::{self, fill};
use tokio::sync::Notify;

use super::answers::is_fenced;
use crate::backoff::Backoff;
use crate::client::{query_pairs, waiting};
use crate::error::Error;
use crate::http::{HttpClient, RetryMode, retry_after};

/// The minimum poll interval, in case the API or a proxy responds early.
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Waits for an attempt's first cancellation notice and forwards it.
pub(super) fn wait_for_cancel(
    http: HttpClient,
    worker: &str,
    claim: &Claim,
    cancel_notice: Arc<Notify>,
) -> impl Future<Output = ()> + Send + use<> {
    let path = fill(paths::CONTROL, &[&claim.task, &claim.step]);
    let query = ControlQuery {
        worker: worker.to_owned(),
        attempt: claim.attempt,
        epoch: claim.epoch,
        wait_ms: Some(WAIT_MS_MAX),
    };
    async move {
        let mut backoff = Backoff::new();
        loop {
            let began = Instant::now();
            let pause = match wait_once(&http, &path, &query).await {
                Ok(ControlResponse { stop: true }) => return cancel_notice.notify_one(),
                Ok(ControlResponse { stop: false }) => {
                    backoff.reset();
                    POLL_INTERVAL_MIN.saturating_sub(began.elapsed())
                }
                // The heartbeat is refused too, which ends the attempt.
                Err(error) if is_fenced(&error) => return cancel_notice.notify_one(),
                Err(error) if error.is_passing() => backoff.next_pause(retry_after(&error)),
                Err(error) => {
                    tracing::debug!(%error, "relying on heartbeats to detect cancellation");
                    return;
                }
            };
            tokio::time::sleep(pause).await;
        }
    }
}

async fn wait_once(
    http: &HttpClient,
    path: &str,
    query: &ControlQuery,
) -> Result<ControlResponse, Error> {
    let call = http.call(Method::GET, path).query(query_pairs(query)?).retry_mode(RetryMode::Never);
    http.fetch(call.timeout(Some(waiting(query.wait_ms)))).await
}
