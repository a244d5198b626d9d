//! Reads an attempt's log from its record and the blob store.

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::StepId;
use standfast_domain::state::record::{AttemptLog, Claim, Definition, Key, Record, StepState};

use crate::attempt_log::{LogSlice, PAGE_BYTES_MAX, gap, slice, total};
use crate::blobs::BlobStore;
use crate::compact_log::read_expanded;
use crate::queries::records::{TaskRecords, read_definition, read_task_records};
use crate::queries::step_status::last_attempt;
use crate::{Engine, RequestError};

/// A part of an attempt's log.
pub struct LogChunk {
    pub attempt: u32,
    pub text: String,
    /// The byte offset of `text`. Exceeds the requested offset if bytes were dropped.
    pub offset: u64,
    /// The offset to read next.
    pub next_offset: u64,
    /// Whether the log is complete and ends here.
    pub ended: bool,
}

/// Reads from the log of an attempt, by default the latest.
#[boxed]
pub async fn read_log(
    engine: &Engine,
    blobs: &BlobStore,
    base: &TaskRecords,
    step: &StepId,
    attempt: Option<u32>,
    offset: u64,
) -> Result<LogChunk, RequestError> {
    let definition = read_definition(engine, &base.task, step).await?;
    log_page(blobs, read_attempt_log(engine, base, &definition, attempt).await?, offset).await
}

struct AttemptLogState {
    attempt: u32,
    log: AttemptLog,
    /// True once nothing can be appended any more.
    is_complete: bool,
}

async fn read_attempt_log(
    engine: &Engine,
    base: &TaskRecords,
    definition: &Definition,
    requested: Option<u32>,
) -> Result<AttemptLogState, RequestError> {
    let step = &definition.plan.id;
    let (state, claim, ended) = step_status(engine, base, definition).await?;
    let last = last_attempt(definition, &state, claim.is_some());
    let attempt = requested.unwrap_or(last);
    // The claim is read before the log: if the attempt has ended, its log is complete.
    let log = read_expanded(engine, &base.task, step, attempt).await?;
    let running = claim.is_some_and(|claim| claim.attempt == attempt);
    let to_come = attempt > last || attempt == 0;
    let over = !running && (!to_come || state.is_settled() || ended);
    if over && to_come && requested.is_some() {
        let detail = format!("step `{step}` has no attempt {attempt}; the latest is {last}");
        return Err(RequestError::not_found(detail));
    }
    Ok(AttemptLogState { attempt, log, is_complete: over })
}

/// Reads a step's state and claim, and whether its task has finished.
async fn step_status(
    engine: &Engine,
    base: &TaskRecords,
    definition: &Definition,
) -> Result<(StepState, Option<Claim>, bool), RequestError> {
    let step: &StepId = &definition.plan.id;
    let keys = vec![Key::Header, Key::Step(step.clone()), Key::Claim(step.clone())];
    let mut found = read_task_records(engine, &base.task, keys).await?;
    let ended = match found.remove(&Key::Header) {
        Some(Record::Header(header)) => header.state.is_final(),
        _ => true,
    };
    let state = match found.remove(&Key::Step(step.clone())) {
        Some(Record::Step(state)) => state,
        _ => StepState::pending(definition.needs_count),
    };
    let claim = match found.remove(&Key::Claim(step.clone())) {
        Some(Record::Claim(claim)) => Some(claim),
        _ => None,
    };
    Ok((state, claim, ended))
}

async fn log_page(
    blobs: &BlobStore,
    state: AttemptLogState,
    offset: u64,
) -> Result<LogChunk, RequestError> {
    let AttemptLogState { attempt, log, is_complete: over } = state;
    let (gap_from, gap_end) = gap(&log);
    let part = match &log.blob {
        Some(blob) if (gap_from..gap_end).contains(&offset) => {
            let most = usize::try_from(gap_end - offset).unwrap_or(PAGE_BYTES_MAX);
            match from_blob(blobs, blob, offset, most.min(PAGE_BYTES_MAX)).await? {
                Some(part) => part,
                None => slice(&log, offset),
            }
        }
        Some(_) | None => slice(&log, offset),
    };
    Ok(LogChunk {
        attempt,
        ended: over && part.next >= total(&log),

        text: part.text,
        offset: part.offset,
        next_offset: part.next,
    })
}

/// Reads part of a full log.
async fn from_blob(
    blobs: &BlobStore,
    blob: &str,
    offset: u64,
    most: usize,
) -> Result<Option<LogSlice>, RequestError> {
    let mut piece = blobs.get_range(blob, offset, most as u64).await?;
    if piece.is_empty() {
        return Ok(None);
    }
    // Leave an incomplete character for the next page.
    if let Err(error) = std::str::from_utf8(&piece)
        && error.error_len().is_none()
        && error.valid_up_to() > 0
    {
        piece.truncate(error.valid_up_to());
    }
    let next = offset + piece.len() as u64;
    Ok(Some(LogSlice { text: String::from_utf8_lossy(&piece).into_owned(), offset, next }))
}
