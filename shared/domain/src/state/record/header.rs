//! A task's header: its state and counts.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{
    Cascade, LIST_CHUNK, Lineage, StepGroup, WorkspaceHead, is_one, is_zero, is_zero_u64, one,
};
use crate::flow::{Rank, TaskPermit};
use crate::ids::{StepId, TaskId};
use crate::time::Time;

/// The hash that the first event's hash is chained to.
pub const FIRST_HASH: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// The states of a task.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    /// Accepted; no step has started.
    #[default]
    Queued,
    /// A step is ready, running or waiting for a retry.
    Running,
    /// All open work is in an expected wait: for a timer, child tasks, a signal, a decision or
    /// input.
    Waiting,
    /// An operator must intervene.
    Blocked,
    /// A stop was requested, and attempts, undos or `finally` steps have yet to end.
    Cancelling,
    /// Stopped. Final.
    Cancelled,
    /// All steps settled and the completion checks passed. Final.
    Completed,
    /// Failed permanently. Final.
    Failed,
}

impl TaskState {
    /// All states, in lifecycle order.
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

    /// Returns the name used in storage and in the API.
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

    /// True if the task has ended.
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
    /// All completion checks passed.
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

/// The phase of a task's lifecycle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "phase")]
pub enum Phase {
    /// Its planned steps are running.
    #[default]
    Main,
    /// It is ending: running attempts are cancelled or drained, and no planned step starts.
    Closing {
        /// How it will end.
        ending: TaskOutcome,
    },
    /// Confirmed effects are being undone one at a time, in reverse order and in a new epoch.
    Undoing {
        /// The deadline for undoing. An operator's answer to a hold restarts it.
        until: Time,
    },
    /// Its `finally` steps are running, in a new epoch.
    Finally {
        /// How it will end.
        ending: TaskOutcome,
    },
    /// It has ended.
    Ended { ending: TaskOutcome, at: Time },
}

impl Phase {
    /// True if steps of this group may start and progress.
    pub fn allows(&self, part: StepGroup) -> bool {
        match self {
            // A rewind runs undo steps in this phase, before the steps that it reopens.
            Self::Main => matches!(part, StepGroup::Main | StepGroup::Undo),
            Self::Undoing { .. } => part == StepGroup::Undo,
            Self::Finally { .. } => part == StepGroup::Finally,
            Self::Closing { .. } | Self::Ended { .. } => false,
        }
    }

    /// True if the task is past this group's phase, so its unsettled steps will never settle.
    pub fn is_past(&self, part: StepGroup) -> bool {
        match self {
            Self::Main => false,
            Self::Closing { .. } | Self::Undoing { .. } => part == StepGroup::Main,
            Self::Finally { .. } => part != StepGroup::Finally,
            Self::Ended { .. } => true,
        }
    }
}

/// The record that every logged commit guards. To stay small, it holds counts instead of lists.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Header {
    /// The displayed state, derived from the other fields by [`Header::shown`].
    pub state: TaskState,
    #[serde(flatten)]
    pub phase: Phase,
    /// When it was accepted.
    pub created_at: Time,
    /// The time of the last logged event.
    pub changed_at: Time,
    /// True once a first attempt has started.
    #[serde(default)]
    pub started: bool,
    /// The number of planned and added steps, excluding `finally` steps.
    pub steps: u32,
    /// Of `steps`, those not settled.
    pub open: u32,
    /// `finally` steps not settled.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub finally_open: u32,
    /// The functions whose cleanup must run if the task ends now. They have made a call and have
    /// not succeeded, so the list is usually empty or has one entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs_cleanup: Vec<StepId>,
    /// The functions that have passed their limits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub permits: Vec<TaskPermit>,
    /// Cleanup steps and their calls. They count in `finally_open` rather than in `steps`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub cleanups: u32,
    /// Steps that are ready, running or waiting for a retry.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub active: u32,
    /// Steps with a hold of class `Waiting`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waiting: u32,
    /// Steps with a hold of class `Blocked`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub blocked: u32,
    /// The number of task-level holds, which are stored in the gate.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub task_holds: u32,
    /// The functions that no connected build can replay. Their ready calls cannot start either.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub mismatched: u32,
    /// The failed functions that have calls of their own, which are active but cannot start.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub stalled: u32,
    /// True while the task is paused, which suspends its deadline.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Timers that became due during a pause and are rescheduled on resume. Each has a record that
    /// names its step, numbered from 1.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub suspended_timers: u32,
    /// Steps that succeeded.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub succeeded: u32,
    /// Steps that failed permanently.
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
    /// The number of named effects that its steps have recorded. If 0, no effect records are
    /// loaded.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub effects: u32,
    /// Confirmed effects. Each generation counts separately.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "effects_landed")]
    pub effects_confirmed: u32,
    /// Effects that keep the task from completing, because they are in flight or uncertain.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "effects_owed")]
    pub effects_unresolved: u32,
    /// Effects that have happened and whose step has an `undo`: each has a confirmation record,
    /// numbered from 1 in the order of confirmation.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "landings")]
    pub confirmations: u32,
    /// The top of the undo stack: the latest confirmation whose undo has not begun, or 0. Each
    /// confirmation links to the next through `previous`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub undo_top: u32,
    /// Undo steps that were added.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub undos: u32,
    /// Undo steps that have not settled. A stop runs at most one at a time.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub undo_open: u32,
    /// Child tasks, including those not yet created.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub children: u32,
    /// Of `children`, those that have not reported their end.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub children_open: u32,
    /// A change that has yet to reach all descendants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cascade: Option<Cascade>,
    /// During a stop with `undo`: child tasks of steps with a later undo turn are undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub children_undone_after: Option<Time>,
    /// The latest undo turn of its confirmations and of its steps that ran child tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_undo_turn: Option<Time>,
    /// True for an attached child task. Its parent lists it, and it is retained as long as its
    /// parent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_child: bool,
    /// The latest round that a `redo` or a rewind has opened. The first is 1.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub round: u32,
    /// During a rewind: the number of steps that are yet to be reopened.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub rewinding: u32,
    /// The round of the latest input correction, or 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub input_round: u32,
    /// The number of chunks of step names.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub order_chunks: u32,
    /// While the steps without needs are being opened: the next chunk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roots_from: Option<u32>,
    /// True while index entries of steps that never settled may be left after the end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "uncleared")]
    pub has_stale_entries: bool,
    /// The last named checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// What comes next, according to that checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_action: Option<String>,
    /// When the deadline expires. `None` once it has expired or the task has begun to end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_at: Option<Time>,
    /// The step or reason that made the task fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// True if the goal was amended. The new goal is in the owner record.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_new_goal: bool,
    /// True if the task was rewound after it ended, so its `finally` steps run again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cleans_again: bool,
    /// When all of the task's data is deleted. Set when it ends.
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
    /// How often a step's policy has changed. Cached definitions are stale when it grows.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub policy_changes: u32,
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
    /// Its links to the other tasks of its job, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Box<Lineage>>,
    /// The [ID](crate::ids::Tenant::id) of its tenant, whose budget it draws on if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant_budget: Option<TaskId>,
    /// Whether it has a [`Published`](super::Published) record.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_published: bool,
    /// The root of its tree, if one of its steps has sensitive values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sensitive_in: Option<TaskId>,
    /// The sequence number of the next event.
    pub next_event: u64,
    /// The hash of the last event, in base64url.
    pub hash: String,
}

impl Header {
    /// Creates the header of a task that was just accepted.
    pub fn new(at: Time, steps: u32, finally_open: u32, deadline_at: Option<Time>) -> Self {
        Self {
            created_at: at,
            changed_at: at,
            steps,
            open: steps,
            finally_open,
            round: 1,
            order_chunks: (steps + finally_open).div_ceil(LIST_CHUNK as u32),
            deadline_at,
            hash: FIRST_HASH.to_owned(),
            ..Self::default()
        }
    }

    /// Returns when the task ended, as long as one of its effects remains unresolved.
    pub fn unresolved_since(&self) -> Option<Time> {
        match self.phase {
            Phase::Ended { at, .. } if self.effects_unresolved > 0 => Some(at),
            _ => None,
        }
    }

    /// True if only the completion checks remain.
    pub fn is_done(&self) -> bool {
        self.open + self.undo_open + self.children_open + self.task_holds == 0
            && !self.lineage().is_collecting
    }

    /// Computes the displayed state by precedence: ended, cancelling, a task-level hold or a
    /// function that holds up its calls, running, blocked, waiting, queued.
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
        if self.task_holds + self.mismatched + self.stalled > 0 {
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
