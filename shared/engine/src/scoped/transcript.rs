//! Reads the messages, chunks and results of a scope, without those that a retry or rewind has
//! replaced.

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::ids::TaskId;
use standfast_domain::queries::results::ResultStatus;
use standfast_domain::rules::permissions::scoped::TokenScope;
use standfast_domain::state::event::Change;
use standfast_domain::state::record::{Header, Key, TaskState};

use super::{ScopeTarget, ScopedCaller};
use crate::blobs::BlobStore;
use crate::mailboxes::stream::{ConversationItem, Cursor};
use crate::queries::events::read_events;
use crate::queries::records::{TaskRecords, payload_value};
use crate::streams::{StreamItem, end_id, read_stream, without_end};
use crate::{Engine, RequestError};

/// The events of a task's log that are searched for a rewind at a time.
const EVENTS_PER_READ: u64 = 500;

/// A reader's position.
#[derive(Clone, Debug, PartialEq)]
pub enum Transcript {
    Conversation(Cursor),
    /// `None` before the first read.
    Task(Option<TaskCursor>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct TaskCursor {
    /// The generation that is being read.
    task: TaskId,
    /// The reader knows of all rewinds before this event of the log.
    sequence: u64,
    /// The last event of the generation's stream.
    event: u64,
}

pub struct TranscriptEvent {
    /// The position after it.
    pub id: String,
    /// The number of its message or generation.
    pub turn: u64,
    pub item: ConversationItem,
    /// Set for the end of a task that has completed.
    pub result: Option<Value>,
}

impl Transcript {
    /// Starts after the event with an ID, or else at the message `from`.
    pub fn open(caller: &ScopedCaller, after: Option<&str>, from: u64) -> Option<Self> {
        Some(match (&caller.grant.scope, after) {
            (TokenScope::Conversation { .. }, None) => Self::Conversation(Cursor::at(from)),
            (TokenScope::Conversation { .. }, Some(id)) => Self::Conversation(Cursor::parse(id)?),
            (_, None) => Self::Task(None),
            (_, Some(id)) => Self::Task(Some(TaskCursor::parse(id)?)),
        })
    }

    /// Reads the next events. There may be more if the position has changed.
    #[boxed]
    pub async fn read(
        &mut self,
        engine: &Engine,
        blobs: &BlobStore,
        caller: &ScopedCaller,
        target: &ScopeTarget,
    ) -> Result<Vec<TranscriptEvent>, RequestError> {
        let (task, mut events) = match (self, &target.task) {
            (Self::Conversation(cursor), _) => read_turns(engine, caller, cursor).await?,
            (Self::Task(cursor), Some(latest)) => {
                let cursor = cursor.get_or_insert_with(|| TaskCursor::start(latest));
                (Some(cursor.task.clone()), cursor.read(engine, latest).await?)
            }
            (Self::Task(_), None) => return Ok(Vec::new()),
        };
        let Some(task) = task else { return Ok(events) };
        remove_replaced(engine, &task, &mut events).await?;
        if let Some(last) = events.last_mut()
            && let ConversationItem::Turn(StreamItem::End(TaskState::Completed)) = last.item
            && let ResultStatus::Completed(output) = engine.task_result(&task).await?.status
        {
            last.result = Some(payload_value(blobs, output).await?);
        }
        Ok(events)
    }
}

async fn read_turns(
    engine: &Engine,
    caller: &ScopedCaller,
    cursor: &mut Cursor,
) -> Result<(Option<TaskId>, Vec<TranscriptEvent>), RequestError> {
    let mut progress = cursor.read(engine, &caller.conversation()?).await?;
    if let [(_, ConversationItem::Message(_), after)] = &mut progress.events[..] {
        cursor.restart_turn();
        *after = *cursor;
    }
    let events = progress.events.into_iter().map(|(turn, item, after)| TranscriptEvent {
        id: after.to_string(),
        turn,
        item,
        result: None,
    });
    Ok((progress.task, events.collect()))
}

async fn remove_replaced(
    engine: &Engine,
    task: &TaskId,
    events: &mut Vec<TranscriptEvent>,
) -> Result<(), RequestError> {
    let mut keys = Vec::new();
    for event in &*events {
        if let ConversationItem::Turn(StreamItem::Chunk(step, ..)) = &event.item
            && !keys.contains(&Key::Step(step.clone()))
        {
            keys.push(Key::Step(step.clone()));
        }
    }
    if !keys.is_empty() {
        let view = engine.view(task, &keys).await?;
        events.retain(|event| match &event.item {
            ConversationItem::Turn(StreamItem::Chunk(step, attempt, _)) => {
                view.step(step).is_ok_and(|state| state.shows_chunks_of(*attempt))
            }
            _ => true,
        });
    }
    Ok(())
}

impl TaskCursor {
    fn start(of: &TaskRecords) -> Self {
        Self { task: of.task.clone(), sequence: of.header.next_event, event: 0 }
    }

    fn parse(id: &str) -> Option<Self> {
        let [task, sequence, event] = Vec::from_iter(id.split('.'))[..] else { return None };
        let task = TaskId::parse(task).ok()?;
        Some(Self { task, sequence: sequence.parse().ok()?, event: event.parse().ok()? })
    }

    fn event(&self, header: &Header, item: ConversationItem) -> TranscriptEvent {
        let id = format!("{}.{}.{}", self.task, self.sequence, self.event);
        let turn = header.lineage().chain.as_ref().map_or(1, |chain| chain.generation);
        TranscriptEvent { id, turn, item, result: None }
    }

    async fn read(
        &mut self,
        engine: &Engine,
        latest: &TaskRecords,
    ) -> Result<Vec<TranscriptEvent>, RequestError> {
        let header = match self.generation(engine, latest).await? {
            Some(header) if !self.was_rewound(engine, &header).await? => header,
            _ => {
                *self = Self::start(latest);
                return Ok(vec![self.event(&latest.header, ConversationItem::Rewind)]);
            }
        };
        let mut events = Vec::new();
        for (id, item) in read_stream(engine, &self.task, without_end(self.event)).await? {
            match (&item, header.continued()) {
                // The end is newer than the header, whose change has a notice of its own.
                (StreamItem::End(_), _) if !header.state.is_final() => break,
                (StreamItem::End(_), Some(next)) if self.task != latest.task => {
                    *self = Self { task: next.task.clone(), sequence: 0, event: 0 };
                    break;
                }
                (StreamItem::End(_), _) if self.event == end_id(id) => break,
                (StreamItem::End(_), _) => self.event = end_id(id),
                _ => self.event = id,
            }
            events.push(self.event(&header, ConversationItem::Turn(item)));
        }
        Ok(events)
    }

    /// Returns the header of its task, if that is in the scope. The client has chosen the cursor.
    async fn generation(
        &self,
        engine: &Engine,
        latest: &TaskRecords,
    ) -> Result<Option<Header>, RequestError> {
        if self.task == latest.task {
            return Ok(Some(latest.header.clone()));
        }
        let chain =
            |it: &Header| it.lineage().chain.as_ref().map(|it| (it.first.clone(), it.created_at));
        let header = engine.read_header(&self.task).await?;
        Ok(header.filter(|it| {
            it.lineage().superseded.is_none()
                && chain(it).is_some()
                && chain(it) == chain(&latest.header)
        }))
    }

    async fn was_rewound(
        &mut self,
        engine: &Engine,
        header: &Header,
    ) -> Result<bool, RequestError> {
        let unread = std::mem::replace(&mut self.sequence, header.next_event)..header.next_event;
        if header.round > 1 {
            for from in unread.clone().step_by(EVENTS_PER_READ as usize) {
                let count = EVENTS_PER_READ.min(unread.end - from);
                let events = read_events(engine, &self.task, from, count).await?;
                if events
                    .iter()
                    .any(|it| matches!(it.change, Change::TaskRewound(_) | Change::StepsRewound(_)))
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
