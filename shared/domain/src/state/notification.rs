//! Notifications that a task needs attention or has ended. Each is derived from one event and sent
//! through the outbox.

use serde::{Deserialize, Serialize};

use crate::error::DecideError;
use crate::ids::{Principal, StepId, TaskKind};
use crate::state::event::{Change, Event};
use crate::state::hold::{Hold, HoldClass, HoldReason};
use crate::state::record::{Key, TaskOutcome};
use crate::state::view::View;
use crate::time::Time;

/// What has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Occurrence {
    /// A hold waits for a person.
    #[serde(rename = "hold.opened")]
    HoldOpened,
    /// It still does.
    #[serde(rename = "hold.reminded")]
    HoldReminded,
    /// A task is completed.
    #[serde(rename = "task.completed")]
    TaskCompleted,
    /// A task has failed.
    #[serde(rename = "task.failed")]
    TaskFailed,
    /// A task was stopped.
    #[serde(rename = "task.cancelled")]
    TaskCancelled,
}

impl Occurrence {
    /// All of them.
    pub const ALL: [Self; 5] = [
        Self::HoldOpened,
        Self::HoldReminded,
        Self::TaskCompleted,
        Self::TaskFailed,
        Self::TaskCancelled,
    ];

    /// Gives the word used everywhere.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::HoldOpened => "hold.opened",
            Self::HoldReminded => "hold.reminded",
            Self::TaskCompleted => "task.completed",
            Self::TaskFailed => "task.failed",
            Self::TaskCancelled => "task.cancelled",
        }
    }
}

impl From<TaskOutcome> for Occurrence {
    fn from(outcome: TaskOutcome) -> Self {
        match outcome {
            TaskOutcome::Completed => Self::TaskCompleted,
            TaskOutcome::Failed => Self::TaskFailed,
            TaskOutcome::Cancelled => Self::TaskCancelled,
        }
    }
}

/// What a message says; the task is whose outbox it stands in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    /// What has happened.
    pub occurrence: Occurrence,
    /// When.
    pub at: Time,
    /// The number of the event that says so.
    pub sequence: u64,
    /// What the task is for.
    pub kind: TaskKind,
    /// Its goal.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub goal: String,
    /// Why it has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<NotifiedHold>,
}

/// A hold that waits for a person.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotifiedHold {
    /// The step; none: the task itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<StepId>,
    /// Why it is held.
    pub reason: HoldReason,
    /// The same in words.
    pub message: String,
    /// Who can end it.
    pub asked: Vec<Principal>,
    /// When it ends by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Time>,
}

/// Says what is to be told of the events of one commit, which have their numbers. A task that
/// another one runs tells that one of its end, and nobody else.
pub fn notifications(view: &View, events: &[Event]) -> Result<Vec<Notification>, DecideError> {
    let mut all = Vec::new();
    for event in events {
        let (occurrence, hold) = match &event.change {
            Change::StepHeld { step, hold } if needs_person(hold) => {
                let occurrence = match hold.reminders {
                    0 => Occurrence::HoldOpened,
                    _ => Occurrence::HoldReminded,
                };
                (occurrence, Some((Some(step), hold)))
            }
            Change::TaskHeld { hold } => (Occurrence::HoldOpened, Some((None, hold))),
            Change::TaskEnded { ending, .. } if !view.header()?.is_child => {
                (Occurrence::from(*ending), None)
            }
            _ => continue,
        };
        view.require([Key::Meta])?;
        let meta = view.meta()?;
        let hold = hold.map(|(step, hold)| notified(view, step, hold)).transpose()?;
        all.push(Notification {
            occurrence,
            at: event.at,
            sequence: event.sequence,
            kind: meta.kind.clone(),
            goal: goal(view)?,
            failure: match occurrence {
                Occurrence::TaskFailed => view.header()?.failure.clone(),
                _ => None,
            },
            hold,
        });
    }
    Ok(all)
}

/// Gives the goal of now; most tasks end without a look at who owns them.
fn goal(view: &View) -> Result<String, DecideError> {
    if !view.header()?.has_new_goal {
        return Ok(view.meta()?.goal.clone());
    }
    view.require([Key::Owner])?;
    Ok(view.owner()?.goal(view.meta()?).to_owned())
}

fn needs_person(hold: &Hold) -> bool {
    hold.reason.class() == HoldClass::Blocked
        || matches!(hold.reason, HoldReason::Approval | HoldReason::Input)
}

fn notified(view: &View, step: Option<&StepId>, hold: &Hold) -> Result<NotifiedHold, DecideError> {
    let asked = match hold.asked.is_empty() {
        true => {
            view.require([Key::Owner])?;
            let operators = view.meta()?.operators.iter().cloned();
            [view.owner()?.owner].into_iter().chain(operators).collect()
        }
        false => hold.asked.clone(),
    };
    Ok(NotifiedHold {
        step: step.cloned(),
        reason: hold.reason,
        message: hold.message.clone(),
        asked,
        expires_at: hold.due,
    })
}
