//! A task's gate: its epoch, cancellation and task-level holds, which every claim checks.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{StandingApproval, StepGroup, is_zero_u64};
use crate::ids::Principal;
use crate::state::hold::{Hold, HoldReason};
use crate::time::{Span, Time};

/// What a stop does to attempts that run and to confirmed effects; a later one is
/// stronger.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum StopMode {
    /// Nothing new starts; attempts that run may finish, and their results count.
    Drain,
    /// Nothing new starts, nothing more is sent; attempts that run are told to end.
    #[default]
    Halt,
    /// As `halt`; then confirmed effects are undone, the last first.
    Undo,
}

impl StopMode {
    /// All modes, the mildest first.
    pub const ALL: [Self; 3] = [Self::Drain, Self::Halt, Self::Undo];

    /// Gives the word used everywhere.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Halt => "halt",
            Self::Undo => "undo",
        }
    }

    /// Reads the word.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mode| mode.as_str() == text)
    }
}

impl fmt::Display for StopMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A stop, once it is asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// Who asked; the system when the deadline did.
    pub by: Principal,
    /// When.
    pub at: Time,
    /// Why, in the asker's words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The strongest mode that was asked for while attempts still ran.
    #[serde(default)]
    pub mode: StopMode,
    /// Digest of the stop plan that it was first asked for by.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_sha256: Option<String>,
    /// Holds of the task itself that ended with it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "lapsed")]
    pub ended_holds: Vec<Hold>,
    /// The deadline that ended with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_at: Option<Time>,
}

/// What claims and births guard; ordinary progress never writes it. Absent: epoch 1, open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gate {
    /// The fencing number of the whole task.
    pub epoch: u32,
    /// True once the plan's steps may not start any more (a stop, a failure, an end).
    #[serde(default)]
    pub closed: bool,
    /// The stop, if one was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<Stop>,
    /// Task-level holds; while there is one, nothing starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holds: Vec<Hold>,
    /// When the last of them ended; queue times count from then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub released_at: Option<Time>,
    /// While the task is paused: since when its clocks stand still.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_at: Option<Time>,
    /// How long its clocks have stood still in pauses that are over, in milliseconds.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub paused_ms: u64,
    /// True if the task has a lease: a record of its own, which each start looks at.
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
    /// Gives how long the task's clocks have stood still up to now, in milliseconds.
    pub fn total_paused_ms(&self, now: Time) -> u64 {
        let still = self.paused_at.map_or(0, |since| now.since(since).0);
        self.paused_ms.saturating_add(still)
    }

    /// Gives when a hold ends by itself, pauses of the task since it began included.
    pub fn hold_ends_at(&self, hold: &Hold, now: Time) -> Option<Time> {
        let still = hold.paused_ms.map_or(0, |ms| self.total_paused_ms(now).saturating_sub(ms));
        hold.due.map(|due| due.after(Span(still)))
    }

    /// Says whether a hold's clock stands still, since its task is paused: when it ends cannot be
    /// said.
    pub fn is_hold_clock_paused(&self, hold: &Hold) -> bool {
        hold.due.is_some() && hold.paused_ms.is_some() && self.paused_at.is_some()
    }

    /// Lets the clocks run on if no pause is left.
    pub fn resume_clocks(&mut self, now: Time) -> Option<Span> {
        self.paused_by_ancestor &= !self.closed;
        let paused = self.paused_by_ancestor || self.own_pause_since().is_some();
        let still = self.paused_at.filter(|_| !paused).map(|since| now.since(since))?;
        self.paused_at = None;
        self.paused_ms = self.paused_ms.saturating_add(still.0);
        Some(still)
    }

    /// True if attempts of this part of the task are to end: what undoes and cleans up goes on.
    pub fn cancels(&self, part: StepGroup) -> bool {
        match part {
            StepGroup::Main => self.cancels_attempts(),
            StepGroup::Undo | StepGroup::Finally => false,
        }
    }

    /// True if attempts of the plan's steps are to end: the task is ending, unless its stop lets
    /// them finish, or its lease is over.
    pub fn cancels_attempts(&self) -> bool {
        let drains = self.stop.as_ref().is_some_and(|stop| stop.mode == StopMode::Drain);
        (self.closed && !drains) || self.lease_over_since().is_some()
    }

    /// Gives since when the task is held as its lease is over.
    pub fn lease_over_since(&self) -> Option<Time> {
        let hold = self.holds.iter().find(|hold| hold.reason == HoldReason::LeaseExpired);
        hold.map(|hold| hold.since)
    }
}
