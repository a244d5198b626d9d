//! Claims steps with HTTP long polling.

use std::sync::Arc;
use std::time::{Duration, Instant};

use reqwest::{Method, StatusCode};
use standfast_protocol::amqp::StepMessage;
use standfast_protocol::headers::IDEMPOTENCY_KEY;
use standfast_protocol::paths;
use standfast_protocol::workers::ClaimPoll;

use super::attempt::ReceivedClaim;
use super::{RunningWorker, attempt};
use crate::backoff::Backoff;
use crate::client::{new_key, waiting};
use crate::error::Error;
use crate::http::retry_after;

/// How long a poll waits: short of the grace period, since a worker that ends waits for it.
const WAIT_MS: u64 = 10_000;
/// The minimum idle poll interval, in case the API or a proxy responds early.
const POLL_MIN: Duration = Duration::from_millis(100);

/// Polls for at least `period`, or until shutdown.
pub(crate) async fn receive(worker: &Arc<RunningWorker>, period: Duration) {
    let (queues, until) = (&worker.queues, Instant::now() + period);
    let mut backoff = Backoff::new();
    // A failed poll may have claimed a step. Retrying it with the same key returns that claim.
    let (mut key, mut must_retry) = (new_key(), false);
    while must_retry || Instant::now() < until {
        let slot = worker.shutdown.drain.run_until_cancelled(worker.transport.link.slot()).await;
        let Some(slot) = slot else { return };
        let began = Instant::now();
        // A graceful shutdown waits for this request, because it may already have claimed a step.
        let answer = tokio::select! {
            answer = claim(worker, queues, &key, WAIT_MS, None) => answer,
            () = worker.shutdown.force.cancelled() => return,
        };
        must_retry = answer.is_err();
        if !must_retry {
            key = new_key();
        }
        match answer {
            Ok(Some(received)) => {
                backoff.reset();
                let notice = Arc::default();
                let listening =
                    worker.heartbeats.listen_for_cancel(&worker.id, &received.claim, &notice);
                let attempt = attempt::start(worker, received, Some(slot), notice);
                worker.spawn(async move {
                    attempt.await;
                    drop(listening);
                });
            }
            Ok(None) => {
                backoff.reset();
                drop(slot);
                pause(worker, POLL_MIN.saturating_sub(began.elapsed())).await;
            }
            Err(error) if error.is_passing() => {
                drop(slot);
                tracing::warn!(%error, ?queues, "failed to claim a step");
                pause(worker, backoff.next_pause(retry_after(&error))).await;
            }
            Err(error) => return worker.fail(error),
        }
    }
}

/// Sleeps, returning early at shutdown.
pub(crate) async fn pause(worker: &RunningWorker, span: Duration) {
    tokio::select! {
        () = tokio::time::sleep(span) => {}
        () = worker.shutdown.drain.cancelled() => {}
    }
}

/// Sends one claim request. Repeating it with the same key returns the same claim.
pub(crate) async fn claim(
    worker: &RunningWorker,
    queues: &[String],
    key: &str,
    wait_ms: u64,
    step: Option<StepMessage>,
) -> Result<Option<ReceivedClaim>, Error> {
    let (http, mut body) = (worker.heartbeats.http(), ClaimPoll::default());
    (body.worker, body.handlers) = (worker.id.clone(), worker.handler_names());
    (body.wait_ms, body.step) = (wait_ms, step);
    body.build.clone_from(&worker.build);
    match queues {
        [queue] => body.queue = Some(queue.clone()),
        _ => body.queues = queues.to_vec(),
    }
    let call = http.call(Method::POST, paths::CLAIMS).json(&body)?;
    let call = call.header(IDEMPOTENCY_KEY, key)?.timeout(Some(waiting(Some(wait_ms))));
    let requested_at = Instant::now();
    let response = http.send(call).await?;
    if response.status() == StatusCode::NO_CONTENT {
        return Ok(None);
    }
    http.read_json(response).await.map(|claim| Some(ReceivedClaim { claim, requested_at }))
}
