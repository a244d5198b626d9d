//! Reads a task's event log.

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::Scope;
use standfast_domain::ids::TaskId;
use standfast_domain::state::event::{Event, decode_event};
use standfast_domain::state::record::{Key, Record};

use crate::ports::StoreError;
use crate::queries::records::read_record;
use crate::{Engine, EngineError, RequestError};

/// The result of polling an event log.
pub enum EventRead {
    /// New events.
    Events(Vec<Event>),
    /// There are no new events yet.
    NoneYet,
    /// The task has finished and all its events were read.
    Ended,
}

/// Reads up to `limit` events, starting with number `from`.
#[boxed]
pub async fn poll_events(
    engine: &Engine,
    task: &TaskId,
    from: u64,
    limit: usize,
) -> Result<EventRead, RequestError> {
    let Some(Record::Header(header)) = read_record(engine, task, Key::Header).await? else {
        return Ok(EventRead::Ended);
    };
    if header.next_event <= from {
        return Ok(if header.state.is_final() { EventRead::Ended } else { EventRead::NoneYet });
    }
    let events = read_events(engine, task, from, limit as u64).await?;
    Ok(if events.is_empty() { EventRead::NoneYet } else { EventRead::Events(events) })
}

pub(crate) async fn read_events(
    engine: &Engine,
    task: &TaskId,
    from: u64,
    limit: u64,
) -> Result<Vec<Event>, EngineError> {
    let scope = Scope::Task(task.clone());
    let stored = engine.store().read_events(&scope, from, limit as usize).await?;
    let decode = |(number, bytes): (u64, Vec<u8>)| {
        let stored = decode_event(number, &bytes);
        Ok(stored.map_err(|error| StoreError::Corrupt(error.to_string()))?.event)
    };
    (from..).zip(stored).map(decode).collect()
}
