//! Detects outages of the blob store, and lets callers wait for their end or avoid them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use object_store::path::Path as BlobPath;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{BlobError, BlobStore, OperationError, is_missing, s3};

/// The delay between probes during an outage, and the shortest one before a retry.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long an operation may take before a probe checks whether the backend still responds.
const STALL_DELAY: Duration = Duration::from_secs(2);
/// How long a probe may take. Together with [`STALL_DELAY`], it is well below a claim's duration.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Tracks whether the backend is available, and logs each outage once.
#[derive(Debug)]
pub(super) struct OutageMonitor {
    store: Arc<dyn ObjectStore>,
    /// The cause of the current outage.
    cause: watch::Sender<Option<String>>,
    recoveries: AtomicU64,
}

impl OutageMonitor {
    pub fn new(store: Arc<dyn ObjectStore>) -> Self {
        Self { store, cause: watch::Sender::new(None), recoveries: AtomicU64::new(0) }
    }

    fn recoveries(&self) -> u64 {
        self.recoveries.load(Ordering::SeqCst)
    }

    /// Reports the failure of a request that began after this many `recoveries`. One that began
    /// before the last recovery does not indicate a new outage.
    fn report(self: &Arc<Self>, cause: &str, recoveries: u64) {
        if recoveries == self.recoveries()
            && self.cause.send_replace(Some(cause.to_owned())).is_none()
        {
            tracing::warn!(
                error = cause,
                "the blob store is unavailable; waiting for it to recover"
            );
            tokio::spawn(probe_until_recovered(Arc::downgrade(self)));
        }
    }

    async fn probe(&self, path: &BlobPath) -> Result<(), String> {
        match timeout(PROBE_TIMEOUT, self.store.put(path, "probe".into())).await {
            Ok(written) => written.map_err(|error| s3::describe(&error))?,
            Err(_) => return Err(format!("no response within {PROBE_TIMEOUT:?}")),
        };
        // Only the write is checked. A leftover probe object is harmless.
        let _ = timeout(PROBE_TIMEOUT, self.store.delete(path)).await;
        Ok(())
    }
}

async fn probe_until_recovered(monitor: Weak<OutageMonitor>) {
    let path = s3::probe_path();
    while let Some(monitor) = monitor.upgrade() {
        if monitor.probe(&path).await.is_ok() {
            monitor.recoveries.fetch_add(1, Ordering::SeqCst);
            monitor.cause.send_replace(None);
            tracing::info!("the blob store has recovered");
            return;
        }
        sleep(RETRY_DELAY).await;
    }
}

impl BlobStore {
    /// Returns a handle whose operations outlast an S3 outage, until `give_up` is cancelled.
    pub fn retrying_until(&self, give_up: CancellationToken) -> Self {
        Self { retry_until: self.is_remote.then_some(give_up), ..self.clone() }
    }

    /// Writes and deletes a small file, to notice a full disk or an outage before a task does.
    #[async_recursion::async_recursion]
    pub async fn probe(&self) -> Result<(), BlobError> {
        let recoveries = self.monitor.recoveries();
        let written = self.monitor.probe(&s3::probe_path()).await;
        written
            .inspect_err(|cause| self.monitor.report(cause, recoveries))
            .map_err(BlobError::Unavailable)
    }

    /// Returns whether the backend has failed and not yet recovered.
    pub fn is_unavailable(&self) -> bool {
        self.monitor.cause.borrow().is_some()
    }

    /// Waits until S3 is unavailable, and returns the cause. Never returns for other backends.
    pub async fn outage(&self) -> BlobError {
        if !self.is_remote {
            return std::future::pending().await;
        }
        let mut cause = self.monitor.cause.subscribe();
        let cause = cause.wait_for(Option::is_some).await.ok().and_then(|cause| cause.clone());
        BlobError::Unavailable(cause.unwrap_or_default())
    }

    /// Runs an idempotent operation. A handle from [`Self::retrying_until`] retries it after each
    /// outage.
    pub(super) async fn run<T, F>(&self, operation: impl Fn() -> F) -> Result<T, BlobError>
    where
        F: Future<Output = Result<T, OperationError>>,
    {
        loop {
            let recoveries = self.monitor.recoveries();
            let cause = match Box::pin(operation()).await {
                Ok(value) => return Ok(value),
                Err(OperationError::Local(error)) => return Err(error),
                Err(OperationError::Backend(error)) if is_missing(&error) => {
                    return Err(error.into());
                }
                Err(OperationError::Backend(error)) => s3::describe(&error),
            };
            self.monitor.report(&cause, recoveries);
            let Some(give_up) = &self.retry_until else {
                return Err(BlobError::Unavailable(cause));
            };
            if give_up.run_until_cancelled(self.recovery()).await.is_none() {
                return Err(BlobError::Unavailable(cause));
            }
        }
    }

    async fn recovery(&self) {
        sleep(RETRY_DELAY).await;
        let _ = self.monitor.cause.subscribe().wait_for(Option::is_none).await;
    }

    /// Runs an operation for a caller that other tasks wait for. It fails at once during a known
    /// outage, and within seconds if S3 stops responding. A slow transfer continues.
    pub(crate) async fn unless_unavailable<T>(
        &self,
        operation: impl Future<Output = Result<T, BlobError>>,
    ) -> Result<T, BlobError> {
        if !self.is_remote {
            return operation.await;
        }
        let stalled = async {
            loop {
                sleep(STALL_DELAY).await;
                if let Err(error) = self.probe().await {
                    return error;
                }
            }
        };
        tokio::select! {
            biased;
            error = self.outage() => Err(error),
            result = operation => result,
            error = stalled => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;

    #[tokio::test]
    async fn a_request_from_before_a_recovery_does_not_start_another_outage() {
        let monitor = Arc::new(OutageMonitor::new(Arc::new(InMemory::new())));
        let before = monitor.recoveries();
        monitor.report("refused", before);
        monitor.cause.subscribe().wait_for(Option::is_none).await.unwrap();
        monitor.report("timed out", before);
        assert!(monitor.cause.borrow().is_none());
        monitor.report("timed out", monitor.recoveries());
        assert!(monitor.cause.borrow().is_some());
    }
}
