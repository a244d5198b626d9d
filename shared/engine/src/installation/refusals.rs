//! Counts permission errors and logs them at a limited rate.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use standfast_domain::state::outcome::truncate;

use crate::runtime::labeled_counter::LabeledCounter;

/// Log lines per principal within [`WINDOW`]. The next line reports how many were suppressed.
const LINES_MAX: u32 = 10;
/// The rate limit's window.
const WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of principals tracked. One more resets the budgets of all.
const PRINCIPALS_MAX: usize = 1_024;
/// The maximum logged length of a command, because paths are untrusted input.
const COMMAND_BYTES_MAX: usize = 200;

/// A command that was denied for lack of a permission.
#[derive(Clone, Copy, Debug)]
pub struct RefusedCommand<'a> {
    /// The caller, or `nobody` if unknown.
    pub principal: &'a str,
    /// The missing permission.
    pub right: &'static str,
    /// The target task, if any.
    pub task: Option<&'a str>,
    /// The HTTP method and path, or the routing key.
    pub command: &'a str,
}

/// One principal's logged and suppressed lines in the current window.
#[derive(Clone, Copy, Debug, Default)]
struct RefusalLogBudget {
    since: Duration,
    written: u32,
    suppressed: u64,
}

/// Counts and logs permission errors.
#[derive(Debug, Default)]
pub struct RefusalLog {
    counts: LabeledCounter,
    lines: Mutex<HashMap<String, RefusalLogBudget>>,
}

impl RefusalLog {
    /// Counts a permission error, and logs it unless its principal has reached the rate limit.
    /// `now` is monotonic time.
    pub fn record(&self, now: Duration, refused: &RefusedCommand<'_>) {
        self.counts.add(refused.right);
        let Some(held_back) = self.take_line(now, refused.principal) else { return };
        let RefusedCommand { principal, right, task, command } = *refused;
        let command = truncate(command, COMMAND_BYTES_MAX);
        tracing::warn!(principal, right, task, command, held_back, "permission denied");
    }

    /// Returns the counts by permission.
    pub fn counts(&self) -> &LabeledCounter {
        &self.counts
    }

    /// Takes a line from the principal's budget, and returns how many were suppressed before it.
    /// Returns `None` if the budget is used up.
    fn take_line(&self, now: Duration, principal: &str) -> Option<u64> {
        let mut all = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= PRINCIPALS_MAX && !all.contains_key(principal) {
            all.clear();
        }
        let fresh = RefusalLogBudget { since: now, ..RefusalLogBudget::default() };
        let lines = all.entry(principal.to_owned()).or_insert(fresh);
        if now.saturating_sub(lines.since) >= WINDOW {
            *lines = RefusalLogBudget { suppressed: lines.suppressed, ..fresh };
        }
        if lines.written >= LINES_MAX {
            lines.suppressed += 1;
            return None;
        }
        lines.written += 1;
        Some(std::mem::take(&mut lines.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logging_is_rate_limited_per_principal() {
        let refusals = RefusalLog::default();
        let at = Duration::from_secs;
        for _ in 0..LINES_MAX {
            assert_eq!(refusals.take_line(at(0), "user:eve"), Some(0));
        }
        for _ in 0..3 {
            assert_eq!(refusals.take_line(at(59), "user:eve"), None);
        }
        assert_eq!(refusals.take_line(at(59), "user:ana"), Some(0));
        assert_eq!(refusals.take_line(at(60), "user:eve"), Some(3), "suppressed lines");
        assert_eq!(refusals.take_line(at(60), "user:eve"), Some(0));
    }

    #[test]
    fn every_denial_is_counted_by_permission() {
        let refusals = RefusalLog::default();
        let refused =
            RefusedCommand { principal: "user:eve", right: "stop", task: None, command: "x" };
        (0..40).for_each(|_| refusals.record(Duration::ZERO, &refused));
        assert_eq!(refusals.counts().read().get("stop"), Some(&40));
    }

    #[test]
    fn the_number_of_tracked_principals_is_bounded() {
        let refusals = RefusalLog::default();
        for n in 0..3 * PRINCIPALS_MAX {
            refusals.take_line(Duration::ZERO, &format!("user:{n}"));
        }
        assert!(refusals.lines.lock().unwrap().len() <= PRINCIPALS_MAX);
    }
}
