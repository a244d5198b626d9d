//! Reads the state of a conversation.

use serde::Deserialize;
use serde_json::Value;

use super::View;
use crate::error::{CommandRejection, DecideError};
use crate::ids::TaskId;
use crate::patch::Patch;
use crate::state::record::{Key, Record, StateVersion, Turn};

impl View {
    pub(crate) fn edit_turn(&mut self, edit: impl FnOnce(&mut Turn)) -> Result<(), DecideError> {
        self.edit_lineage(|it| it.turn.as_deref_mut().map_or((), edit))
    }

    /// Returns the state that the task's turn starts with, unless that is the initial one.
    pub fn turn_state(&self) -> Result<Option<Value>, DecideError> {
        let Some(turn) = self.header()?.turn() else { return Ok(None) };
        turn.state.map(|version| self.conversation_state(&turn.mailbox, version)).transpose()
    }

    pub fn conversation_state(
        &self,
        mailbox: &TaskId,
        version: StateVersion,
    ) -> Result<Value, DecideError> {
        let mut keys =
            (version.first..=version.last).map(|it| self.key_of(mailbox, Key::State(it)));
        self.require(keys.clone())?;
        keys.try_fold(Value::Null, |state, key| {
            let patch = match self.get(&key)? {
                Some(Record::Value(patch)) => {
                    Patch::deserialize(patch).map_err(|it| it.to_string())
                }
                _ => Err("it has been deleted".to_owned()),
            };
            patch.and_then(|patch| patch.apply(state)).map_err(|why| {
                CommandRejection::InvalidCall(format!(
                    "the conversation's state cannot be read: {why}"
                ))
                .into()
            })
        })
    }
}
