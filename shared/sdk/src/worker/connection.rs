//! Receives claims on a WebSocket connection, and falls back to long polls without one.
//!
//! This runs on the heartbeat thread, so a handler that blocks cannot delay a pong.

use std::sync::Arc;
use std::time::{Duration, Instant};

use standfast_protocol::connection::{Hello, ServerMessage, WorkerMessage};
use standfast_protocol::problem::ProblemKind;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::attempt::ReceivedClaim;
use super::socket::{self, Reader, Writer, broken};
use super::{RunningWorker, announce, attempt, poll};
use crate::backoff::Backoff;
use crate::error::Error;

/// The time allowed from the upgrade request to `welcome`.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the worker polls before it retries the upgrade. This doubles after each failure.
const POLL_PERIOD_MIN: Duration = Duration::from_secs(5);
const POLL_PERIOD_MAX: Duration = Duration::from_secs(300);
/// A connection that has lasted this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(5);
/// How long a forced shutdown waits for claims that are still in transit.
const FORCED_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Receives claims until the worker shuts down.
pub(super) async fn receive(worker: &Arc<RunningWorker>) -> Result<(), Error> {
    let (mut backoff, mut poll_period) = (Backoff::new(), POLL_PERIOD_MIN);
    // The announcement shows that HTTP works, so that an outage is not blamed on a proxy.
    while let Some(announced) = announce::announce_first(worker).await? {
        if !announced.websocket {
            announce::during(worker, &announced, poll::receive(worker, POLL_PERIOD_MAX)).await;
            continue;
        }
        let opening = timeout(OPEN_TIMEOUT, Connection::open(worker));
        let Some(opened) = worker.shutdown.drain.run_until_cancelled(opening).await else { break };
        match opened.unwrap_or_else(|_| Err(broken("timed out"))) {
            Ok(connection) => {
                let opened_at = connection.opened_at;
                match connection.serve(worker).await {
                    Err(error) if error.is_passing() => tracing::warn!(%error, "reconnecting"),
                    ended => return ended,
                }
                if opened_at.elapsed() >= STABLE_AFTER {
                    backoff.reset();
                }
                poll_period = POLL_PERIOD_MIN;
                poll::pause(worker, backoff.next_pause(None)).await;
            }
            Err(error) if is_denied(&error) => return Err(error),
            Err(error) => {
                if poll_period == POLL_PERIOD_MIN {
                    tracing::warn!(%error, "WebSocket is unavailable; using slower HTTP polling");
                }
                announce::during(worker, &announced, poll::receive(worker, poll_period)).await;
                poll_period = (poll_period * 2).min(POLL_PERIOD_MAX);
            }
        }
    }
    Ok(())
}

fn is_denied(error: &Error) -> bool {
    use ProblemKind::{Forbidden, ProtocolMismatch, Unauthorized};
    matches!(error.problem(), Some(Unauthorized | Forbidden | ProtocolMismatch))
}

struct Connection {
    reader: Reader,
    writer: Writer,
    /// The origin of `clock_ms`.
    opened_at: Instant,
}

impl Connection {
    async fn open(worker: &RunningWorker) -> Result<Self, Error> {
        let (mut reader, mut writer) = socket::open(worker.heartbeats.http()).await?;
        let (mut hello, opened_at) = (Hello::default(), Instant::now());
        hello.body = announce::announcement(worker);
        hello.attempts = worker.transport.link.held_attempts();
        writer.send(serde_json::to_string(&WorkerMessage::Hello(hello))?).await?;
        while !matches!(reader.next().await?, ServerMessage::Welcome { .. }) {}
        Ok(Self { reader, writer, opened_at })
    }

    /// Runs until the connection fails, or the worker has shut down and reported all attempts.
    async fn serve(mut self, worker: &Arc<RunningWorker>) -> Result<(), Error> {
        let (link, drained) = (&worker.transport.link, Notify::new());
        let outgoing = link.connect();
        let ended = tokio::select! {
            ended = read(worker, &mut self.reader, self.opened_at, &drained) => ended,
            ended = self.writer.forward(outgoing) => ended,
            () = drain(worker, &drained) => Ok(()),
        };
        link.disconnect();
        self.writer.close().await;
        ended
    }
}

async fn read(
    worker: &Arc<RunningWorker>,
    reader: &mut Reader,
    opened_at: Instant,
    drained: &Notify,
) -> Result<(), Error> {
    let link = &worker.transport.link;
    loop {
        match reader.next().await? {
            ServerMessage::Claim { claim, clock_ms } => {
                let clock = Duration::from_millis(clock_ms).min(opened_at.elapsed());
                let received = ReceivedClaim { claim: *claim, requested_at: opened_at + clock };
                worker.spawn(attempt::start(worker, received, link.try_slot(), Arc::default()));
            }
            ServerMessage::Response { id, status, body } => link.respond(id, (status, body)),
            ServerMessage::Cancel(attempt) => link.notify_cancel(&attempt),
            ServerMessage::Ping => {
                let clock_ms = opened_at.elapsed().as_millis() as u64;
                link.send(&WorkerMessage::Pong { clock_ms });
            }
            ServerMessage::Drained => drained.notify_one(),
            _ => {}
        }
    }
}

/// At shutdown, waits for the API's last claim and then for all attempts.
async fn drain(worker: &RunningWorker, drained: &Notify) {
    worker.shutdown.drain.cancelled().await;
    worker.transport.link.send(&WorkerMessage::Drain);
    let forced = async {
        worker.shutdown.force.cancelled().await;
        sleep(FORCED_DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        () = drained.notified() => {}
        () = forced => {}
    }
    worker.attempts.close();
    worker.attempts.wait().await;
}
