//! Transfers workspace changes between running attempts and the blob store.

use std::fs::File;
use std::io::{BufReader, BufWriter, Write};

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::Scope;
use standfast_domain::ids::TaskId;
use standfast_domain::state::outcome::Artifact;
use standfast_domain::state::record::{Key, Record, WORKSPACE_DIFF, WorkspaceUpload};
use standfast_domain::state::view::Attempt;
pub use standfast_workspace::limits::UPLOAD_BYTES_MAX;
pub use standfast_workspace::{Applied, Digest};
use standfast_workspace::{Error, apply, write_changes};

use crate::blobs::{BlobError, BlobStore};
use crate::queries::claim_guard::claim_version;
use crate::queries::records::read_definition;
use crate::{Engine, RequestError, retry_on_conflict};

impl From<Error> for RequestError {
    fn from(error: Error) -> Self {
        match error {
            Error::TooLarge(_) => Self::TooLarge(error.to_string()),
            Error::Invalid(_) | Error::UnknownSnapshot(_) => Self::invalid("", error.to_string()),
            Error::Corrupt(_) => Self::corrupt(error),
            Error::Io(error) => BlobError::from(error).into(),
        }
    }
}

/// Parses the snapshot ID in a request's `field`.
pub fn parse_snapshot(field: &str, id: &str) -> Result<Digest, RequestError> {
    id.parse().map_err(|_| RequestError::invalid(field, "expected a snapshot ID of 64 hex digits"))
}

/// Fails unless an attempt is running, and its step has a workspace.
#[boxed]
pub async fn require_workspace(
    engine: &Engine,
    task: &TaskId,
    at: &Attempt,
) -> Result<(), RequestError> {
    let field = Key::Claim(at.step.clone()).field();
    let [claim] = engine.load_stored(Scope::Task(task.clone()), [field]).await?;
    claim_version(at, claim)?;
    match read_definition(engine, task, &at.step).await?.plan.workspace {
        true => Ok(()),
        false => Err(RequestError::NotApplicable(format!("step `{}` has no workspace", at.step))),
    }
}

/// Writes the changes that turn one snapshot into another.
#[boxed]
pub async fn download(
    blobs: &BlobStore,
    task: &TaskId,
    from: Option<Digest>,
    to: Digest,
    out: File,
) -> Result<(), RequestError> {
    let objects = blobs.workspace(task);
    blocking(move || {
        let mut out = BufWriter::new(out);
        write_changes(&objects, from, to, &mut out)?;
        out.flush().map_err(Error::Io)
    })
    .await
}

/// Applies an attempt's changes to `base`. The result becomes the task's snapshot if the attempt
/// succeeds. Idempotent.
#[boxed]
pub async fn upload(
    engine: &Engine,
    blobs: &BlobStore,
    task: &TaskId,
    at: &Attempt,
    base: Option<Digest>,
    changes: File,
) -> Result<Applied, RequestError> {
    let objects = blobs.workspace(task);
    let mut applied = blocking(move || apply(&objects, base, BufReader::new(changes))).await?;
    let mut diff = None;
    if !applied.diff.is_empty() {
        let blob = blobs.put(task, std::mem::take(&mut applied.diff).into()).await?;
        let (name, bytes, sha256) = (WORKSPACE_DIFF.to_owned(), blob.bytes, blob.sha256);
        diff = Some(Artifact { name, blob: blob.name, bytes, sha256, directory: false });
    }
    let (base, snapshot) = (base.map(|it| it.to_string()), applied.snapshot.to_string());
    record_upload(engine, task, at, WorkspaceUpload { base, snapshot, diff }).await?;
    Ok(applied)
}

/// Records an attempt's snapshot, provided that the attempt still has its claim.
pub async fn record_upload(
    engine: &Engine,
    task: &TaskId,
    at: &Attempt,
    upload: WorkspaceUpload,
) -> Result<(), RequestError> {
    let (scope, claim) = (Scope::Task(task.clone()), Key::Claim(at.step.clone()).field());
    let field = Key::WorkspaceUpload(at.step.clone(), at.attempt).field();
    let record = Record::WorkspaceUpload(Box::new(upload));
    retry_on_conflict(|| async {
        let [stored] = engine.load_stored(scope.clone(), [claim.clone()]).await?;
        let commit =
            engine.new_commit(scope.clone()).guard(&*claim, Some(claim_version(at, stored)?));
        Ok(engine.commit_raw(commit.put(&*field, record.encode())).await?.then_some(()))
    })
    .await
}

/// Runs file or object operations on a thread that may block.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, RequestError> {
    let done = tokio::task::spawn_blocking(work).await;
    Ok(done.map_err(|error| BlobError::Unavailable(error.to_string()))??)
}
