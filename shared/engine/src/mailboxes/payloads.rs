//! Keeps the values of a large message in a record of their own.
//!
//! A message is rewritten whenever its status changes, and read in pages. Neither should move
//! megabytes.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use standfast_domain::commit::Scope;
use standfast_domain::ids::TaskId;
use standfast_domain::json::{VALUE_BYTES_MAX, large_bytes};
use standfast_domain::mailbox::Message;

use crate::{Engine, EngineError};

/// A page of messages ends once its large ones reach this size.
pub(super) const PAGE_FULL_BYTES: u64 = VALUE_BYTES_MAX as u64;

pub(super) fn field(number: u64) -> String {
    format!("payload/{number}")
}

#[derive(Serialize, Deserialize)]
pub(super) struct LargeValues {
    payload: Value,
    /// The input of the task that the message may start.
    input: Value,
}

impl LargeValues {
    /// Measures a whole message, and removes its values if they are large.
    pub fn take(message: &mut Message) -> Option<Self> {
        let input = message.start.as_mut().map(|start| &mut start.plan.input);
        message.large_bytes =
            large_bytes(&message.payload) + input.as_deref().map_or(0, large_bytes);
        (message.large_bytes > 0).then(|| Self {
            payload: message.payload.take(),
            input: input.map(Value::take).unwrap_or_default(),
        })
    }

    pub fn restore(self, message: &mut Message) {
        message.payload = self.payload;
        if let Some(start) = &mut message.start {
            start.plan.input = self.input;
        }
    }
}

impl Engine {
    /// Adds its values to a stored message. Returns `None` if it has been deleted since.
    pub(super) async fn with_values(
        &self,
        mailbox: &TaskId,
        number: u64,
        mut message: Message,
    ) -> Result<Option<Message>, EngineError> {
        if message.large_bytes > 0 {
            let scope = Scope::Task(mailbox.clone());
            let (values, _) = self.load_shared::<LargeValues>(scope, &field(number)).await?;
            let Some(values) = values else { return Ok(None) };
            values.restore(&mut message);
        }
        Ok(Some(message))
    }

    /// Adds their values to as many messages as fit into a page.
    pub(super) async fn page_with_values(
        &self,
        mailbox: &TaskId,
        messages: impl IntoIterator<Item = (u64, Message)>,
    ) -> Result<Vec<(u64, Message)>, EngineError> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        for (number, message) in messages {
            if bytes >= PAGE_FULL_BYTES {
                break;
            }
            bytes += message.large_bytes;
            page.extend(self.with_values(mailbox, number, message).await?.map(|it| (number, it)));
        }
        Ok(page)
    }
}
