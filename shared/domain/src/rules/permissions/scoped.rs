//! The content of a scoped token. The token is signed, and is not stored.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::delegation::Delegation;
use super::{Identity, Permission};
use crate::ids::{Principal, StepId, TaskId};
use crate::state::hold::{Answer, Hold, HoldReason};
use crate::time::{Span, Time};

/// What the holder of a scoped token may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Capability {
    /// Read the state and the published values.
    Read,
    /// Follow those, and also messages, chunks and results.
    Stream,
    /// Send messages to a conversation, or the listed signals to a task.
    Send,
    Stop,
    /// See and answer the requests that address its user.
    Answer,
    /// Also change the input that it approves.
    Modify,
}

impl Capability {
    pub const ALL: [Self; 6] =
        [Self::Read, Self::Stream, Self::Send, Self::Stop, Self::Answer, Self::Modify];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Stream => "stream",
            Self::Send => "send",
            Self::Stop => "stop",
            Self::Answer => "answer",
            Self::Modify => "modify",
        }
    }
}

/// What a scoped token is for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TokenScope {
    /// A task with its descendants and continuations.
    Task {
        task: TaskId,
        /// When the task was created. A later task can have the same ID.
        at: Time,
        /// The names of the signals that may be sent.
        signals: BTreeSet<String>,
    },
    Conversation {
        name: String,
        key: String,
        owner: Option<String>,
        /// The options of the turns that its messages start.
        options: Map<String, Value>,
    },
    /// One approval or input request.
    Request { task: TaskId, step: StepId, id: String },
}

impl TokenScope {
    /// Returns the default and the longest lifetime. A link waits in an inbox, whereas a page can
    /// ask for a new token.
    pub fn lifetimes(&self) -> (Span, Span) {
        const DAY: u64 = 24 * 60 * 60;
        match self {
            Self::Request { .. } => (Span::from_secs(7 * DAY), Span::from_secs(30 * DAY)),
            _ => (Span::from_secs(15 * 60), Span::from_secs(DAY)),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScopedGrant {
    /// The back end, without a tenant.
    pub issuer: Principal,
    /// The ID of the back end's token, unless it needed none.
    pub token: Option<String>,
    #[serde(flatten)]
    pub delegation: Delegation,
    pub scope: TokenScope,
    pub can: BTreeSet<Capability>,
    pub expires_at: Time,
}

impl ScopedGrant {
    /// Returns the identity of its holder, who never has more permissions than the issuer has now.
    pub fn identity(&self, issuer: Identity) -> Option<Identity> {
        let has_link = matches!(self.scope, TokenScope::Request { .. });
        let holder = Identity { has_link, ..issuer }.delegated(&self.delegation).ok();
        holder.filter(|it| it.has_permission(Permission::Delegate))
    }

    /// Returns true if the holder of a task's or conversation's token may see a request that
    /// addresses its identity. Without a user that identity is the back end's, whose approvals and
    /// groups are not the browser's.
    pub fn reaches(&self, hold: &Hold) -> bool {
        let is_for_anyone = hold.reason == HoldReason::Input && hold.asked.is_empty();
        !self.answers(hold.reason).is_empty() && (self.delegation.user.is_some() || is_for_anyone)
    }

    /// Returns the answers that its holder may give. None of them is an operator's.
    pub fn answers(&self, reason: HoldReason) -> &'static [Answer] {
        match reason {
            _ if !self.can.contains(&Capability::Answer) => &[],
            HoldReason::Approval if self.can.contains(&Capability::Modify) => {
                &[Answer::Approve, Answer::Modify, Answer::Reject]
            }
            HoldReason::Approval => &[Answer::Approve, Answer::Reject],
            HoldReason::Input => &[Answer::Respond, Answer::Reject],
            _ => &[],
        }
    }
}
