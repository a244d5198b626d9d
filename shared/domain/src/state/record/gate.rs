//! A task's gate: its epoch, cancellation and task-level holds, which every claim checks.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{StandingApproval, StepGroup, is_zero_u64};
use crate::ids::Principal;
use crate::state::hold::{Hold, HoldReason};
use crate::time::{Span, Time};

/// How a stop treats running attempts and confirmed effects. Later variants are stronger.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum StopMode {
    /// Nothing new starts; attempts that run may finish, and their results count.
    Drain,
    /// Nothing new starts, no more effects are sent, and running attempts are cancelled.
    #[default]
    Halt,
    /// Like `halt`, then confirmed effects are undone in reverse order.
    Undo,
}

impl StopMode {
    /// All modes, the mildest first.
    pub const ALL: [Self; 3] = [Self::Drain, Self::Halt, Self::Undo];

    /// Returns the name used in storage and in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Halt => "halt",
            Self::Undo => "undo",
        }
    }

    /// Parses the name that [`Self::as_str`] returns.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mode| mode.as_str() == text)
    }
}

impl fmt::Display for StopMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A requested stop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// The caller, or the system if the deadline caused it.
    pub by: Principal,
    pub at: Time,
    /// The reason that the caller gave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The strongest mode requested while attempts were still running.
    #[serde(default)]
    pub mode: StopMode,
    /// Digest of the stop plan that the first request confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_sha256: Option<String>,
    /// The task-level holds that the stop ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "lapsed")]
    pub ended_holds: Vec<Hold>,
    /// The deadline that the stop cleared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_at: Option<Time>,
}

/// The record that claims and the creation of child tasks guard. Ordinary progress never writes it.
/// An absent gate is open, at epoch 1.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gate {
    /// The fencing token of the whole task.
    pub epoch: u32,
    /// True once the plan's steps may not start any more (a stop, a failure, an end).
    #[serde(default)]
    pub closed: bool,
    /// The stop, if one was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<Stop>,
    /// Task-level holds; while there is one, nothing starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holds: Vec<Hold>,
    /// When the last hold ended. Queue timeouts count from then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub released_at: Option<Time>,
    /// While the task is paused: when its clocks stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_at: Option<Time>,
    /// The total length of its finished pauses, in milliseconds.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub paused_ms: u64,
    /// True if the task has a lease record, which every claim checks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_leased: bool,
    /// Whether the task's clocks are stopped because an ancestor is paused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused_by_ancestor: bool,
    /// Whether the task was detached, so that its former ancestors no longer bind its descendants.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left_tree: bool,
    /// Whether the task had already ended when its parent's stop undid it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reopened_for_undo: bool,
    /// The tools that approvers have allowed for the rest of the task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standing: Vec<StandingApproval>,
    /// Whether a step has declared a data source.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_sources: bool,
}

impl Default for Gate {
    fn default() -> Self {
        Self {
            epoch: 1,
            closed: false,
            stop: None,
            holds: Vec::new(),
            released_at: None,
            paused_at: None,
            paused_ms: 0,
            is_leased: false,
            paused_by_ancestor: false,
            left_tree: false,
            reopened_for_undo: false,
            standing: Vec::new(),
            has_sources: false,
        }
    }
}

impl Gate {
    /// Returns the task's total pause time up to `now`, in milliseconds.
    pub fn total_paused_ms(&self, now: Time) -> u64 {
        let still = self.paused_at.map_or(0, |since| now.since(since).0);
        self.paused_ms.saturating_add(still)
    }

    /// Returns when a hold ends automatically, including the task's pauses since it began.
    pub fn hold_ends_at(&self, hold: &Hold, now: Time) -> Option<Time> {
        let still = hold.paused_ms.map_or(0, |ms| self.total_paused_ms(now).saturating_sub(ms));
        hold.due.map(|due| due.after(Span(still)))
    }

    /// True if a hold's timer is stopped by a pause, so that its end time is unknown.
    pub fn is_hold_clock_paused(&self, hold: &Hold) -> bool {
        hold.due.is_some() && hold.paused_ms.is_some() && self.paused_at.is_some()
    }

    /// Resumes the clocks if no pause remains, and returns how long they were stopped.
    pub fn resume_clocks(&mut self, now: Time) -> Option<Span> {
        self.paused_by_ancestor &= !self.closed;
        let paused = self.paused_by_ancestor || self.own_pause_since().is_some();
        let still = self.paused_at.filter(|_| !paused).map(|since| now.since(since))?;
        self.paused_at = None;
        self.paused_ms = self.paused_ms.saturating_add(still.0);
        Some(still)
    }

    /// True if running attempts of this group must end. Undo and `finally` steps keep running.
    pub fn cancels(&self, part: StepGroup) -> bool {
        match part {
            StepGroup::Main => self.cancels_attempts(),
            StepGroup::Undo | StepGroup::Finally => false,
        }
    }

    /// True if attempts of planned steps must end: the task is ending other than by a `drain` stop,
    /// or its lease has expired.
    pub fn cancels_attempts(&self) -> bool {
        let drains = self.stop.as_ref().is_some_and(|stop| stop.mode == StopMode::Drain);
        (self.closed && !drains) || self.lease_expired_since().is_some()
    }

    /// Returns when the task was put on hold for an expired lease.
    pub fn lease_expired_since(&self) -> Option<Time> {
        let hold = self.holds.iter().find(|hold| hold.reason == HoldReason::LeaseExpired);
        hold.map(|hold| hold.since)
    }
}
