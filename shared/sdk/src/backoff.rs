//! The retry schedule: exponential backoff with jitter.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

/// The upper bound of the first delay, short enough to hide a brief disconnect.
const FIRST_PAUSE_MAX: Duration = Duration::from_millis(100);
/// The upper bound of any delay, which limits the recovery time after an outage.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// An endless sequence of retry delays.
#[derive(Debug)]
pub(crate) struct Backoff(ExponentialBackoff);

impl Backoff {
    pub(crate) fn new() -> Self {
        // Jitter can double a delay.
        let schedule = ExponentialBuilder::new()
            .with_min_delay(FIRST_PAUSE_MAX / 2)
            .with_max_delay(PAUSE_MAX / 2)
            .with_jitter()
            .without_max_times();
        Self(schedule.build())
    }

    /// Returns the next delay, or the server's `retry_after` if that is longer.
    pub(crate) fn next_pause(&mut self, retry_after: Option<Duration>) -> Duration {
        self.0.next().unwrap_or(PAUSE_MAX).max(retry_after.unwrap_or_default())
    }

    /// Restarts the schedule after a success.
    pub(crate) fn reset(&mut self) {
        *self = Self::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_grow_to_the_limit_and_respect_retry_after() {
        let mut backoff = Backoff::new();
        assert!((FIRST_PAUSE_MAX / 2..=FIRST_PAUSE_MAX).contains(&backoff.next_pause(None)));
        for _ in 0..20 {
            assert!(backoff.next_pause(None) <= PAUSE_MAX);
        }
        assert!(backoff.next_pause(None) >= PAUSE_MAX / 2);
        assert_eq!(backoff.next_pause(Some(PAUSE_MAX * 2)), PAUSE_MAX * 2);
        backoff.reset();
        assert!(backoff.next_pause(None) <= FIRST_PAUSE_MAX);
    }
}
