//! What a task stores about a mailbox: the turn that it is, and the messages that it has received.

use serde::{Deserialize, Serialize};

use super::{Header, Phase, is_zero};
use crate::ids::{StepId, TaskId};
use crate::time::Time;

/// Identifies a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageRef {
    pub mailbox: TaskId,
    pub number: u64,
    /// Numbers start again when an empty mailbox has been deleted.
    pub sent_at: Time,
}

/// A conversation's state: a whole value and the patches that follow it, by record number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub struct StateVersion {
    pub first: u64,
    pub last: u64,
}

/// Marks a task as a turn of a conversation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    pub mailbox: TaskId,
    /// The number of the message that it answers.
    pub number: u64,
    /// The state that it starts with. `None` for the initial one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<StateVersion>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub rewinds: u32,
    /// Its calls that have read or changed the conversation, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<(StepId, TurnCall)>,
    /// The reason of a stop that takes effect once its code has received the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_stop: Option<String>,
    /// True if it has ended without saving its state, and has listed its effects as outstanding.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unsaved: bool,
}

/// A recorded value that connects a function to its conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TurnCall {
    /// Returns the state.
    State,
    /// Returns the messages with these numbers.
    Messages { after: u64, through: u64 },
    /// Records a patch of the state.
    Save,
}

impl Turn {
    /// Returns the number of the last message that it has consumed.
    pub fn cursor(&self) -> u64 {
        self.last_read().map_or(self.number, |(_, through)| through)
    }

    pub(crate) fn last_read(&self) -> Option<(&StepId, u64)> {
        self.calls.iter().rev().find_map(|(step, call)| match call {
            TurnCall::Messages { through, .. } => Some((step, *through)),
            TurnCall::State | TurnCall::Save => None,
        })
    }

    /// Returns its latest call of a kind.
    pub fn call(&self, kind: TurnCall) -> Option<&StepId> {
        self.calls.iter().rfind(|(_, call)| *call == kind).map(|(step, _)| step)
    }
}

impl Header {
    pub fn turn(&self) -> Option<&Turn> {
        self.lineage().turn.as_deref()
    }

    /// Returns the turn while its rewind may have to move the conversation back. During its
    /// cleanup, it collects only the effects of its own child tasks.
    pub fn rewinding_turn(&self) -> Option<&Turn> {
        let is_cleaning_up = matches!(self.phase, Phase::Finally { .. });
        self.turn().filter(|_| self.lineage().is_collecting && !is_cleaning_up)
    }
}
