//! Logs of attempts, to read and to follow.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use futures::StreamExt;
use standfast_domain::ids::StepId;
use standfast_domain::state::record::{AttemptLog, Claim, Definition, Key, Record, StepState};
use standfast_protocol::limits::LOG_BYTES_MAX;
use standfast_protocol::logs::{LogPage, LogQuery};
use standfast_protocol::paths;

use crate::middleware::auth::{AuthorizedTask, require_still_visible, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::change_listener::ChangeListener;
use crate::routes::tasks::queries::task_records::{self, TaskRecords};
use crate::views::log::{LogSlice, gap, slice, total};
use crate::{Api, views};

/// Reads an attempt's log, optionally waiting for new text.
#[utoipa::path(get, path = paths::STEP_LOG, tag = "steps",
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        LogQuery,
    ),
    responses((status = 200, body = LogPage, description = "A part of the log")))]
pub(crate) async fn log(
    State(api): State<Api>,
    AuthorizedTask { records, caller, .. }: AuthorizedTask<required::View>,
    place: PathParams,
    uri: Uri,
) -> Result<Json<LogPage>, ApiError> {
    let query: LogQuery = extract::query(&uri)?;
    let longest = extract::wait(query.wait_ms)?;
    let step = place.step()?;
    let definition = task_records::definition(api.engine(), &records.task, &step).await?;
    let offset = query.offset.unwrap_or(0);
    let mut wait = match longest.is_zero() {
        true => None,
        false => Some(ChangeListener::begin(&api, Some(longest.min(Duration::from_secs(30))))?),
    };
    loop {
        let look = read_attempt_log(&api, &records, &definition, query.attempt).await?;
        let page = log_page(&api, look, offset).await?;
        if wait.is_some() {
            require_still_visible(&api, &caller, &records.task).await?;
        }
        if !page.text.is_empty() || page.ended {
            return Ok(Json(page));
        }
        let again = match &mut wait {
            Some(wait) => wait.next_change(&api, &records.task).await,
            None => false,
        };
        if !again {
            return Ok(Json(page));
        }
    }
}

/// One look at an attempt.
struct AttemptLogState {
    attempt: u32,
    log: AttemptLog,
    /// True once nothing can be appended any more.
    is_complete: bool,
}

async fn read_attempt_log(
    api: &Api,
    base: &TaskRecords,
    definition: &Definition,
    asked: Option<u32>,
) -> Result<AttemptLogState, ApiError> {
    let step = &definition.plan.id;
    let (state, claim, ended) = step_status(api, base, definition).await?;
    let last = views::step::last_attempt(definition, &state, claim.is_some());
    let attempt = asked.unwrap_or(last);
    let log_key = Key::Log(step.clone(), attempt);
    // The claim is read before the log: an attempt that is over by then has all its log.
    let found =
        task_records::read_task_records(api.engine(), &base.task, vec![log_key.clone()]).await?;
    let log = match found.into_values().next() {
        Some(Record::Log(log)) => log,
        _ => AttemptLog::default(),
    };
    let running = claim.is_some_and(|claim| claim.attempt == attempt);
    let to_come = attempt > last || attempt == 0;
    let over = !running && (!to_come || state.is_settled() || ended);
    if over && to_come && asked.is_some() {
        let detail = format!("step `{step}` has no attempt {attempt}; the latest is {last}");
        return Err(ApiError::not_found(detail));
    }
    Ok(AttemptLogState { attempt, log, is_complete: over })
}

/// Reads where a step stands, and whether its task has ended.
async fn step_status(
    api: &Api,
    base: &TaskRecords,
    definition: &Definition,
) -> Result<(StepState, Option<Claim>, bool), ApiError> {
    let step: &StepId = &definition.plan.id;
    let keys = vec![Key::Header, Key::Step(step.clone()), Key::Claim(step.clone())];
    let mut found = task_records::read_task_records(api.engine(), &base.task, keys).await?;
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

async fn log_page(api: &Api, look: AttemptLogState, offset: u64) -> Result<LogPage, ApiError> {
    let AttemptLogState { attempt, log, is_complete: over } = look;
    let (gap_from, gap_end) = gap(&log);
    let part = match &log.blob {
        Some(blob) if (gap_from..gap_end).contains(&offset) => {
            let most = usize::try_from(gap_end - offset).unwrap_or(LOG_BYTES_MAX);
            match from_blob(api, blob, offset, most.min(LOG_BYTES_MAX)).await? {
                Some(part) => part,
                None => slice(&log, offset),
            }
        }
        Some(_) | None => slice(&log, offset),
    };
    Ok(LogPage {
        attempt,
        ended: over && part.next >= total(&log),
        dropped_bytes: part.offset.saturating_sub(offset),
        text: part.text,
        offset: part.offset,
        next_offset: part.next,
    })
}

/// Reads a piece of a whole log; nothing if it does not reach that far. A log's blob is at most
/// as large as its worker's limit for it, so that reading up to the piece stays cheap.
async fn from_blob(
    api: &Api,
    blob: &str,
    offset: u64,
    most: usize,
) -> Result<Option<LogSlice>, ApiError> {
    let mut stream = api.blobs().stream(blob).await?;
    let (mut at, mut piece) = (0_u64, Vec::new());
    while let Some(bytes) = stream.next().await {
        let bytes = bytes?;
        let skip = offset.saturating_sub(at).min(bytes.len() as u64);
        at += bytes.len() as u64;
        let wanted = &bytes[usize::try_from(skip).unwrap_or(bytes.len())..];
        piece.extend_from_slice(&wanted[..wanted.len().min(most - piece.len())]);
        if piece.len() == most {
            break;
        }
    }
    if piece.is_empty() {
        return Ok(None);
    }
    // A character that the end cuts is left to the next piece.
    if let Err(error) = std::str::from_utf8(&piece)
        && error.error_len().is_none()
        && error.valid_up_to() > 0
    {
        piece.truncate(error.valid_up_to());
    }
    let next = offset + piece.len() as u64;
    Ok(Some(LogSlice { text: String::from_utf8_lossy(&piece).into_owned(), offset, next }))
}
