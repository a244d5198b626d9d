//! A task's header: its state and counts.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Cascade, LIST_CHUNK, StepGroup, WorkspaceHead, is_one, is_zero, is_zero_u64, one};
use crate::flow::Rank;
use crate::time::Time;

/// The hash that the first event's hash is chained to.
pub const FIRST_HASH: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// The states of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    /// Accepted; no step has started.
    Queued,
    /// A step is ready, running or about to be tried again.
    Running,
    /// Everything open waits for what ends by itself.
    Waiting,
    /// A person is needed.
    Blocked,
    /// Told to stop; ends are being tied.
    Cancelling,
    /// Stopped. Final.
    Cancelled,
    /// Done and checked. Final.
    Completed,
    /// Given up. Final.
    Failed,
}

impl TaskState {
    /// All states, in the order of a task's life.
    pub const ALL: [Self; 8] = [
        Self::Queued,
        Self::Running,
        Self::Waiting,
        Self::Blocked,
        Self::Cancelling,
        Self::Cancelled,
        Self::Completed,
        Self::Failed,
    ];

    /// Gives the word used everywhere.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Blocked => "blocked",
            Self::Cancelling => "cancelling",
            Self::Cancelled => "cancelled",
            Self::Completed => "completed",
            Self::Failed => "failed",
        }
    }

    /// True once nothing can change any more.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Cancelled | Self::Completed | Self::Failed)
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// How a task ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskOutcome {
    /// All checks held.
    Completed,
    /// A step failed under `on_failure: fail`, or the deadline passed under `then: fail`.
    Failed,
    /// It was stopped.
    Cancelled,
}

impl fmt::Display for TaskOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Completed => TaskState::Completed.as_str(),
            Self::Failed => TaskState::Failed.as_str(),
            Self::Cancelled => TaskState::Cancelled.as_str(),
        })
    }
}

/// Where a task is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "phase")]
pub enum Phase {
    /// Its steps are being worked through.
    Main,
    /// It is ending: attempts that run are told to end; nothing of the plan's steps starts.
    Closing {
        /// How it will end.
        ending: TaskOutcome,
    },
    /// Confirmed effects are being undone, the last first, one after the other, in a new epoch.
    Undoing {
        /// When the allowance for it is spent; a person's answer begins it anew.
        until: Time,
    },
    /// Its `finally` steps are being worked through, in a new epoch.
    Finally {
        /// How it will end.
        ending: TaskOutcome,
    },
    /// It has ended.
    Ended {
        /// How.
        ending: TaskOutcome,
        /// When.
        at: Time,
    },
}

impl Phase {
    /// True if steps of this part may start and move.
    pub fn allows(&self, part: StepGroup) -> bool {
        match self {
            // What undoes there makes way for steps that a rewind runs again.
            Self::Main => matches!(part, StepGroup::Main | StepGroup::Undo),
            Self::Undoing { .. } => part == StepGroup::Undo,
            Self::Finally { .. } => part == StepGroup::Finally,
            Self::Closing { .. } | Self::Ended { .. } => false,
        }
    }

    /// True if the task's life has gone past this part: what has not settled of it never will.
    pub fn is_past(&self, part: StepGroup) -> bool {
        match self {
            Self::Main => false,
            Self::Closing { .. } | Self::Undoing { .. } => part == StepGroup::Main,
            Self::Finally { .. } => part != StepGroup::Finally,
            Self::Ended { .. } => true,
        }
    }
}

/// The small record that every logged commit guards: counts, never lists.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Header {
    /// The shown state; follows from the other fields (see `Header::shown`).
    pub state: TaskState,
    /// Where the task is in its life.
    #[serde(flatten)]
    pub phase: Phase,
    /// When it was accepted.
    pub created_at: Time,
    /// The time of the last logged event.
    pub changed_at: Time,
    /// True once a first attempt has started.
    #[serde(default)]
    pub started: bool,
    /// Plan steps, those added later included; `finally` steps not.
    pub steps: u32,
    /// Of `steps`, those not settled.
    pub open: u32,
    /// `finally` steps not settled.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub finally_open: u32,
    /// Steps that are ready, running or to be tried again.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub active: u32,
    /// Steps under a hold that ends by itself.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waiting: u32,
    /// Steps under a hold that needs a person.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub blocked: u32,
    /// Holds of the task itself (they stand in the gate).
    #[serde(default, skip_serializing_if = "is_zero")]
    pub task_holds: u32,
    /// True while the task is paused: its deadline does not strike.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Timers that came due while the task was paused and are to be set anew after that. Each has
    /// a record that names its step, numbered from 1.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub suspended_timers: u32,
    /// Settled steps by how they settled.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub succeeded: u32,
    /// Steps that failed for good.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failed: u32,
    /// Steps that were skipped.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub skipped: u32,
    /// Attempts that have ended.
    #[serde(default)]
    pub attempts: u64,
    /// Of them, those that did not succeed.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub attempts_lost: u64,
    /// How long steps, and the task itself, have waited for people, in milliseconds.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub people_ms: u64,
    /// What attempts have cost, in micro-dollars.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub cost_usd_micros: u64,
    /// Effects that its steps have recorded, by name: without any, nobody looks for one.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub effects: u32,
    /// Effects that have happened, each generation of its own.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "effects_landed")]
    pub effects_confirmed: u32,
    /// Effects that keep the task from completing: in flight, or nobody knows.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "effects_owed")]
    pub effects_unresolved: u32,
    /// Effects that have happened and whose step has an `undo`: each has a confirmation record,
    /// numbered from 1 in the order of confirmation.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "landings")]
    pub confirmations: u32,
    /// The last confirmation whose undo has not begun; 0: there is none. The others follow it, each
    /// named by the one above it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub undo_top: u32,
    /// Runs of an `undo` that were added.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub undos: u32,
    /// Runs of an `undo` that are not settled: at most one.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub undo_open: u32,
    /// Tasks that its steps run, or are to run.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub children: u32,
    /// Of `children`, those that have not ended, as far as they have told it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub children_open: u32,
    /// A change that has yet to reach all descendants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cascade: Option<Cascade>,
    /// During a stop with `undo`: child tasks of steps that settled after this time are undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub children_undone_after: Option<Time>,
    /// True if a step of another task runs it: then that task lists it, and keeps it as long as
    /// itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_child: bool,
    /// The last round that `redo` has opened; the first is 1.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub round: u32,
    /// Steps of the last round that are still to run again, while a rewind is under way.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub rewinding: u32,
    /// The round since which the task has another input than it was submitted with; 0: none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub input_round: u32,
    /// Chunks of step names there are.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub order_chunks: u32,
    /// The chunk of steps without needs to be opened next, while that is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roots_from: Option<u32>,
    /// True while index entries of steps that never settled may be left after the end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "uncleared")]
    pub has_stale_entries: bool,
    /// The last named checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// When the deadline strikes; none once it has, or once it is decided that the task ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_at: Option<Time>,
    /// The step or reason that made the task fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// True if somebody has changed the goal: it stands beside the owner then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_new_goal: bool,
    /// True if somebody took the task back after its end: its `finally` steps run once more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cleans_again: bool,
    /// When everything about the task is removed; set at its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remove_at: Option<Time>,
    /// The number of the last result that was set.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub results: u32,
    /// The number of the result that applies. 0: there is none, or its step was reopened and
    /// another one is chosen when the task completes.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub result: u32,
    /// Whether a publisher has asked for the result.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_result_queues: bool,
    /// Whether a child task has reported that it is blocked. This is a hint: it is only cleared
    /// when all child tasks have ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_blocked_child: bool,
    /// The round of the latest revision, or 0. Cached definitions are stale when it changes.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revised: u32,
    /// Whether the task has ever listed [superseded](crate::state::superseded) work.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_superseded: bool,
    /// Whether any step has had `added_guards`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_added_guards: bool,
    /// The default rank of its steps.
    #[serde(default, skip_serializing_if = "Rank::is_default")]
    pub rank: Rank,
    /// Until its first steps are released: the earliest time for that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_at: Option<Time>,
    /// When it expires unless it has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_by: Option<Time>,
    /// The current files of its workspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workspace: Option<Box<WorkspaceHead>>,
    /// The log's envelope: the number that the next event gets.
    pub next_event: u64,
    /// The log's envelope: the hash of the last event, in hex.
    pub hash: String,
}

impl Header {
    /// Makes the header of a task that was just accepted.
    pub fn new(at: Time, steps: u32, finally_open: u32, deadline_at: Option<Time>) -> Self {
        Self {
            state: TaskState::Queued,
            phase: Phase::Main,
            created_at: at,
            changed_at: at,
            started: false,
            steps,
            open: steps,
            finally_open,
            active: 0,
            waiting: 0,
            blocked: 0,
            task_holds: 0,
            paused: false,
            suspended_timers: 0,
            succeeded: 0,
            failed: 0,
            skipped: 0,
            attempts: 0,
            attempts_lost: 0,
            people_ms: 0,
            cost_usd_micros: 0,
            effects: 0,
            effects_confirmed: 0,
            effects_unresolved: 0,
            confirmations: 0,
            undo_top: 0,
            undos: 0,
            undo_open: 0,
            children: 0,
            children_open: 0,
            cascade: None,
            children_undone_after: None,
            is_child: false,
            round: 1,
            rewinding: 0,
            input_round: 0,
            order_chunks: (steps + finally_open).div_ceil(LIST_CHUNK as u32),
            roots_from: None,
            has_stale_entries: false,
            checkpoint: None,
            deadline_at,
            failure: None,
            has_new_goal: false,
            cleans_again: false,
            remove_at: None,
            results: 0,
            result: 0,
            has_result_queues: false,
            has_blocked_child: false,
            revised: 0,
            has_superseded: false,
            has_added_guards: false,
            rank: Rank::default(),
            start_at: None,
            start_by: None,
            workspace: None,
            next_event: 0,
            hash: FIRST_HASH.to_owned(),
        }
    }

    /// True if nothing is left to do but to check whether the task is complete.
    pub fn is_done(&self) -> bool {
        self.open + self.undo_open + self.children_open + self.task_holds == 0
    }

    /// Computes the shown state by precedence: ended, cancelling, a task-level hold, running,
    /// blocked, waiting, queued.
    pub fn shown(&self) -> TaskState {
        match self.phase {
            Phase::Ended { ending: TaskOutcome::Completed, .. } => return TaskState::Completed,
            Phase::Ended { ending: TaskOutcome::Failed, .. } => return TaskState::Failed,
            Phase::Ended { ending: TaskOutcome::Cancelled, .. } => return TaskState::Cancelled,
            Phase::Closing { ending: TaskOutcome::Cancelled }
            | Phase::Undoing { .. }
            | Phase::Finally { ending: TaskOutcome::Cancelled } => return TaskState::Cancelling,
            Phase::Main | Phase::Closing { .. } | Phase::Finally { .. } => {}
        }
        if self.task_holds > 0 {
            TaskState::Blocked
        } else if !self.started && self.waiting == 0 && self.blocked == 0 {
            TaskState::Queued
        } else if self.active > 0 {
            TaskState::Running
        } else if self.blocked > 0 {
            TaskState::Blocked
        } else if self.waiting > 0 {
            TaskState::Waiting
        } else {
            TaskState::Running
        }
    }
}
