//! Computes when a rate limit allows the next start.
//!
//! A sliding window enforces the limit over every period, which a token bucket alone would exceed
//! by its burst. A bucket (GCRA) additionally spreads the starts if `burst` is below the limit.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::time::{Span, Time};

/// Starts within this fraction of the period share an entry of the window.
const WINDOW_ENTRIES: u64 = 200;
/// The window is longer than the period by this fraction, because the delay between a permit and
/// its handler's start varies.
const MARGIN_DIVISOR: u64 = 50;
const MARGIN_MAX: Span = Span::from_millis(250);
const MICROS_PER_MILLI: i128 = 1_000;

/// The terms of a rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateTerms {
    /// The total weight that may start within any period.
    pub limit: u32,
    pub per: Span,
    /// The total weight that may start at once.
    pub burst: u32,
}

impl RateTerms {
    fn window(&self) -> Span {
        Span(self.per.0 + (self.per.0 / MARGIN_DIVISOR).min(MARGIN_MAX.0))
    }

    /// Returns the microseconds in which the bucket regains `weight`.
    fn refill(&self, weight: u32) -> i64 {
        let micros = i128::from(self.per.0) * MICROS_PER_MILLI * i128::from(weight);
        i64::try_from(micros / i128::from(self.limit.max(1))).unwrap_or(i64::MAX)
    }
}

/// The recent starts under a rate limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RateWindow {
    /// Start times and weights, oldest first. A shared entry has the time of its last start.
    starts: VecDeque<(Time, u64)>,
    /// When the bucket is full again, in microseconds.
    full_at: i64,
    /// The longest window of the starts that are kept.
    horizon: Span,
}

impl RateWindow {
    /// Returns the earliest start from `from` on. A weight above the limit starts alone.
    pub fn earliest(&self, from: Time, terms: &RateTerms, weight: u32) -> Time {
        let mut at = self.starts.back().map_or(from, |(last, _)| from.max(*last));
        let mut total = u64::from(weight);
        for (time, weight) in self.starts.iter().rev() {
            total += weight;
            if total > u64::from(terms.limit) {
                at = at.max(time.after(terms.window()));
                break;
            }
        }
        if terms.burst < terms.limit {
            let spare = terms.refill(terms.burst.saturating_sub(weight));
            at = at.max(Time(self.full_at.saturating_sub(spare).saturating_add(999) / 1_000));
        }
        at
    }

    /// Records a start.
    pub fn record(&mut self, at: Time, terms: &RateTerms, weight: u32) {
        self.horizon = self.horizon.max(terms.window());
        while self.starts.front().is_some_and(|(time, _)| time.after(self.horizon) <= at) {
            self.starts.pop_front();
        }
        let slice = |time: Time| time.0.unsigned_abs() / (terms.per.0 / WINDOW_ENTRIES).max(1);
        match self.starts.back_mut().filter(|(last, _)| slice(*last) == slice(at)) {
            Some(last) => *last = (at, last.1 + u64::from(weight)),
            None => self.starts.push_back((at, weight.into())),
        }
        let from = self.full_at.max(at.0.saturating_mul(1_000));
        self.full_at = from.saturating_add(terms.refill(weight));
    }

    /// Refills the bucket, so that new terms apply immediately.
    pub fn refill(&mut self) {
        self.full_at = 0;
    }

    /// Returns the weight that started within the period before `now`.
    pub fn used(&self, now: Time, terms: &RateTerms) -> u64 {
        self.starts.iter().filter(|(time, _)| time.after(terms.per) > now).map(|it| it.1).sum()
    }

    /// Returns when the last start stops counting.
    pub fn empty_at(&self) -> Option<Time> {
        self.starts.back().map(|(last, _)| last.after(self.horizon))
    }
}
