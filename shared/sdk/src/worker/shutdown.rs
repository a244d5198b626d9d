//! Graceful worker shutdown.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::RunningWorker;
use crate::error::Error;

/// The two stages of shutdown.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shutdown {
    /// Stop claiming steps.
    pub(crate) drain: CancellationToken,
    /// Hand back running attempts.
    pub(crate) force: CancellationToken,
}

/// The signals that ask a process to end.
pub(crate) struct TerminationSignals {
    #[cfg(unix)]
    terminate: tokio::signal::unix::Signal,
}

impl TerminationSignals {
    /// Begins to listen; from here on the signals no longer kill the process.
    pub(crate) fn listen() -> Result<Self, Error> {
        #[cfg(unix)]
        {
            use tokio::signal::unix::{SignalKind, signal};
            let terminate = signal(SignalKind::terminate())
                .map_err(|error| Error::Setup(format!("listen for SIGTERM: {error}")))?;
            Ok(Self { terminate })
        }
        #[cfg(not(unix))]
        Ok(Self {})
    }

    /// Starts a graceful shutdown on the first signal, and forces it on the second.
    pub(crate) async fn apply(mut self, shutdown: Shutdown) {
        self.next().await;
        tracing::info!("shutting down; send the signal again to hand back running attempts");
        shutdown.drain.cancel();
        self.next().await;
        shutdown.force.cancel();
    }

    async fn next(&mut self) {
        #[cfg(unix)]
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
        #[cfg(not(unix))]
        drop(tokio::signal::ctrl_c().await);
    }
}

/// Waits for attempts until the grace period ends, then hands them back. Receivers finish first, so
/// that an in-flight claim is not lost and counted as a failed attempt.
pub(crate) async fn drain(worker: &RunningWorker, receivers: &mut JoinSet<()>, grace: Duration) {
    let all_ended = async {
        while receivers.join_next().await.is_some() {}
        worker.attempts.close();
        worker.attempts.wait().await;
    };
    tokio::pin!(all_ended);
    tokio::select! {
        () = &mut all_ended => return,
        () = tokio::time::sleep(grace) => worker.shutdown.force.cancel(),
        () = worker.shutdown.force.cancelled() => {}
    }
    all_ended.await;
}
