//! Prepares the calls with which a turn reads and changes its conversation.

use async_recursion::async_recursion as boxed;
use serde::Deserialize;
use serde_json::{Value, json};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::TaskId;
use standfast_domain::json::OUTPUT_INLINE_BYTES_MAX;
use standfast_domain::patch::Patch;
use standfast_domain::state::record::TurnCall;
use standfast_expressions::json_bytes;

use crate::{Engine, EngineError};

impl Engine {
    /// Returns the value that a call records. For messages, it also fills in their numbers.
    #[boxed]
    pub(crate) async fn turn_value(
        &self,
        task: &TaskId,
        call: &mut TurnCall,
        sent: Value,
    ) -> Result<Value, EngineError> {
        match call {
            TurnCall::State => Ok(Value::Null),
            TurnCall::Save => match Patch::deserialize(&sent) {
                // Each part can be used once, so that a state grows only by what is sent.
                Ok(patch) if patch.copies.iter().all(|it| it.from.is_none()) => Ok(json!(patch)),
                _ => Err(CommandRejection::InvalidCall(
                    "expected a patch without `from` as the state".to_owned(),
                )
                .into()),
            },
            TurnCall::Messages { after, through } => {
                let header = self.read_header(task).await?;
                let Some(turn) = header.as_ref().and_then(|it| it.turn()) else {
                    return Ok(json!([]));
                };
                (*after, *through) = (turn.cursor(), turn.cursor());
                let mailbox = self.read_mailbox(&turn.mailbox).await?;
                let found = mailbox.as_ref().and_then(|it| Some((it.conversation()?, it.next)));
                let found =
                    found.filter(|(it, _)| it.open_turn().is_some_and(|open| open.task == *task));
                let Some((conversation, end)) = found else { return Ok(json!([])) };
                let (mut taken, mut bytes) = (Vec::new(), 0);
                let end = end.min(turn.number + 1 + standfast_domain::mailbox::WAITING_MAX as u64);
                for (number, message) in self.read_messages(&turn.mailbox, *after + 1..end).await? {
                    if bytes > OUTPUT_INLINE_BYTES_MAX || !conversation.may_steer(&message) {
                        break;
                    }
                    let message = self.with_values(&turn.mailbox, number, message).await?;
                    let Some(message) = message else { break };
                    let encoding =
                        message.start.and_then(|mut it| it.plan.steps[0].encoding.take());
                    (bytes, *through) = (bytes + json_bytes(&message.payload), number);
                    let message = message.payload;
                    taken.push(
                        json!({ "number": number, "message": message, "encoding": encoding }),
                    );
                }
                Ok(Value::Array(taken))
            }
        }
    }
}
