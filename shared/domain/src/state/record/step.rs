//! The state of a step.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    ApprovalRequestState, ChildrenState, FunctionState, Gate, Key, Rejection, is_one, is_zero,
    is_zero_u64, one,
};
use crate::amounts::Amounts;
use crate::ids::{Build, Principal, Queue, StepId, WorkerId};
use crate::state::hold::Hold;
use crate::state::outcome::{ErrorDetails, FailureClass};
use crate::time::{Span, Time};

/// The status of a step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "status")]
pub enum StepStatus {
    /// Its needs are not settled, or it is about to be made ready.
    Pending,
    /// A worker may claim it, or has.
    Ready {
        since: Time,
        queue: Queue,
    },
    /// The last attempt failed; the next may start at `at`.
    Retrying {
        /// When it becomes ready again.
        at: Time,
    },
    /// It is on hold.
    Held {
        hold: Box<Hold>,
    },
    Succeeded {
        at: Time,
    },
    /// Failed permanently, and settled (`on_failure: continue`, or the task has failed).
    Failed {
        at: Time,
        /// The failure class that settled it: that of its last attempt, unless it timed out without
        /// one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        class: Option<FailureClass>,
    },
    Skipped {
        at: Time,
        reason: SkipReason,
    },
}

impl StepStatus {
    /// Returns why the step was skipped, if it was.
    pub fn skip_reason(&self) -> Option<SkipReason> {
        if let Self::Skipped { reason, .. } = self { Some(*reason) } else { None }
    }

    /// Returns when the step was settled, if it was.
    pub fn settled_at(&self) -> Option<Time> {
        match self {
            Self::Succeeded { at } | Self::Failed { at, .. } | Self::Skipped { at, .. } => {
                Some(*at)
            }
            Self::Pending | Self::Ready { .. } | Self::Retrying { .. } | Self::Held { .. } => None,
        }
    }
}

/// Why a step was skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SkipReason {
    /// Its `if` was false.
    Condition,
    /// A step that it needs was skipped.
    Need,
    /// An operator skipped it.
    Answer,
    /// Its hold expired without an answer.
    Expired,
    /// The step that added it was rewound.
    Withdrawn,
    /// The function that called it no longer needs it.
    Cancelled,
}

impl SkipReason {
    /// Returns the name used in storage and in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Condition => "condition",
            Self::Need => "need",
            Self::Answer => "answer",
            Self::Expired => "expired",
            Self::Withdrawn => "withdrawn",
            Self::Cancelled => "cancelled",
        }
    }
}

/// How the last ended attempt failed, or why the step failed before any.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastFailure {
    pub class: FailureClass,
    /// The message, truncated to a limit.
    pub message: String,
    /// The exception that the handler raised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Box<ErrorDetails>>,
    /// For a call, the rejection that failed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejection: Option<Rejection>,
    /// The attempt's number; 1 if the step failed before any attempt.
    pub attempt: u32,
    pub at: Time,
}

/// The last ended attempt of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastAttempt {
    pub worker: WorkerId,
    /// The build of its worker.
    #[serde(default, skip_serializing_if = "Build::is_default")]
    pub build: Build,
    pub started_at: Time,
    pub ended_at: Time,
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub attempt: u32,
    /// The epoch it ran in.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub epoch: u32,
    /// If the claim was revoked: the principal that held it, which may still report the result and
    /// cost once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken_from: Option<Principal>,
    /// True once its worker has reported a result after the claim was revoked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub late: bool,
    /// True if it was running when the task was stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub after_stop: bool,
    /// If the claim was revoked: the cost counted so far, which a late report may correct.
    #[serde(default, skip_serializing_if = "Amounts::is_empty")]
    pub counted: Amounts,
}

/// How a step settled in an earlier round.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RoundResult {
    pub status: StepStatus,
    /// The round in which it settled, which identifies its output.
    pub round: u32,
}

/// A step input that an operator supplied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GivenInput {
    /// The number of its record.
    pub number: u32,
    pub by: Principal,
}

/// A step's state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StepState {
    #[serde(flatten)]
    pub status: StepStatus,
    /// The round it is in; 1 until a `redo`.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub round: u32,
    /// Its last result, while a later round has reopened it. Steps outside that round use this one,
    /// because they were notified of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "earlier")]
    pub previous_result: Option<Box<RoundResult>>,
    /// The round and time in which it last received a callback. A rewind keeps this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub called_back: Option<(u32, Time)>,
    /// Needs not settled.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub remaining: u32,
    /// True if a need was skipped that its `if` does not name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub need_skipped: bool,
    /// The number of the running or next attempt. It serves as the fencing token.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub attempt: u32,
    /// Charged attempts that have ended in this round.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub charged: u32,
    /// When it was first ready in this round.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_ready_at: Option<Time>,
    /// The deadline for all its attempts (`timeout.total`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub give_up_at: Option<Time>,
    /// The task's total pause time when the step first became ready, in milliseconds. Each later
    /// pause extends its deadline.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub paused_ms: u64,
    /// When its timer is due, if a pause has postponed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "look_at")]
    pub recheck_at: Option<Time>,
    /// True if its timer became due during a pause. It has no timer until the task resumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub timer_suspended: bool,
    /// While it is ready: the deadline for a worker to start it (`timeout.queue`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_by: Option<Time>,
    /// The handler's last progress report in this round, which is passed to the next attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<String>,
    /// True once its dependents outside a redone round have been notified.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "told")]
    pub dependents_notified: bool,
    /// The number of dependent lists (the definition's own, then each chunk) that were notified at
    /// least once. A later round notifies only their members that take part in it.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "told_lists")]
    pub notified_chunks: u32,
    /// Steps it has added that are not settled; its dependents wait for them.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub added_open: u32,
    /// While dependents are being notified: the next chunk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "telling")]
    pub notifying_chunk: Option<u32>,
    /// Rounds that this step's failures have opened.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "redone")]
    pub redo_count: u32,
    /// True if it was added or reopened after the task was stopped. It never starts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub after_stop: bool,
    /// True if a resolution record exists for this round.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub resolved: bool,
    /// How the last failed attempt ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Box<LastFailure>>,
    /// The last ended attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<LastAttempt>,
    /// Attempts that have ended, over all rounds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub attempts: u32,
    /// What its attempts have cost, in micro-dollars.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub cost_usd_micros: u64,
    /// The progress of its child tasks, once it has been released.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub children: Option<Box<ChildrenState>>,
    /// The undo turn of its child tasks, if that is later than the time at which it settled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub late_undo_turn: Option<Time>,
    /// Its approval or input request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ask: Option<Box<ApprovalRequestState>>,
    /// The input that an operator supplied before it started, in place of the plan's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub amended: Option<Box<GivenInput>>,
    /// The number of named effects that it has recorded.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub effects: u32,
    /// Of those, the number whose unknown outcome keeps the task from completing.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "effects_owed")]
    pub effects_unresolved: u32,
    /// True once it has inherited its state from another task.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_inherited: bool,
    /// The number of the task result that its handler set; 0 if none, or once it is reopened.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub result: u32,
    /// Open needs that do not list this added step as a dependent. They count in `remaining`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaits: Vec<StepId>,
    /// The added approval steps that guard its dependents.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added_guards: Vec<StepId>,
    /// The `added_guards` of the steps upstream, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upstream_guards: Vec<StepId>,
    /// The steps that await this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaited_by: Vec<StepId>,
    /// Effects that an operator has allowed in this round, although they may be repeats.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allowed_repeats: Vec<String>,
    /// The round in which a renewed approval was last requested, once the step is reopened.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub renewed_in: u32,
    /// The number of the last modified input, once `ask` and `amended` no longer hold it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub inputs_given: u32,
    /// For a function that has made calls, its progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<Box<FunctionState>>,
    /// For a settled call, its journal position when it settled. A rewind can move it forward.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<u32>,
    /// The round in which its function cancelled or abandoned this call, and the number of that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancellation: Option<(u32, u32)>,
    /// For a call that received a signal, when the signal arrived. Not recorded for version 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal_at: Option<Time>,
    /// For a call whose result a fork has inherited, when it first settled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_settled_at: Option<Time>,
    /// The message that it has received from a mailbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<Box<super::MessageRef>>,
    /// Whether the conditions of its approval were false for its input, so that it needs none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_exempt: bool,
    /// For a call, whether an operator kept it although the code has changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_kept: bool,
    /// For a call, whether a later build has used its result for other arguments.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_changed: bool,
    /// Its priority, and its progress past its limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flow: Option<Box<super::StepFlow>>,
    /// Its position in the history of the workspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workspace: Option<Box<super::StepWorkspace>>,
    /// The versions of the data sources that it has read in this round, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sources: BTreeMap<String, String>,
    /// An operator's last answer about its `once` key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub once_answer: Option<Box<super::OnceAnswer>>,
}

impl StepState {
    /// Returns the time that a call's result shows on its function's clock. A fork keeps it.
    pub fn journaled_at(&self) -> Option<Time> {
        self.first_settled_at.or(self.status.settled_at())
    }

    /// Returns true for a call whose function no longer waits for its result.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.cancellation.is_some_and(|(round, _)| round == self.round)
    }

    /// Creates the initial state of a step.
    pub fn pending(remaining: u32) -> Self {
        Self {
            status: StepStatus::Pending,
            round: 1,
            previous_result: None,
            called_back: None,
            remaining,
            need_skipped: false,
            attempt: 1,
            charged: 0,
            first_ready_at: None,
            give_up_at: None,
            paused_ms: 0,
            recheck_at: None,
            timer_suspended: false,
            start_by: None,
            details: None,
            dependents_notified: false,
            notified_chunks: 0,
            added_open: 0,
            notifying_chunk: None,
            redo_count: 0,
            after_stop: false,
            resolved: false,
            failure: None,
            last: None,
            attempts: 0,
            cost_usd_micros: 0,
            children: None,
            late_undo_turn: None,
            ask: None,
            amended: None,
            effects: 0,
            effects_unresolved: 0,
            has_inherited: false,
            result: 0,
            awaits: Vec::new(),
            upstream_guards: Vec::new(),
            added_guards: Vec::new(),
            awaited_by: Vec::new(),
            allowed_repeats: Vec::new(),
            renewed_in: 0,
            inputs_given: 0,
            function: None,
            position: None,
            cancellation: None,
            signal_at: None,
            first_settled_at: None,
            message: None,
            is_exempt: false,
            is_kept: false,
            has_changed: false,
            flow: None,
            workspace: None,
            sources: BTreeMap::new(),
            once_answer: None,
        }
    }

    /// Returns the deadline for all its attempts, extended by the task's pauses.
    pub fn total_deadline(&self, gate: &Gate, now: Time) -> Option<Time> {
        let still = gate.total_paused_ms(now).saturating_sub(self.paused_ms);
        self.give_up_at.map(|at| at.after(Span(still)))
    }

    /// Returns the key of its input record, or `None` if the input is in its definition.
    pub fn input_key(&self, step: &StepId) -> Option<Key> {
        match &self.ask {
            Some(request) if request.modified_by.is_some() => {
                Some(Key::ModifiedInput(step.clone(), request.modified_inputs))
            }
            Some(_) | None => self.resolved.then(|| Key::Resolution(step.clone(), self.round)),
        }
    }

    /// Returns false if a later attempt or a rewind has replaced the chunks of an attempt.
    pub fn shows_chunks_of(&self, attempt: u32) -> bool {
        let is_last = |it: &LastAttempt| {
            let is_rewound = self.previous_result.is_some()
                && self.first_ready_at.is_none_or(|ready| it.started_at < ready);
            it.attempt == attempt && !is_rewound
        };
        !self.is_withdrawn() && (attempt >= self.attempt || self.last.as_ref().is_some_and(is_last))
    }

    /// Returns the number of the latest replacement input, or 0.
    pub fn last_modified_input(&self) -> u32 {
        let modified = self.ask.as_ref().map_or(0, |request| request.modified_inputs);
        self.amended.as_ref().map_or(0, |given| given.number).max(modified).max(self.inputs_given)
    }

    /// Returns who supplied the input that would run, unless it comes from the plan.
    pub fn input_modified_by(&self) -> Option<&Principal> {
        let modified = self.ask.as_ref().and_then(|request| request.modified_by.as_ref());
        modified.or_else(|| self.amended.as_ref().map(|given| &given.by))
    }

    /// Returns the status and round that expressions read: those in which it last settled, or the
    /// current ones if it never has.
    pub fn last_settled(&self) -> (&StepStatus, u32) {
        match &self.previous_result {
            Some(earlier) => (&earlier.status, earlier.round),
            None => (&self.status, self.round),
        }
    }

    /// Returns the round that planned its child tasks. After a rewind, that is an earlier round.
    pub fn children_round(&self) -> u32 {
        let rewound = self.children.as_ref().filter(|children| children.rewound.is_some());
        rewound.map_or(self.round, |children| children.round_before)
    }

    /// Records added approvals that guard this step.
    pub(crate) fn add_upstream_guards(&mut self, guards: &[StepId]) {
        self.upstream_guards.retain(|guard| !guards.contains(guard));
        self.upstream_guards.splice(0..0, guards.iter().cloned());
        self.upstream_guards.truncate(super::GUARDS_MAX);
    }

    /// Returns true for a function that is waiting for its calls.
    pub fn is_suspended(&self) -> bool {
        self.function.as_ref().is_some_and(|function| function.is_suspended)
    }

    /// Returns true if a rewind withdrew the step and it was not added again.
    pub fn is_withdrawn(&self) -> bool {
        self.status.skip_reason() == Some(SkipReason::Withdrawn)
    }

    /// True while its dependents must wait: it or its added steps are open, or it is still
    /// notifying.
    pub fn blocks_dependents(&self) -> bool {
        !self.is_settled() || self.added_open > 0 || self.notifying_chunk.is_some()
    }

    /// True once the step will not run again in this round.
    pub fn is_settled(&self) -> bool {
        match self.status {
            StepStatus::Succeeded { .. }
            | StepStatus::Failed { .. }
            | StepStatus::Skipped { .. } => true,
            StepStatus::Pending
            | StepStatus::Ready { .. }
            | StepStatus::Retrying { .. }
            | StepStatus::Held { .. } => false,
        }
    }
}
