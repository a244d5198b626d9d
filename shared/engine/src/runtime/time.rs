//! Extrapolates the store's time with the monotonic clock. Also the system clock and random source.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use standfast_domain::time::{Span, Time};

use crate::ports::{Clock, RandomSource};

/// A smaller difference between the store's time and its extrapolation may be latency.
const JUMP_MIN: Span = Span::from_secs(1);
/// The number of jumps that are remembered. Each matters only for the length of a request.
const JUMPS_MAX: usize = 16;

/// Tracks the store's last reported time, and when it was observed on the monotonic clock.
#[derive(Debug, Default)]
pub struct StoreClock {
    last: Mutex<Option<(Time, Duration)>>,
    /// The times to which it has jumped forward, and by how much.
    jumps: Mutex<Vec<(Time, Span)>>,
    lead_ms: AtomicU64,
}

impl StoreClock {
    /// Records a time from a store response. The clock never goes backwards.
    pub fn observe(&self, now: Time, clock: &dyn Clock) {
        let mut last = self.last.lock().expect("no panic while held");
        let carried = last.map(|(time, at)| extrapolate(time, at, clock.monotonic()));
        let newest = carried.map_or(now, |carried| carried.max(now));
        *last = Some((newest, clock.monotonic()));
        self.lead_ms.store(newest.since(now).0, Ordering::Relaxed);
        if let Some(jump) = carried.map(|it| now.since(it)).filter(|jump| *jump >= JUMP_MIN) {
            let mut jumps = self.jumps.lock().expect("no panic while held");
            jumps.insert(0, (now, jump));
            jumps.truncate(JUMPS_MAX);
        }
    }

    /// Returns how far this clock was ahead of the store's last response. That is only latency,
    /// unless the store's clock was set back.
    pub fn lead(&self) -> Span {
        Span(self.lead_ms.load(Ordering::Relaxed))
    }

    /// Returns how much of the time since `start` this process has seen the clock skip.
    pub fn skipped_since(&self, start: Time) -> Span {
        let jumps = self.jumps.lock().expect("no panic while held");
        Span(jumps.iter().filter(|(to, _)| *to > start).map(|(_, jump)| jump.0).sum())
    }

    /// Returns the extrapolated store time, or `None` before the store's first response.
    pub fn now(&self, clock: &dyn Clock) -> Option<Time> {
        let last = *self.last.lock().expect("no panic while held");
        last.map(|(time, at)| extrapolate(time, at, clock.monotonic()))
    }
}

fn extrapolate(time: Time, at: Duration, now: Duration) -> Time {
    let millis = now.saturating_sub(at).as_millis();
    time.after(Span::from_millis(u64::try_from(millis).unwrap_or(u64::MAX)))
}

/// The machine's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    start: Instant,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self { start: Instant::now() }
    }
}

#[async_trait]
impl Clock for SystemClock {
    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }

    async fn sleep(&self, span: Duration) {
        tokio::time::sleep(span).await;
    }
}

/// A cryptographic random generator that the operating system seeds. It returns a version 4 UUID,
/// so 122 of the 128 bits are random.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemRandom;

impl RandomSource for SystemRandom {
    fn random(&self) -> [u8; 16] {
        *uuid::Uuid::new_v4().as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forward_jump_counts_only_for_periods_that_began_before_it() {
        let (store, local) = (StoreClock::default(), SystemClock::default());
        store.observe(Time(0), &local);
        store.observe(Time(3_600_000), &local);
        store.observe(Time(5), &local);
        assert!(store.skipped_since(Time(0)) > Span::from_secs(3_000));
        assert_eq!(store.skipped_since(Time(3_600_000)), Span(0));
    }
}
