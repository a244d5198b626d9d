//! Growing pauses between tries, so that a server that comes back is not run over.

use std::time::Duration;

/// First pause: long enough for a restart of a connection, short enough not to be felt.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// Longest pause: what a person will wait after a server is back.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Pauses that double up to [`PAUSE_MAX`], each shortened at random by up to a quarter so that
/// many clients do not come back at the same moment.
#[derive(Debug)]
pub(crate) struct Backoff {
    next: Duration,
}

impl Backoff {
    pub(crate) fn new() -> Self {
        Self { next: PAUSE_MIN }
    }

    /// Returns the next pause; at least `at_least`, if the server asked for one.
    pub(crate) fn next_pause(&mut self, at_least: Option<Duration>) -> Duration {
        let whole = self.next;
        self.next = (whole * 2).min(PAUSE_MAX);
        let random = u32::from(uuid::Uuid::now_v7().as_bytes()[15]);
        let pause = whole - whole / 4 * random / 255;
        pause.max(at_least.unwrap_or_default())
    }

    /// Begins again, after something went well.
    pub(crate) fn reset(&mut self) {
        self.next = PAUSE_MIN;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_a_bound_and_honour_what_the_server_asks() {
        let mut backoff = Backoff::new();
        assert!((PAUSE_MIN * 3 / 4..=PAUSE_MIN).contains(&backoff.next_pause(None)));
        for _ in 0..20 {
            assert!(backoff.next_pause(None) <= PAUSE_MAX);
        }
        assert_eq!(backoff.next_pause(Some(PAUSE_MAX * 2)), PAUSE_MAX * 2);
        backoff.reset();
        assert!(backoff.next_pause(None) <= PAUSE_MIN);
    }
}
