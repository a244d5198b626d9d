//! A claim held by this worker, and the state machine of its attempt.

use std::sync::Arc;
use std::time::Duration;

use standfast_attempt::{AttemptSettings, ClaimTerms};
use standfast_attempt_driver::AttemptDriver;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::state::view::Attempt;
use standfast_engine::blobs::BlobStore;
use standfast_engine::dispatch::claims::{ClaimService, ClaimedAttempt};
use tokio_util::sync::CancellationToken;

use crate::files::FilesError;

/// How long after its deadline a handler is cancelled. The handler knows the deadline, and its own
/// timeout error is more informative than a cancellation.
const DEADLINE_MARGIN: Duration = Duration::from_secs(5);

/// The state shared by an attempt's handler, heartbeats, effect and report.
pub(crate) struct HeldClaim {
    pub claims: Arc<ClaimService>,
    pub task: TaskId,
    pub at: Attempt,
    pub actor: Principal,
    pub driver: AttemptDriver,
    /// Cancelled when the attempt must end, also before and after its handler runs.
    pub interrupted: CancellationToken,
}

impl HeldClaim {
    /// Starts an attempt. `requested_at` is when its claim was requested, by the local monotonic
    /// clock.
    pub(crate) fn new(
        claims: Arc<ClaimService>,
        claimed: &ClaimedAttempt,
        at: Attempt,
        actor: Principal,
        requested_at: Duration,
        settings: AttemptSettings,
    ) -> Self {
        let time = claimed.ends_at.since(claimed.started_at).to_std();
        let terms = ClaimTerms {
            requested_at,
            expires: claimed.length.to_std(),
            heartbeat: claimed.interval.to_std(),
            attempt_deadline: Some(time + DEADLINE_MARGIN),
            heartbeat_timeout: claimed.heartbeat.map(|most| most.to_std()),
        };
        let timing = claims.clone();
        let clock = Arc::new(move || timing.engine().clock().monotonic());
        let driver = AttemptDriver::new(&terms, settings, clock);
        let interrupted = driver.cancellation().child_token();
        Self { claims, task: claimed.task.clone(), at, actor, driver, interrupted }
    }

    /// Returns a blob store that waits for the end of an outage while the attempt may continue.
    pub(crate) fn retrying_blobs(&self) -> BlobStore {
        self.claims.blobs().retrying_until(self.interrupted.clone())
    }

    /// Runs a transfer of artifacts, unless the attempt must end while S3 is unavailable.
    pub(crate) async fn transfer<T>(
        &self,
        transfer: impl Future<Output = Result<T, FilesError>>,
    ) -> Result<T, FilesError> {
        let abandoned = async {
            self.interrupted.cancelled().await;
            Box::pin(self.claims.blobs().outage()).await
        };
        tokio::select! {
            biased;
            result = transfer => result,
            error = abandoned => Err(error.into()),
        }
    }
}
