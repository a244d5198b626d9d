//! Writes a large plan's immutable records before the header makes the task visible.
//!
//! The first commit reserves the task ID for one request body and later commits guard that
//! reservation, so two bodies with one key never mix. An abandoned reservation expires after a
//! minute, and a timer removes its records.

use standfast_domain::commit::{CommitId, IndexChange, Scope};
use standfast_domain::error::{CommandRejection, DecideError};
use standfast_domain::ids::TaskId;
use standfast_domain::rules::{
    Command, DecisionContext, Submission, decide, is_written_at_creation, prewrite_record,
};
use standfast_domain::state::index;
use standfast_domain::state::record::{Key, Record};
use standfast_domain::state::view::View;
use standfast_domain::time::{Span, Time};

use crate::ports::{BATCH_MAX, StoreError};
use crate::{Engine, EngineError, retry_on_conflict};

/// How long a reservation lasts if no task is created. Writing the records takes far less time.
const RESERVATION_TTL: Span = Span::from_secs(60);

/// Maximum bytes of records per prewrite commit.
const PART_BYTES_MAX: usize = 1024 * 1024;

/// The result of reserving a task ID.
enum TaskReservation {
    /// Reserved for this request body, with this version.
    Own(CommitId),
    /// Reserved for another request body at this time.
    Other(Time),
    /// The task already exists. The submit command checks whether its body matches.
    Created,
}

/// Returns false if the task exists already.
pub(crate) async fn prewrite_records(
    engine: &Engine,
    task: &TaskId,
    submission: &Submission,
) -> Result<bool, EngineError> {
    let payloads = plan_records(engine, task, submission).await?;
    retry_on_conflict(|| async {
        match reserve_task(engine, task, submission).await? {
            TaskReservation::Created => Ok(Some(false)),
            TaskReservation::Own(version) => {
                Ok(write_records(engine, task, version, &payloads).await?.then_some(true))
            }
            TaskReservation::Other(since) => {
                if engine.now().await?.since(since) < RESERVATION_TTL {
                    return Err(CommandRejection::IdempotencyKeyReused(task.clone()).into());
                }
                engine.store().erase_remains(task).await?;
                Ok(None)
            }
        }
    })
    .await
}

/// Makes a pending creation fail, unless the task exists already. Its ID can be reserved again.
pub(crate) async fn revoke_reservation(engine: &Engine, task: &TaskId) -> Result<(), EngineError> {
    let scope = Scope::Task(task.clone());
    let [Some(stored)] = engine.load_stored(scope.clone(), [Key::Prewrite.field()]).await? else {
        return Ok(());
    };
    let expired = Record::Value(prewrite_record("", Time(0)));
    let commit = engine
        .new_commit(scope)
        .guard(Key::Header.field(), None)
        .guard(Key::Prewrite.field(), Some(stored.version))
        .put(Key::Prewrite.field(), expired.encode());
    engine.commit_raw(commit).await?;
    Ok(())
}

/// Returns the records to prewrite: those that the creating commit does not carry.
async fn plan_records(
    engine: &Engine,
    task: &TaskId,
    submission: &Submission,
) -> Result<Vec<(Key, Record)>, EngineError> {
    let mut view = View::new(task.clone());
    view.load(Key::Header, None, None);
    let given =
        DecisionContext::dry_run(engine.now().await?, submission.submitted_by.clone(), BATCH_MAX);
    // Whether a child's ancestors are open is checked later, when it is created.
    let submission = Submission { parent: None, ..submission.clone() };
    let command = Command::Submit(Box::new(submission));
    match decide(&view, &command, &given) {
        Ok(decision) => {
            let ahead =
                decision.payloads.into_iter().filter(|(key, _)| !is_written_at_creation(key));
            Ok(ahead.collect())
        }
        Err(DecideError::Rejected(refusal)) => Err(refusal.into()),
        Err(DecideError::MissingRecords(_)) => Ok(Vec::new()), // a new task needs no records
    }
}

async fn reserve_task(
    engine: &Engine,
    task: &TaskId,
    submission: &Submission,
) -> Result<TaskReservation, EngineError> {
    let now = engine.now().await?;
    let own = Record::Value(submission.reservation(now));
    let scope = Scope::Task(task.clone());
    let entries = index::entries(task, &Key::Prewrite, &own);
    let commit = engine
        .new_commit(scope.clone())
        .guard(Key::Header.field(), None)
        .guard(Key::Meta.field(), None)
        .guard(Key::Prewrite.field(), None)
        .put(Key::Prewrite.field(), own.encode())
        .change_indexes(entries.into_iter().map(IndexChange::add));
    let id = commit.id;
    if engine.commit_raw(commit).await? {
        return Ok(TaskReservation::Own(id));
    }
    let fields = [Key::Header.field(), Key::Prewrite.field(), Key::Meta.field()];
    let [header, prewrite, meta] = engine.load_stored(scope, fields).await?;
    if header.is_some() {
        return Ok(TaskReservation::Created);
    }
    if meta.is_some() {
        let why = "an expired task with this idempotency key is being removed; try again";
        return Err(StoreError::Unavailable(why.to_owned()).into());
    }
    let Some(stored) = prewrite else { return Ok(TaskReservation::Other(Time(0))) };
    let record = Record::decode(&Key::Prewrite, &stored.bytes)
        .map_err(|error| StoreError::Corrupt(error.to_string()))?;
    Ok(match &record {
        Record::Value(found) if submission.owns(found) => TaskReservation::Own(stored.version),
        Record::Value(found) if found["sha256"] != submission.sha256 => {
            TaskReservation::Other(Time(found["at"].as_i64().unwrap_or(0)))
        }
        // The retry of a fork replaces the records of its earlier attempt at once.
        _ => TaskReservation::Other(Time(0)),
    })
}

/// Splits records into commit-sized parts. A part exceeds [`PART_BYTES_MAX`] only if a single
/// record does.
fn parts(payloads: &[(Key, Record)]) -> Vec<Vec<(String, Vec<u8>)>> {
    let (mut parts, mut bytes) = (vec![Vec::new()], 0);
    for (key, record) in payloads {
        let encoded = record.encode();
        let is_full = parts.last().is_some_and(|part| part.len() == BATCH_MAX / 2);
        if is_full || (bytes > 0 && bytes + encoded.len() > PART_BYTES_MAX) {
            parts.push(Vec::new());
            bytes = 0;
        }
        bytes += encoded.len();
        parts.last_mut().expect("there is one").push((key.field(), encoded));
    }
    parts
}

/// Writes the records in parts. Returns false if the reservation was lost or the task now exists.
async fn write_records(
    engine: &Engine,
    task: &TaskId,
    version: CommitId,
    payloads: &[(Key, Record)],
) -> Result<bool, EngineError> {
    for part in parts(payloads) {
        let guarded = engine
            .new_commit(Scope::Task(task.clone()))
            .guard(Key::Header.field(), None)
            .guard(Key::Prewrite.field(), Some(version));
        let commit =
            part.into_iter().fold(guarded, |commit, (field, record)| commit.put(field, record));
        if !engine.commit_raw(commit).await? {
            return Ok(false);
        }
    }
    Ok(true)
}
