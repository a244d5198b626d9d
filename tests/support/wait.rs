//! Polls for conditions. The timeouts turn a hang into a failure; they do not measure speed.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use crate::length;

/// The default timeout.
pub const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Extends a timeout in a long run, where workloads are larger and compete for the cores.
fn scaled(timeout: Duration) -> Duration {
    timeout * length::default_or_long(1, 10)
}

/// Lets time pass, such as the length of an outage. Never use it for synchronisation.
pub async fn elapse(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// Polls until `check` returns a value. Panics after [`WAIT_MAX`].
pub async fn until<T>(what: &str, check: impl AsyncFnMut() -> Option<T>) -> T {
    within(WAIT_MAX, what, check).await
}

/// Like [`until`], for conditions that need a longer timeout.
pub async fn within<T>(
    timeout: Duration,
    what: &str,
    mut check: impl AsyncFnMut() -> Option<T>,
) -> T {
    let (start, timeout) = (Instant::now(), scaled(timeout));
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(start.elapsed() < timeout, "timed out after {timeout:?} waiting for {what}");
        elapse(POLL_INTERVAL).await;
    }
}

/// Like [`until`], but reports the last error on timeout.
pub async fn until_ok<T, E: Debug>(what: &str, mut check: impl AsyncFnMut() -> Result<T, E>) -> T {
    let start = Instant::now();
    loop {
        let error = match check().await {
            Ok(value) => return value,
            Err(error) => error,
        };
        assert!(start.elapsed() < scaled(WAIT_MAX), "timed out waiting for {what}: {error:?}");
        elapse(POLL_INTERVAL).await;
    }
}
