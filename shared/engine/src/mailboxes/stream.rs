//! Reads the streams of a conversation's turns as one.

use std::fmt;

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::TaskId;
use standfast_domain::mailbox::{Message, MessageStatus};

use super::queries::{ConversationDetails, ConversationRef};
use crate::streams::{StreamItem, read_stream};
use crate::{Engine, RequestError};

/// The position after an event. Its string form is the event's ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The number of rewinds that the reader knows of. `None` before its first read.
    rewinds: Option<u64>,
    /// The message that is being read. 0: the first one since the conversation was last closed.
    pub number: u64,
    /// The last event of its turn's own stream. `None` before the message itself.
    event: Option<u64>,
}

#[derive(Clone, Debug)]
pub enum ConversationItem {
    /// A message starts a turn, has steered the previous one, or was discarded.
    Message(Box<Message>),
    Turn(StreamItem),
    /// This turn and all later ones run again.
    Rewind,
    /// The conversation was closed after this message.
    Closed,
}

impl ConversationItem {
    /// Returns the type of its event.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Message(_) => "message",
            Self::Turn(StreamItem::Chunk(..)) => "chunk",
            Self::Turn(StreamItem::Retry(..)) => "retry",
            Self::Turn(StreamItem::End(_)) => "end",
            Self::Turn(StreamItem::Gap) => "gap",
            Self::Rewind => "rewind",
            Self::Closed => "closed",
        }
    }
}

/// Some events, each with its message's number and the cursor after it.
#[derive(Debug, Default)]
pub struct Progress {
    pub events: Vec<(u64, ConversationItem, Cursor)>,
    /// The task whose stream has the next event, if a turn is running.
    pub task: Option<TaskId>,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.rewinds.unwrap_or(0), self.number)?;
        self.event.map_or(Ok(()), |event| write!(f, ".{event}"))
    }
}

impl Cursor {
    /// Stands for the end of a turn's stream. No event has this ID.
    const ENDED: Option<u64> = Some(1);

    pub fn at(number: u64) -> Self {
        Self { number, ..Self::default() }
    }

    /// Reads the turn that has just begun from its first chunk, even if it was rewound.
    pub(crate) fn restart_turn(&mut self) {
        if self.event != Self::ENDED {
            self.event = Some(0);
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let parts: Vec<u64> = text.split('.').map(|it| it.parse().ok()).collect::<Option<_>>()?;
        let ([rewinds, number] | [rewinds, number, _]) = parts[..] else { return None };
        Some(Self { rewinds: Some(rewinds), number, event: parts.get(2).copied() })
    }

    /// Reads the next events, and moves behind them.
    #[boxed]
    pub async fn read(
        &mut self,
        engine: &Engine,
        of: &ConversationRef,
    ) -> Result<Progress, RequestError> {
        let (found, mut progress) = (of.read(engine).await?, Progress::default());
        let Some((found, conversation)) =
            found.as_ref().and_then(|it| Some((it, it.mailbox.conversation()?)))
        else {
            return Ok(progress);
        };
        let seen = self.rewinds.replace(conversation.rewinds).unwrap_or(conversation.rewinds);
        if self.number == 0 {
            self.number = (conversation.closed_through() + 1).max(found.mailbox.first);
        }
        let (number, is_last) = (self.number, self.number + 1 == found.mailbox.next);
        let is_closed = number == conversation.closed_through();
        let (number, item, next) = match conversation.rewound_since(seen).filter(|it| *it <= number)
        {
            Some(turn) => (turn, ConversationItem::Rewind, turn),
            None if !(found.mailbox.first..=found.mailbox.next).contains(&number) => {
                (number, ConversationItem::Turn(StreamItem::Gap), found.mailbox.first)
            }
            None if self.event == Self::ENDED && is_closed => {
                (number, ConversationItem::Closed, number + 1)
            }
            // It may yet be closed after this message.
            None if self.event == Self::ENDED && is_last => return Ok(progress),
            None => return self.read_message(engine, found).await,
        };
        (self.number, self.event) = (next, None);
        progress.events.push((number, item, *self));
        Ok(progress)
    }

    async fn read_message(
        &mut self,
        engine: &Engine,
        found: &ConversationDetails,
    ) -> Result<Progress, RequestError> {
        if self.event == Self::ENDED {
            (self.number, self.event) = (self.number + 1, None);
        }
        let (message, mut events) =
            (found.statuses(engine, self.number, 1).await?.pop(), Vec::new());
        let Some((number, message)) = message.filter(|(_, it)| it.status != MessageStatus::Waiting)
        else {
            return Ok(Progress::default());
        };
        let task = message.task.clone().filter(|_| message.status == MessageStatus::Delivered);
        let (Some(own), Some(after)) = (&task, self.event) else {
            let message = engine.with_values(&found.mailbox.address.id(), number, message).await?;
            let Some(message) = message else { return Ok(Progress::default()) };
            self.event = task.as_ref().map_or(Self::ENDED, |_| Some(message.stream_from));
            events.push((number, ConversationItem::Message(Box::new(message)), *self));
            return Ok(Progress { events, task });
        };
        let items = match read_stream(engine, own, after).await {
            // The turn has been deleted.
            Err(RequestError::Hidden(_)) => vec![(Self::ENDED, StreamItem::Gap)],
            items => items?.into_iter().map(|(id, item)| (Some(id), item)).collect(),
        };
        for (id, item) in items {
            self.event = if matches!(item, StreamItem::End(_)) { Self::ENDED } else { id };
            events.push((number, ConversationItem::Turn(item), *self));
        }
        Ok(Progress { events, task })
    }
}
