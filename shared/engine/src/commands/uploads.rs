//! Stores the log text and artifacts of a running attempt.
//!
//! An artifact's content goes to the blob store. A record maps its name to the blob until the
//! attempt completes, so each request may reach a different process.

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{CommitId, Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::plan::read::ARTIFACT_BYTES_MAX;
use standfast_domain::state::outcome::{ARTIFACTS_MAX, Artifact};
use standfast_domain::state::record::{AttemptLog, Key, Record, UploadTotals};
use standfast_domain::state::view::Attempt;

use crate::attempt_log::{append, total};
use crate::blobs::BlobStore;
use crate::dispatch::claims::ClaimService;
use crate::ports::BATCH_MAX;
use crate::queries::claim_guard::claim_version;
use crate::queries::records::{read_definition, read_task_records};
use crate::{Engine, RequestError, retry_on_conflict};

/// Bytes of artifacts that one attempt may upload, including overwritten ones.
pub const UPLOAD_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// Appends text at a byte offset, and returns the log's new length. Idempotent.
#[boxed]
pub async fn append_log_text(
    claims: &ClaimService,
    task: &TaskId,
    at: &Attempt,
    offset: u64,
    text: &str,
) -> Result<u64, RequestError> {
    let engine = claims.engine();
    retry_on_conflict(|| async {
        let key = Key::Log(at.step.clone(), at.attempt);
        let found = read_task_records(engine, task, vec![key]).await?;
        let log = match found.into_values().next() {
            Some(Record::Log(log)) => log,
            _ => AttemptLog::default(),
        };
        let before = total(&log);
        let log = append(log, offset, text).map_err(|end| {
            let detail = format!("offset {offset} is past the end of the log at byte {end}");
            RequestError::NotApplicable(detail)
        })?;
        let next_offset = total(&log);
        let stored = next_offset == before || claims.append_log(task, at, log).await?;
        Ok::<_, RequestError>(stored.then_some(next_offset))
    })
    .await
}

/// Checks the claim and the number of artifacts before the content is received.
#[boxed]
pub async fn check_upload(
    engine: &Engine,
    task: &TaskId,
    at: &Attempt,
    name: &str,
) -> Result<(), RequestError> {
    add_upload(read_uploads(engine, task, at).await?.totals, name, "", 0).map(drop)
}

/// Stores a file as an artifact of a running attempt.
#[boxed]
pub async fn store_artifact(
    engine: &Engine,
    blobs: &BlobStore,
    task: &TaskId,
    at: &Attempt,
    name: &str,
    file: &std::path::Path,
) -> Result<Artifact, RequestError> {
    let blob = blobs.put_file(task, file).await?;
    let artifact = Artifact {
        name: name.to_owned(),
        blob: blob.name,
        bytes: blob.bytes,
        sha256: blob.sha256,
        directory: false,
    };
    save_upload(engine, task, at, &artifact).await?;
    Ok(artifact)
}

/// Requires an artifact name to be a path that stays within its directory.
pub fn check_artifact_name(name: &str) -> Result<(), RequestError> {
    let inside = name.split('/').all(|part| !matches!(part, "" | "." | ".."));
    if inside && name.len() <= ARTIFACT_BYTES_MAX && !name.chars().any(char::is_control) {
        return Ok(());
    }
    let message = format!(
        "expected a relative path of at most {ARTIFACT_BYTES_MAX} bytes, such as `out/notes.md`, \
         without `.`, `..` and control characters"
    );
    Err(RequestError::invalid("name", message))
}

/// Returns the artifacts that a completion lists, which must include the one in the plan.
#[boxed]
pub async fn completed_artifacts(
    engine: &Engine,
    task: &TaskId,
    at: &Attempt,
    names: Vec<String>,
    may_expect_artifact: bool,
) -> Result<Vec<Artifact>, RequestError> {
    let pointer = "/outcome/artifacts";
    if names.len() > ARTIFACTS_MAX.min(BATCH_MAX) {
        return Err(RequestError::invalid(pointer, format!("expected at most {ARTIFACTS_MAX}")));
    }
    if may_expect_artifact
        && let Some(expected) = &read_definition(engine, task, &at.step).await?.plan.artifact
        && !names.contains(expected)
    {
        let message =
            format!("the plan requires the artifact `{expected}`; upload it and list it here");
        return Err(RequestError::invalid(pointer, message));
    }
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let keys = names.iter().map(|name| upload_key(at, name)).collect();
    let found = read_task_records(engine, task, keys).await?;
    let artifact = |(number, name): (usize, &String)| match found.get(&upload_key(at, name)) {
        Some(Record::ArtifactUpload(artifact)) => Ok(artifact.clone()),
        _ => Err(RequestError::invalid(
            &format!("{pointer}/{number}"),
            format!("`{name}` was not uploaded"),
        )),
    };
    names.iter().enumerate().map(artifact).collect()
}

fn upload_key(at: &Attempt, name: &str) -> Key {
    Key::ArtifactUpload(at.step.clone(), at.attempt, name.to_owned())
}

/// Counts an upload. A repeated upload counts once.
fn add_upload(
    mut totals: UploadTotals,
    name: &str,
    sha256: &str,
    bytes: u64,
) -> Result<UploadTotals, RequestError> {
    let refuse = |detail| Err(RequestError::TooLarge(detail));
    if !totals.names.contains_key(name) && totals.names.len() >= ARTIFACTS_MAX {
        return refuse(format!("an attempt can upload at most {ARTIFACTS_MAX} artifacts"));
    }
    if totals.names.get(name).is_some_and(|before| before == sha256) {
        return Ok(totals);
    }
    totals.bytes = totals.bytes.saturating_add(bytes);
    if totals.bytes > UPLOAD_BYTES_MAX {
        return refuse(format!(
            "an attempt can upload at most {UPLOAD_BYTES_MAX} bytes of artifacts, \
             including overwritten ones; this upload would bring the total to {}",
            totals.bytes
        ));
    }
    totals.names.insert(name.to_owned(), sha256.to_owned());
    Ok(totals)
}

/// An attempt's uploads, and the record versions that guard the next one.
struct AttemptUploads {
    claim: CommitId,
    totals: UploadTotals,
    version: Option<CommitId>,
}

/// Reads an attempt's uploads. Fails if it has lost its claim.
async fn read_uploads(
    engine: &Engine,
    task: &TaskId,
    at: &Attempt,
) -> Result<AttemptUploads, RequestError> {
    let totals_key = Key::UploadTotals(at.step.clone(), at.attempt);
    let fields = [Key::Claim(at.step.clone()).field(), totals_key.field()];
    let [claim, totals] = engine.load_stored(Scope::Task(task.clone()), fields).await?;
    let (claim, version) = (claim_version(at, claim)?, totals.as_ref().map(|it| it.version));
    let decode = |totals: StoredRecord| Record::decode(&totals_key, &totals.bytes);
    let totals = match totals.map(decode).transpose() {
        Ok(Some(Record::UploadTotals(totals))) => totals,
        Ok(_) => UploadTotals::default(),
        Err(error) => return Err(RequestError::corrupt(error)),
    };
    Ok(AttemptUploads { claim, totals, version })
}

/// Records an artifact's blob, provided that the attempt still has its claim.
async fn save_upload(
    engine: &Engine,
    task: &TaskId,
    at: &Attempt,
    artifact: &Artifact,
) -> Result<(), RequestError> {
    let totals_field = Key::UploadTotals(at.step.clone(), at.attempt).field();
    retry_on_conflict(|| async {
        let before = read_uploads(engine, task, at).await?;
        let totals = add_upload(before.totals, &artifact.name, &artifact.sha256, artifact.bytes)?;
        let upload = Record::ArtifactUpload(artifact.clone());
        let commit = engine
            .new_commit(Scope::Task(task.clone()))
            .guard(Key::Claim(at.step.clone()).field(), Some(before.claim))
            .guard(&totals_field, before.version)
            .put(upload_key(at, &artifact.name).field(), upload.encode())
            .put(&totals_field, Record::UploadTotals(totals).encode());
        Ok(engine.commit_raw(commit).await?.then_some(()))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uploads_are_limited_by_count_and_size() {
        let put = |totals: UploadTotals, name: &str, bytes| {
            add_upload(totals, name, &format!("{name}{bytes}"), bytes)
        };
        let mut puts = UploadTotals::default();
        for number in 0..ARTIFACTS_MAX {
            puts = put(puts, &number.to_string(), 1).unwrap();
        }
        let fault = put(puts.clone(), "more", 1).expect_err("one too many");
        assert!(matches!(fault, RequestError::TooLarge(_)));
        assert!(put(puts, "7", 2).is_ok(), "a name may be overwritten");
        let full = put(UploadTotals::default(), "a", UPLOAD_BYTES_MAX).unwrap();
        let full = put(full, "a", UPLOAD_BYTES_MAX).expect("a repeat is counted once");
        assert!(matches!(put(full, "a", 1), Err(RequestError::TooLarge(_))));
    }

    #[test]
    fn an_artifact_stays_within_its_directory() {
        for name in ["a", "out/notes.md", "ä b", "a..b"] {
            assert!(check_artifact_name(name).is_ok(), "{name}");
        }
        let long = "a".repeat(ARTIFACT_BYTES_MAX + 1);
        for name in ["", "/a", "a/", "..", "a/../b", "./a", "a\0", "a\nb", &long] {
            assert!(check_artifact_name(name).is_err(), "{name:?}");
        }
    }
}
