//! The items of a stop plan, each with its subject, state and planned action.

use serde::Serialize;

use crate::ids::{HandlerName, StepId, TaskId, WorkerId};
use crate::plan::OnStop;
use crate::state::hold::HoldReason;
use crate::state::record::EffectClass;
use crate::time::Time;

/// The identity of an item, which is the same in a stop plan and in its settlement.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum StopSubject {
    /// A side effect that has happened, or may have.
    Effect {
        step: StepId,
        /// The effect's name, unique within the step.
        name: String,
        generation: u32,
    },
    /// A running attempt.
    Attempt { step: StepId, attempt: u32 },
    /// A step that is neither settled nor running.
    Step { step: StepId },
    /// A hold on the task itself.
    Hold {
        reason: HoldReason,
        /// The step that caused the hold.
        by: Option<StepId>,
    },
    /// The task's deadline.
    Deadline,
    /// A `finally` step.
    Finally { step: StepId },
}

/// An item's state when the cancellation is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ItemState {
    /// The effect has happened.
    #[serde(rename = "landed")]
    Confirmed,
    /// The effect's attempt is running, so it may be in flight.
    InFlight,
    /// It is unknown whether the effect has happened.
    Uncertain,
    /// A worker is running the attempt.
    Running,
    /// The step is waiting for other steps.
    Pending,
    /// The step is waiting for a worker.
    Ready,
    /// The step is waiting for its next attempt.
    Retrying,
    Held,
    /// A deadline that is not due, or a `finally` step that has not started.
    Waiting,
}

/// What a cancellation does with an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "fate")]
pub enum PlannedAction {
    /// The effect is kept.
    Stays,
    /// The attempt either reports the effect's outcome when it ends, or leaves it uncertain.
    #[serde(rename = "may_land")]
    MayBeConfirmed,
    /// The effect is undone. The most recently confirmed effect is undone first.
    Undone {
        /// The position in the undo order, starting at 1.
        position: u32,
    },
    /// A rewind is undoing the effect, and that attempt may still succeed.
    MayBeUndone,
    /// An operator must determine whether the effect has happened.
    #[serde(rename = "to_settle")]
    NeedsAnswer,
    /// The effect remains uncertain, which is harmless because it is safe to resend.
    StaysUncertain,
    /// The worker is asked to end the attempt.
    #[serde(rename = "told_to_end")]
    AskedToEnd,
    /// The worker may finish the attempt, and its result is used.
    MayFinish,
    /// The step will not run.
    WillNotHappen,
    /// The hold or deadline ends with the cancellation.
    Lapses,
    /// The `finally` step runs at the end.
    Runs,
}

/// One item of a stop plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PlanItem {
    /// The descendant that it belongs to; `None` for the stopped task itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
    #[serde(flatten)]
    pub subject: StopSubject,
    #[serde(rename = "now")]
    pub state: ItemState,
    #[serde(flatten)]
    pub action: PlannedAction,
    /// The class of an effect, or of the effect that a step declares.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class: Option<EffectClass>,
    /// The target of an effect, or of the effect that a step declares.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The description of an effect, or of the effect that a step declares.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub says: Option<String>,
    /// When the item entered its state, if that is recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
    /// When its timer is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due: Option<Time>,
    /// The worker that runs the attempt, or that sent the effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worker: Option<WorkerId>,
    /// For a step, its next attempt number. For an effect, the attempt that sent it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// Why a step is held.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<HoldReason>,
    /// The number of a step's open child tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_children: Option<u32>,
    /// What happens to those child tasks. Omitted if they are cancelled too.
    #[serde(skip_serializing_if = "OnStop::is_default")]
    pub on_stop: OnStop,
    /// The undo handler of an effect, or of the effect that a step declares.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo: Option<HandlerName>,
    /// For an inherited effect, the task that sent it. It is this task if a step has reused the
    /// receipt of another step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sent_by: Option<TaskId>,
    /// The digest of an effect's request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_sha256: Option<String>,
    /// The digest of a confirmed effect's receipt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receipt_sha256: Option<String>,
    /// Orders an effect that would be undone among those of child tasks.
    #[serde(skip)]
    pub(super) undo_turn: Option<Time>,
}

impl PlanItem {
    pub(super) fn new(subject: StopSubject, state: ItemState, action: PlannedAction) -> Self {
        Self {
            task: None,
            subject,
            state,
            action,
            class: None,
            target: None,
            says: None,
            since: None,
            due: None,
            worker: None,
            attempt: None,
            reason: None,
            open_children: None,
            on_stop: OnStop::Stop,
            undo: None,
            sent_by: None,
            request_sha256: None,
            receipt_sha256: None,
            undo_turn: None,
        }
    }

    /// Returns the handler with which the item's task can undo it. Only the sender can.
    pub fn own_undo(&self) -> Option<&HandlerName> {
        self.undo.as_ref().filter(|_| self.sent_by.is_none())
    }

    pub fn step(&self) -> Option<&StepId> {
        self.subject.step()
    }
}

impl StopSubject {
    pub fn step(&self) -> Option<&StepId> {
        match self {
            Self::Effect { step, .. }
            | Self::Attempt { step, .. }
            | Self::Step { step }
            | Self::Finally { step } => Some(step),
            Self::Hold { by, .. } => by.as_ref(),
            Self::Deadline => None,
        }
    }
}

impl ItemState {
    /// Returns the wire name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Confirmed => "landed",
            Self::InFlight => "in_flight",
            Self::Uncertain => "uncertain",
            Self::Running => "running",
            Self::Pending => "pending",
            Self::Ready => "ready",
            Self::Retrying => "retrying",
            Self::Held => "held",
            Self::Waiting => "waiting",
        }
    }
}

impl PlannedAction {
    /// Returns the wire name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stays => "stays",
            Self::MayBeConfirmed => "may_land",
            Self::Undone { .. } => "undone",
            Self::NeedsAnswer => "to_settle",
            Self::MayBeUndone => "may_be_undone",
            Self::StaysUncertain => "stays_uncertain",
            Self::AskedToEnd => "told_to_end",
            Self::MayFinish => "may_finish",
            Self::WillNotHappen => "will_not_happen",
            Self::Lapses => "lapses",
            Self::Runs => "runs",
        }
    }
}
