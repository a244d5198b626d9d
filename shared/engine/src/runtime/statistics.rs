//! Attempt outcomes per queue and minute, for the last hour.
//!
//! Each process periodically writes its own record, so counting causes no contention. A crash loses
//! the last seconds, which makes the counts unsuitable for accounting.

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};
use standfast_domain::ids::{Queue, StepId};
use standfast_domain::state::event::{Change, Event};
use standfast_domain::state::view::View;
use standfast_domain::time::Time;

/// Minutes that are kept, including the current one.
const MINUTES_KEPT: usize = 60;
const MINUTE_MS: i64 = 60_000;

/// The attempts that ended within a minute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptCounts {
    pub succeeded: u64,
    /// Failed attempts that were charged. Interrupted ones are not counted.
    pub failed: u64,
}

impl AddAssign for AttemptCounts {
    fn add_assign(&mut self, other: Self) {
        self.succeeded += other.succeeded;
        self.failed += other.failed;
    }
}

/// Counts by queue, and by minute since the Unix epoch.
pub(crate) type QueueCounts = BTreeMap<Queue, BTreeMap<i64, AttemptCounts>>;

/// The attempt counts of this process.
#[derive(Debug, Default)]
pub(crate) struct AttemptStatistics(Mutex<CountsSinceStart>);

#[derive(Debug, Default)]
struct CountsSinceStart {
    queues: QueueCounts,
    /// True if something was counted since the last write.
    changed: bool,
    /// True after the first write, which also removes other processes' expired counts.
    tidied: bool,
}

impl AttemptStatistics {
    /// Counts the attempts that committed events have ended.
    pub fn count(&self, view: &View, events: &[Event], now: Time) {
        for event in events {
            match &event.change {
                Change::StepSucceeded { step, .. } => self.add(view, step, now, true),
                Change::AttemptFailed { step, charged: true, .. } => {
                    self.add(view, step, now, false);
                }
                _ => {}
            }
        }
    }

    fn add(&self, view: &View, step: &StepId, now: Time, succeeded: bool) {
        let Ok(definition) = view.definition(step) else { return };
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        counts.changed = true;
        let minutes = counts.queues.entry(definition.plan.queue.clone()).or_default();
        let minute = minutes.entry(now.0 / MINUTE_MS).or_default();
        match succeeded {
            true => minute.succeeded += 1,
            false => minute.failed += 1,
        }
        while minutes.len() > MINUTES_KEPT {
            minutes.pop_first();
        }
    }

    /// Returns the encoded counts if they have changed since the last call, and whether this is the
    /// first time that they are returned.
    pub fn take_changed(&self) -> Option<(Vec<u8>, bool)> {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !std::mem::take(&mut counts.changed) {
            return None;
        }
        let first = !std::mem::replace(&mut counts.tidied, true);
        Some((serde_json::to_vec(&counts.queues).expect("plain data"), first))
    }

    /// Marks the counts as changed after a failed write, so that it is retried.
    pub fn mark_changed(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).changed = true;
    }
}

/// Returns the number of the oldest minute that is kept at `now`.
pub(crate) fn oldest_minute(now: Time) -> i64 {
    now.0 / MINUTE_MS + 1 - MINUTES_KEPT as i64
}

/// Returns the start time of a minute.
pub(crate) fn minute_start(minute: i64) -> Time {
    Time(minute * MINUTE_MS)
}
