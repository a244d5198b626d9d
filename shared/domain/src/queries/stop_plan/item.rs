//! The items of a stop plan, each with its subject, state and planned action.

use serde::Serialize;

use crate::ids::{HandlerName, StepId, TaskId, WorkerId};
use crate::plan::OnStop;
use crate::state::hold::HoldReason;
use crate::state::record::EffectClass;
use crate::time::Time;

/// What an item is: its identity, the same in a plan and in the settlement after it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum StopSubject {
    /// A change of the world outside that has happened, or may have.
    Effect {
        /// The step that made it.
        step: StepId,
        /// Its name within the step.
        name: String,
        /// Its generation.
        generation: u32,
    },
    /// An attempt that runs.
    Attempt {
        /// Of which step.
        step: StepId,
        /// Its number.
        attempt: u32,
    },
    /// A step that is not settled and does not run.
    Step {
        /// The step.
        step: StepId,
    },
    /// A hold of the task itself.
    Hold {
        /// Why.
        reason: HoldReason,
        /// The step that made it.
        by: Option<StepId>,
    },
    /// The task's deadline.
    Deadline,
    /// A `finally` step.
    Finally {
        /// The step.
        step: StepId,
    },
}

/// What an item is doing when the stop is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ItemState {
    /// It has happened.
    #[serde(rename = "landed")]
    Confirmed,
    /// It may be under way: its attempt runs.
    InFlight,
    /// Nobody knows whether it has happened.
    Uncertain,
    /// A worker runs it.
    Running,
    /// It waits for other steps.
    Pending,
    /// It waits for a worker.
    Ready,
    /// It waits for its next attempt.
    Retrying,
    /// It is held.
    Held,
    /// It waits for its time.
    Waiting,
}

/// What a stop does with an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "fate")]
pub enum PlannedAction {
    /// It stays as it is.
    Stays,
    /// Its attempt ends and tells what became of it, or leaves it uncertain.
    #[serde(rename = "may_land")]
    MayBeConfirmed,
    /// It is undone, as this one in order; the last to land is undone first.
    Undone {
        /// From 1.
        position: u32,
    },
    /// A person must find out whether it has happened.
    #[serde(rename = "to_settle")]
    NeedsAnswer,
    /// It stays uncertain, which harms nobody: it may be sent again.
    StaysUncertain,
    /// Its worker is told to end it.
    #[serde(rename = "told_to_end")]
    AskedToEnd,
    /// Its worker may finish it, and its result counts.
    MayFinish,
    /// It does not happen.
    WillNotHappen,
    /// It ends with the stop.
    Lapses,
    /// It runs at the end.
    Runs,
}

/// One item of a stop plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PlanItem {
    /// The descendant that it belongs to; `None` for the stopped task itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
    /// What it is.
    #[serde(flatten)]
    pub subject: StopSubject,
    /// What it is doing.
    #[serde(rename = "now")]
    pub state: ItemState,
    /// What the stop does with it.
    #[serde(flatten)]
    pub action: PlannedAction,
    /// Of an effect, and of a step that declares one: its class.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class: Option<EffectClass>,
    /// Of an effect, and of a step that declares one: whom or what it touches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// Of an effect, and of a step that declares one: what it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub says: Option<String>,
    /// Since when it is as it is, where a record says so.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
    /// When a clock would move it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due: Option<Time>,
    /// Who runs it, or sent it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worker: Option<WorkerId>,
    /// Of a step: the number of its next attempt. Of an effect: the attempt that sent it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// Of a held step: why.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<HoldReason>,
    /// Of a step that runs tasks: how many of them are open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_children: Option<u32>,
    /// What becomes of these, unless they are stopped too.
    #[serde(skip_serializing_if = "OnStop::is_usual")]
    pub on_stop: OnStop,
    /// Of an effect, and of a step that declares one: the handler that undoes it, if one can.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo: Option<HandlerName>,
    /// For an inherited effect, the task that sent it. It is this task if a step has reused the
    /// receipt of another step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sent_by: Option<TaskId>,
    /// Of an effect: digest of what was sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_sha256: Option<String>,
    /// Of an effect that has happened: digest of what came back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receipt_sha256: Option<String>,
}

impl PlanItem {
    /// Makes an item of which nothing more is said.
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
        }
    }

    /// Returns the handler with which the item's task can undo it. Only the sender can.
    pub fn own_undo(&self) -> Option<&HandlerName> {
        self.undo.as_ref().filter(|_| self.sent_by.is_none())
    }

    /// Gives the step that it belongs to.
    pub fn step(&self) -> Option<&StepId> {
        self.subject.step()
    }
}

impl StopSubject {
    /// Gives the step that it belongs to.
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
    /// Gives the word used everywhere.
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
    /// Gives the word used everywhere.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stays => "stays",
            Self::MayBeConfirmed => "may_land",
            Self::Undone { .. } => "undone",
            Self::NeedsAnswer => "to_settle",
            Self::StaysUncertain => "stays_uncertain",
            Self::AskedToEnd => "told_to_end",
            Self::MayFinish => "may_finish",
            Self::WillNotHappen => "will_not_happen",
            Self::Lapses => "lapses",
            Self::Runs => "runs",
        }
    }
}
