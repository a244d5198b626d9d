//! Notifications that a task needs attention or has ended. Each is derived from one event and sent
//! through the outbox.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::DecideError;
use crate::ids::TaskId;
use crate::ids::{Principal, StepId, TaskKind};
use crate::masking::{MASK, SensitiveData};
use crate::state::event::{Change, Event};
use crate::state::hold::{Hold, HoldClass, HoldReason};
use crate::state::outcome::Payload;
use crate::state::record::{Key, TaskOutcome};
use crate::state::view::View;
use crate::time::Time;

/// The type of a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Occurrence {
    /// A hold needs attention.
    #[serde(rename = "hold.opened")]
    HoldOpened,
    /// A reminder that a hold still needs attention.
    #[serde(rename = "hold.reminded")]
    HoldReminded,
    #[serde(rename = "task.completed")]
    TaskCompleted,
    #[serde(rename = "task.failed")]
    TaskFailed,
    /// A task was cancelled.
    #[serde(rename = "task.cancelled")]
    TaskCancelled,
}

impl Occurrence {
    pub const ALL: [Self; 5] = [
        Self::HoldOpened,
        Self::HoldReminded,
        Self::TaskCompleted,
        Self::TaskFailed,
        Self::TaskCancelled,
    ];

    /// Returns the name used in storage and in the API.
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

/// The content of a notification. Its task is the one whose outbox holds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    pub occurrence: Occurrence,
    pub at: Time,
    /// The sequence number of the event that caused it.
    pub sequence: u64,
    pub kind: TaskKind,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub goal: String,
    /// The task's business key, or else its idempotency key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<crate::ids::Tenant>,
    /// Whether the task has marked sensitive values.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sensitive: bool,
    /// The generation that continues a completed one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continued_as: Option<TaskId>,
    /// Set if the task publishes its result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<PublishedResult>,
    /// Why the task failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<NotifiedHold>,
}

impl Notification {
    /// Returns true if it may contain arguments or results.
    pub fn quotes_values(&self) -> bool {
        self.is_sensitive || self.result.is_some() || self.failure.is_some() || self.hold.is_some()
    }

    pub fn mask(&mut self, data: &SensitiveData) {
        // The task may have been deleted since, and its values with it.
        let is_unknown = self.is_sensitive && data.is_empty();
        for text in self.failure.iter_mut().chain(self.hold.as_mut().map(|it| &mut it.message)) {
            if !data.mask_message(text) && is_unknown {
                *text = MASK.to_owned();
            }
        }
        if let Some(PublishedResult::Value(value)) = &mut self.result
            && !data.values.mask_value("result", value)
            && is_unknown
        {
            *value = MASK.into();
        }
        let masker = data.masker();
        for text in self.labels.values_mut().chain(&mut self.key).chain([&mut self.goal]) {
            masker.mask_text(text);
        }
    }
}

/// The largest result in an event. Each subscriber and webhook stores a copy.
const RESULT_BYTES_MAX: usize = 64 * 1024;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PublishedResult {
    Value(serde_json::Value),
    TooLarge,
}

impl From<Payload> for PublishedResult {
    fn from(result: Payload) -> Self {
        match result {
            Payload::Inline(value) if value.to_string().len() <= RESULT_BYTES_MAX => {
                Self::Value(value)
            }
            Payload::Inline(_) | Payload::Blob { .. } => Self::TooLarge,
        }
    }
}

/// A hold that needs attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotifiedHold {
    /// `None` for a hold of the task itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<StepId>,
    pub reason: HoldReason,
    /// A human-readable explanation.
    pub message: String,
    /// The principals who may resolve it.
    pub asked: Vec<Principal>,
    /// When it ends automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Time>,
}

/// Returns the notifications for a commit's events, which must already be numbered. A child task
/// reports its end only to its parent.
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
            key: meta.flow.task_key().or(meta.idempotency_key.as_ref()).cloned(),
            labels: view.labels()?,
            tenant: meta.submitted_by.tenant(),
            continued_as: view.header()?.continued().map(|it| it.task.clone()),
            is_sensitive: view.header()?.sensitive_in.is_some(),
            result: None,
            failure: match occurrence {
                Occurrence::TaskFailed => view.header()?.failure.clone(),
                _ => None,
            },
            hold,
        });
    }
    Ok(all)
}

/// Returns the current goal. The owner record is loaded only if the goal was amended, which is
/// rare.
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
    let approvers = match hold.asked.is_empty() {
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
        asked: approvers,
        expires_at: hold.due,
    })
}
