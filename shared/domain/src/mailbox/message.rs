//! The record of one message.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ids::{Principal, StepId, TaskId};
use crate::plan::{Plan, StepPlan};
use crate::rules::Submission;
use crate::rules::permissions::Groups;
use crate::state::ceiling::Ceiling;
use crate::state::record::is_zero_u64;
use crate::time::{Span, Time};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Message {
    /// The deduplication ID.
    pub id: String,
    pub sent_by: Principal,
    pub sent_at: Time,
    pub payload: Value,
    /// The size of a large payload. It has a record of its own, and `payload` is stored as null.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub large_bytes: u64,
    /// `None` in a conversation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<SignalTerms>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Box<Start>>,
    pub status: MessageStatus,
    /// When it was last handled completely.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settled_at: Option<Time>,
    /// The task that has received it, or for which it waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskId>,
    /// Whether it has started that task.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_started: bool,
    /// The tasks that were given the signal, but returned without reading it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub returned_by: Vec<TaskId>,
    /// Why a signal has not reached a task that waits for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// Set if its turn is to stop, or has stopped. A rewind does not reverse that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<TurnStop>,
    /// The first state record that its turn needs.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub state_from: u64,
    /// The ID of the last stream event before its turn was rewound.
    #[serde(default, skip_serializing_if = "is_zero_u64")]
    pub stream_from: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MessageStatus {
    Waiting,
    /// A wait has received it, or it has started a turn.
    Delivered,
    /// The turn of an earlier message has taken it.
    Steered,
    /// No task received it in time.
    Expired,
    /// Its conversation was closed before its turn.
    Discarded,
}

impl MessageStatus {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Delivered => "delivered",
            Self::Steered => "steered",
            Self::Expired => "expired",
            Self::Discarded => "discarded",
        }
    }
}

/// Which waits may receive a signal, and until when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignalTerms {
    pub name: String,
    pub expires_at: Time,
    /// The principal whose tasks may receive it. `None`: the sender.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<Principal>,
    /// The sender's role and groups when it was sent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_from_admin: bool,
    pub groups: Groups,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnStop {
    pub by: Principal,
    /// Empty if none was given.
    pub reason: String,
}

/// The validated task that a message may start.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Start {
    pub plan: Plan,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ceiling: Option<Ceiling>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    templated: BTreeSet<StepId>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    named_in_if: BTreeMap<StepId, BTreeSet<StepId>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    traceparent: Option<String>,
    retention: Span,
}

impl From<Submission> for Start {
    fn from(submission: Submission) -> Self {
        let Submission { plan, ceiling, templated, named_in_if, traceparent, retention, .. } =
            submission;
        let plan = Plan { idempotency_key: submission.idempotency_key, ..plan };
        let ceiling = Some(ceiling).filter(|it| *it != Ceiling::default());
        Self { plan, ceiling, templated, named_in_if, traceparent, retention }
    }
}

impl Message {
    /// Returns the ID of the turn that it starts. After a rewind, it follows the replaced one.
    pub fn turn_id(&self, mailbox: &TaskId) -> TaskId {
        TaskId::child(mailbox, ["~turn", self.task.as_ref().map_or("", TaskId::as_str), &self.id])
    }

    /// Returns the ID of the receiver that it starts for `owner`, if that has no idempotency key.
    pub fn receiver_id(&self, mailbox: &TaskId, owner: &Principal) -> TaskId {
        let mut id = TaskId::child(mailbox, ["~receiver", &self.id]).placed_for(owner);
        while self.returned_by.contains(&id) {
            id = id.alternative();
        }
        id
    }

    pub fn new(id: String, sent_by: Principal, sent_at: Time, payload: Value) -> Self {
        Self {
            id,
            sent_by,
            sent_at,
            large_bytes: crate::json::large_bytes(&payload),
            payload,
            signal: None,
            start: None,
            status: MessageStatus::Waiting,
            settled_at: None,
            task: None,
            has_started: false,
            returned_by: Vec::new(),
            note: None,
            stop: None,
            state_from: 0,
            stream_from: 0,
        }
    }

    /// Returns true if the task that it starts has marked sensitive values.
    pub fn is_sensitive(&self) -> bool {
        self.start.iter().flat_map(|start| &start.plan.steps).any(StepPlan::is_sensitive)
    }

    /// Returns the submission of the task that it starts.
    pub fn submission(&self) -> Option<Submission> {
        let Start { mut plan, ceiling, templated, named_in_if, traceparent, retention } =
            *self.start.clone()?;
        if self.signal.is_none() {
            plan.input = serde_json::json!({ "message": self.payload });
        }
        Some(Submission {
            sha256: crate::canonical::digest_of(&plan),
            idempotency_key: plan.idempotency_key.clone(),
            plan,
            plan_dir: None,
            submitted_by: self.sent_by.clone(),
            parent: None,
            ceiling: ceiling.unwrap_or_default(),
            retention,
            templated,
            named_in_if,
            traceparent,
            inherited: None,
            outgoing: BTreeMap::new(),
            result_to: None,
            prewritten: false,
        })
    }
}
