//! The time and randomness of a namespace.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use sha2::{Digest, Sha256};
use standfast_domain::time::Time;
use standfast_engine::ports::{Clock, RandomSource};

/// A clock that moves only when it is set.
///
/// The engine's own pauses, such as those between retries of a commit, use Tokio's paused clock
/// instead. They therefore end at once, and add nothing to a task's time.
pub(crate) struct ManualClock {
    start: Time,
    now: AtomicI64,
}

impl ManualClock {
    pub fn new(start: Time) -> Self {
        Self { start, now: AtomicI64::new(start.0) }
    }

    pub fn now(&self) -> Time {
        Time(self.now.load(Ordering::Relaxed))
    }

    /// Ignores a time in the past.
    pub fn advance_to(&self, time: Time) {
        self.now.fetch_max(time.0, Ordering::Relaxed);
    }
}

#[async_trait]
impl Clock for ManualClock {
    fn monotonic(&self) -> Duration {
        self.now().since(self.start).to_std()
    }

    async fn sleep(&self, span: Duration) {
        tokio::time::sleep(span).await;
    }

    fn has_jitter(&self) -> bool {
        false
    }
}

/// Returns the same sequence in every namespace, so that a test's task IDs are repeatable.
#[derive(Default)]
pub(crate) struct RepeatableRandom(AtomicU64);

impl RandomSource for RepeatableRandom {
    fn random(&self) -> [u8; 16] {
        let digest = Sha256::digest(self.0.fetch_add(1, Ordering::Relaxed).to_be_bytes());
        std::array::from_fn(|index| digest[index])
    }
}
