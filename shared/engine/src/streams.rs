//! A task's stream: the chunks that its running steps emit for live display.
//!
//! Chunks are not task state. They are stored in numbered batches beside the task's records, and
//! the oldest batches are dropped.

use async_recursion::async_recursion as boxed;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use standfast_domain::commit::{Commit, Scope, StoredRecord};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::record::{Key, Record, TaskState};
use standfast_domain::state::view::Attempt;

use crate::ports::{LoadRequest, READ_RETRY_TIMEOUT};
use crate::queries::claim_guard::claim_version;
use crate::runtime::versioned;
use crate::{Engine, EngineError, RequestError, retry_on_conflict};

/// The maximum number of chunks in one request.
pub const CHUNKS_MAX: usize = 1_000;
/// The IDs reserved for each batch, so that an ID locates its batch: two markers and its chunks.
const IDS_PER_BATCH: u64 = 1_024;
/// The bytes of batches that a task keeps: many long model responses, but a bound on memory.
const KEPT_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The bytes that the store needs for a batch besides its content.
const BATCH_OVERHEAD_BYTES: u64 = 128;
/// The number of batches that are loaded at once, for reading or dropping.
const PAGE_BATCHES: u64 = 200;
/// The field of [`Extent`].
const EXTENT: &str = "stream";

/// The batches that exist: `first..next`.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Extent {
    first: u64,
    next: u64,
    bytes: u64,
}

/// How far a step has streamed.
#[derive(Default, Serialize, Deserialize)]
struct StepCursor {
    attempt: u32,
    chunks: u64,
}

#[derive(Serialize, Deserialize)]
struct Batch {
    step: StepId,
    attempt: u32,
    /// Whether an earlier attempt of the step has emitted the previous chunks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_retry: bool,
    /// Whether the worker dropped chunks before these.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    follows_gap: bool,
    chunks: Vec<Value>,
}

/// One event of a stream.
#[derive(Clone, Debug, PartialEq)]
pub enum StreamItem {
    /// An attempt of a step emitted a value.
    Chunk(StepId, u32, Value),
    /// This attempt replaces the step's earlier chunks.
    Retry(StepId, u32),
    /// Chunks were dropped.
    Gap,
    /// The task has ended.
    End(TaskState),
}

/// Returns an ID for the end of a stream, distinct from that of its last event. No event has it,
/// because a batch never fills the first of its IDs.
pub fn end_id(last: u64) -> u64 {
    last.saturating_add(1)
}

/// Converts an [`end_id`] to the ID of the last event. Other IDs are unchanged.
pub fn without_end(id: u64) -> u64 {
    id - u64::from(id % IDS_PER_BATCH == 1)
}

fn batch_field(number: u64) -> String {
    format!("stream/{number}")
}

fn size(bytes: &[u8]) -> u64 {
    bytes.len() as u64 + BATCH_OVERHEAD_BYTES
}

fn decode<T: DeserializeOwned>(stored: Option<&StoredRecord>) -> Result<Option<T>, EngineError> {
    Ok(stored.map(|it| versioned::decode(EXTENT, &it.bytes)).transpose()?)
}

/// Appends the chunks that an attempt emitted from `offset` on, and returns the next offset.
/// Idempotent. Even without chunks, a new attempt replaces those of the step's earlier attempts.
#[boxed]
pub async fn append_chunks(
    engine: &Engine,
    task: &TaskId,
    at: &Attempt,
    offset: u64,
    chunks: &[Value],
) -> Result<u64, RequestError> {
    if chunks.len() > CHUNKS_MAX {
        return Err(RequestError::invalid("/chunks", format!("expected at most {CHUNKS_MAX}")));
    }
    let (claim, cursor_field) =
        (Key::Claim(at.step.clone()).field(), format!("streamed/{}", at.step));
    let end = offset.saturating_add(chunks.len() as u64);
    retry_on_conflict(|| async {
        let (scope, fields) = (Scope::Task(task.clone()), [&claim, &cursor_field, EXTENT]);
        let [held, cursor, stored] =
            engine.load_stored(scope.clone(), fields.map(str::to_owned)).await?;
        let (held, cursor) = (claim_version(at, held)?, decode::<StepCursor>(cursor.as_ref())?);
        let is_retry = cursor.as_ref().is_some_and(|it| it.attempt != at.attempt);
        let known = cursor.filter(|_| !is_retry).map_or(0, |it| it.chunks);
        if (end <= known || chunks.is_empty()) && !is_retry {
            return Ok(Some(known));
        }
        let (step, attempt, follows_gap) = (at.step.clone(), at.attempt, offset > known);
        let chunks = chunks[known.saturating_sub(offset) as usize..].to_vec();
        let batch = Batch { step, attempt, is_retry, follows_gap, chunks };
        let batch = versioned::encode(&batch);
        let mut extent = decode::<Extent>(stored.as_ref())?.unwrap_or_default();
        extent.bytes += size(&batch);
        let commit = engine
            .new_commit(scope)
            .guard(&*claim, Some(held))
            .guard(EXTENT, stored.map(|it| it.version))
            .put(&*cursor_field, versioned::encode(&StepCursor { attempt, chunks: end }))
            .put(batch_field(extent.next), batch);
        let commit = drop_oldest(engine, task, &mut extent, commit).await?;
        let extent = versioned::encode(&Extent { next: extent.next + 1, ..extent });
        let is_stored = engine.commit_raw(commit.put(EXTENT, extent)).await?;
        engine.core().notify_changed(task);
        engine.core().live_notices.notify(task);
        Ok::<_, RequestError>(is_stored.then_some(end))
    })
    .await
}

/// Makes room in a full stream. It frees an extra eighth, so that few appends have to do this.
async fn drop_oldest(
    engine: &Engine,
    task: &TaskId,
    extent: &mut Extent,
    mut commit: Commit,
) -> Result<Commit, EngineError> {
    if extent.bytes <= KEPT_BYTES_MAX {
        return Ok(commit);
    }
    for batch in load_batches(engine, task, extent.first, extent.next).await? {
        if extent.bytes <= KEPT_BYTES_MAX / 8 * 7 {
            break;
        }
        commit = commit.remove(batch_field(extent.first));
        extent.bytes = extent.bytes.saturating_sub(batch.map_or(0, |it| size(&it.bytes)));
        extent.first += 1;
    }
    Ok(commit)
}

async fn load_batches(
    engine: &Engine,
    task: &TaskId,
    from: u64,
    end: u64,
) -> Result<Vec<Option<StoredRecord>>, EngineError> {
    let fields = Vec::from_iter((from..end.min(from + PAGE_BATCHES)).map(batch_field));
    let load = LoadRequest { scope: Scope::Task(task.clone()), fields };
    Ok(engine.core().load(&[load], READ_RETRY_TIMEOUT).await?.pop().unwrap_or_default())
}

/// Returns the ID of a stream's last event so far.
pub(crate) async fn last_id(engine: &Engine, task: &TaskId) -> Result<u64, EngineError> {
    let (extent, _) = engine.load_shared::<Extent>(Scope::Task(task.clone()), EXTENT).await?;
    Ok(extent.map_or(0, |it| it.next * IDS_PER_BATCH))
}

/// Reads the next events after the one with the ID `after`. Empty if there are none yet.
#[boxed]
pub async fn read_stream(
    engine: &Engine,
    task: &TaskId,
    after: u64,
) -> Result<Vec<(u64, StreamItem)>, RequestError> {
    // Read together: no chunk is appended to a task that has ended.
    let fields = [Key::Header.field(), EXTENT.to_owned()];
    let [header, extent] = engine.load_stored(Scope::Task(task.clone()), fields).await?;
    let header = header.map(|it| Record::decode(&Key::Header, &it.bytes)).transpose();
    let Some(Record::Header(header)) = header.map_err(RequestError::corrupt)? else {
        return Err(RequestError::Hidden(task.clone()));
    };
    let Extent { first, next, .. } = decode(extent.as_ref())?.unwrap_or_default();
    if after > next * IDS_PER_BATCH {
        return Err(RequestError::BadCursor);
    }
    // The last event of a batch has the last of its IDs, so `after` is the start of the next.
    let from = after / IDS_PER_BATCH;
    if from < first {
        return Ok(vec![(first * IDS_PER_BATCH, StreamItem::Gap)]);
    }
    if from == next {
        let end = (after, StreamItem::End(header.state));
        return Ok(Vec::from_iter(header.state.is_final().then_some(end)));
    }
    let mut items = Vec::new();
    for (number, stored) in (from + 1..).zip(load_batches(engine, task, from, next).await?) {
        let events = decode(stored.as_ref())?.map_or_else(|| vec![StreamItem::Gap], events_of);
        let ids = number * IDS_PER_BATCH + 1 - events.len() as u64..;
        items.extend(ids.zip(events).filter(|(id, _)| *id > after));
    }
    Ok(items)
}

fn events_of(Batch { step, attempt, is_retry, follows_gap, chunks }: Batch) -> Vec<StreamItem> {
    let markers = is_retry.then(|| StreamItem::Retry(step.clone(), attempt)).into_iter();
    let chunks = chunks.into_iter().map(|data| StreamItem::Chunk(step.clone(), attempt, data));
    markers.chain(follows_gap.then_some(StreamItem::Gap)).chain(chunks).collect()
}
