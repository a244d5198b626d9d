//! The periodic duties of a worker's connection.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use standfast_engine::dispatch::registry::ANNOUNCEMENT_TTL;
use standfast_protocol::connection::{AttemptId, ServerMessage};
use standfast_protocol::problem::ProblemKind;
use tokio::time::{Instant, sleep};

use super::session::Session;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::problems::ApiError;

/// How often the token is rechecked and a changed load is announced.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A connection is closed after this much silence.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// The delays between searches for undelivered claims. An earlier connection may have a commit in
/// flight, and a half-open one keeps claiming until it notices the silence.
const RECOVERY_DELAYS: [Duration; 3] =
    [Duration::ZERO, Duration::from_secs(2), Duration::from_secs(10)];

/// Runs until the connection has to be closed, and returns the reason.
pub(super) async fn run(session: &Session, caller: Authorized<required::Work>) -> ApiError {
    let pinger = Pinger { session, sent: AtomicU64::new(0) };
    let recovering = async {
        recover_claims(session, &pinger).await;
        session.writer.failed().await;
    };
    tokio::select! {
        () = pinger.until_silent() => ApiError::unavailable("the worker stopped responding"),
        () = recovering => ApiError::unavailable("failed to write to the worker"),
        error = keep_announced(session, caller) => error,
    }
}

struct Pinger<'s> {
    session: &'s Session,
    sent: AtomicU64,
}

impl Pinger<'_> {
    /// Sends a ping and returns its number.
    fn ping(&self) -> u64 {
        self.session.writer.send(&ServerMessage::Ping);
        self.sent.fetch_add(1, Ordering::Relaxed) + 1
    }

    async fn round_trip(&self) {
        let (number, mut liveness) = (self.ping(), self.session.liveness.subscribe());
        let _ = liveness.wait_for(|liveness| liveness.pongs >= number).await;
    }

    async fn until_silent(&self) {
        while self.session.liveness.borrow().active_at.elapsed() < SILENCE_TIMEOUT {
            sleep(self.session.ping_interval()).await;
            self.ping();
            self.session.expire_attempts();
        }
    }
}

/// Renews the worker's announcement for as long as its token permits it.
async fn keep_announced(session: &Session, mut caller: Authorized<required::Work>) -> ApiError {
    let (mut announced, mut announced_at) = (None, Instant::now());
    let mut builds = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let checked = async {
            caller.recheck(&session.api).await?;
            session.registration.require_within_ceiling(&caller)?;
            let load = Some(session.load());
            let is_due = announced_at.elapsed() >= ANNOUNCEMENT_TTL.to_std() / 3;
            if session.is_serving() && (is_due || load != announced) {
                session.registration.announce(&session.api, load).await?;
                (announced, announced_at) = (load, Instant::now());
            }
            let connected = session.api.registry().connected_builds().await?;
            if session.is_serving() && (is_due || builds.as_ref() != Some(&connected)) {
                session.registration.redefine_functions(&session.api).await?;
                session.registration.reconcile_schedules(&session.api).await?;
                builds = Some(connected);
            }
            Ok::<(), ApiError>(())
        };
        match checked.await {
            Err(error) if !error.is(ProblemKind::Unavailable) => return error,
            Ok(()) | Err(_) => {}
        }
    }
}

/// Hands back the claims of earlier connections that the worker never received.
async fn recover_claims(session: &Session, pinger: &Pinger<'_>) {
    for delay in RECOVERY_DELAYS {
        sleep(delay).await;
        let found = session.claims.of_other_connections(session.api.engine()).await;
        let mut undelivered = found.unwrap_or_default(); // on an error, the claims expire
        undelivered.retain(|(task, at)| {
            let id = AttemptId::new(task.as_str(), at.step.as_str(), at.attempt);
            !session.earlier_attempts.contains(&id)
        });
        if undelivered.is_empty() {
            continue;
        }
        // The pong proves that the worker still used this connection after the claims were read.
        // Otherwise they could belong to a newer connection, and be running.
        pinger.round_trip().await;
        let each = undelivered.iter().map(|(task, at)| session.hand_back(task, at.clone()));
        futures::future::join_all(each).await;
    }
}
