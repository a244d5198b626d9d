//! What an attempt leaves while it runs: log text and artifacts.
//!
//! An artifact's bytes go to the blobs, named by their content; a record beside the claim keeps
//! which name they have, until the completion names it. So any api process can take the parts.

use std::io::Write;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use standfast_domain::commit::{CommitId, Scope, StoredRecord};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::TaskId;
use standfast_domain::plan::read::ARTIFACT_BYTES_MAX as NAME_BYTES_MAX;
use standfast_domain::state::outcome::{ARTIFACTS_MAX, Artifact};
use standfast_domain::state::record::{AttemptLog, Key, Record, UploadTotals};
use standfast_domain::state::view::Attempt;
use standfast_engine::ports::BATCH_MAX;
use standfast_engine::retry_on_conflict;
use standfast_protocol::artifacts::ArtifactView;
use standfast_protocol::claims::{AttemptQuery, LogAppendQuery, LogAppendResponse};
use standfast_protocol::headers::PLAIN_TEXT;
use standfast_protocol::limits::{ARTIFACT_BYTES_MAX, ARTIFACTS_PUT_BYTES_MAX, LOG_BYTES_MAX};
use standfast_protocol::paths::{self, fill};
use standfast_protocol::problem::ProblemKind;

use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::extract::{self, PathParams, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::routes::tasks::queries::task_records;
use crate::routes::workers::fence::fence;
use crate::views::log::{append, total};

/// Appends text to an attempt's log. The offset makes this idempotent.
#[utoipa::path(post, path = paths::CLAIM_LOG, tag = "claims", request_body = String,
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        LogAppendQuery,
    ),
    responses((status = 200, body = LogAppendResponse, description = "The log's new length")))]
pub(crate) async fn log(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    place: PathParams,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<LogAppendResponse>, ApiError> {
    let query: LogAppendQuery = extract::query(&uri)?;
    extract::require_media_type(&headers, PLAIN_TEXT)?;
    let bytes = extract::bytes(&headers, body, LOG_BYTES_MAX).await?;
    let text = String::from_utf8(bytes).map_err(|_| {
        ApiError::invalid("the log text is not valid UTF-8; replace invalid bytes before sending")
    })?;
    let holder = (query.worker.as_str(), query.attempt, query.epoch);
    let (task, at) = fence(&api, &caller, &place, holder).await?;
    let next_offset = retry_on_conflict(|| async {
        let key = Key::Log(at.step.clone(), at.attempt);
        let found = task_records::read_task_records(api.engine(), &task, vec![key]).await?;
        let log = match found.into_values().next() {
            Some(Record::Log(log)) => log,
            _ => AttemptLog::default(),
        };
        let before = total(&log);
        let log = append(log, query.offset, &text).map_err(|end| {
            let offset = query.offset;
            let detail = format!("offset {offset} is past the end of the log at byte {end}");
            ApiError::new(ProblemKind::NotApplicable, detail)
        })?;
        let next_offset = total(&log);
        let stored = next_offset == before || api.claims().append_log(&task, &at, log).await?;
        Ok::<_, ApiError>(stored.then_some(next_offset))
    })
    .await?;
    Ok(Json(LogAppendResponse { next_offset }))
}

/// Uploads an artifact of a running attempt.
#[utoipa::path(put, path = paths::CLAIM_ARTIFACT, tag = "claims",
    request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    params(
        ("task" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        ("name" = String, Path, description = "The percent-encoded artifact name"),
        AttemptQuery,
    ),
    responses((status = 200, body = ArtifactView, description = "The stored artifact")))]
pub(crate) async fn artifact(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    place: PathParams,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<ArtifactView>, ApiError> {
    let query: AttemptQuery = extract::query(&uri)?;
    check_path(place.name())?;
    let holder = (query.worker.as_str(), query.attempt, query.epoch);
    let (task, at) = fence(&api, &caller, &place, holder).await?;
    // Before the bytes are read; they are counted once it is known how many they are.
    add_upload(read_uploads(&api, &task, &at).await?.totals, place.name(), "", 0)?;
    let mut file = tempfile::NamedTempFile::new().map_err(|error| ApiError::internal(&error))?;
    extract::read_chunks(&headers, body, ARTIFACT_BYTES_MAX, |piece| {
        file.write_all(&piece).map_err(|error| ApiError::internal(&error))
    })
    .await?;
    let kept = api.blobs().put_file(&task, file.path()).await?;
    let artifact = Artifact {
        name: place.name().to_owned(),
        blob: kept.name,
        bytes: kept.bytes,
        sha256: kept.sha256,
        directory: false,
    };
    save_upload(&api, &task, &at, &artifact).await?;
    Ok(Json(ArtifactView {
        step: at.step.to_string(),
        url: fill(paths::ARTIFACT, &[task.as_str(), at.step.as_str(), &artifact.name]),
        name: artifact.name,
        bytes: artifact.bytes,
        sha256: artifact.sha256,
    }))
}

/// Checks an artifact's name by the rule of plans: a path that stays within its directory.
fn check_path(name: &str) -> Result<(), ApiError> {
    let inside = name.split('/').all(|part| !matches!(part, "" | "." | ".."));
    if inside && name.len() <= NAME_BYTES_MAX && !name.chars().any(char::is_control) {
        return Ok(());
    }
    let message = format!(
        "expected a relative path of at most {NAME_BYTES_MAX} bytes, such as `out/notes.md`, \
         without `.`, `..` and control characters"
    );
    Err(bad_parameter("name", message))
}

fn upload_key(at: &Attempt, name: &str) -> Key {
    Key::ArtifactUpload(at.step.clone(), at.attempt, name.to_owned())
}

/// Counts one more upload; what is repeated, as after a lost answer, is counted once.
fn add_upload(
    mut totals: UploadTotals,
    name: &str,
    sha256: &str,
    bytes: u64,
) -> Result<UploadTotals, ApiError> {
    let refuse = |detail| Err(ApiError::new(ProblemKind::TooLarge, detail));
    if !totals.names.contains_key(name) && totals.names.len() >= ARTIFACTS_MAX {
        return refuse(format!("an attempt can upload at most {ARTIFACTS_MAX} artifacts"));
    }
    if totals.names.get(name).is_some_and(|before| before == sha256) {
        return Ok(totals);
    }
    totals.bytes = totals.bytes.saturating_add(bytes);
    if totals.bytes > ARTIFACTS_PUT_BYTES_MAX {
        return refuse(format!(
            "an attempt can upload at most {ARTIFACTS_PUT_BYTES_MAX} bytes of artifacts, \
             including overwritten ones; this upload would bring the total to {}",
            totals.bytes
        ));
    }
    totals.names.insert(name.to_owned(), sha256.to_owned());
    Ok(totals)
}

/// What an attempt has uploaded, and the versions that the next upload rests on.
struct AttemptUploads {
    claim: CommitId,
    totals: UploadTotals,
    version: Option<CommitId>,
}

/// Reads what was uploaded; an attempt that is not held any more is fenced.
async fn read_uploads(api: &Api, task: &TaskId, at: &Attempt) -> Result<AttemptUploads, ApiError> {
    let claim_key = Key::Claim(at.step.clone());
    let totals_key = Key::UploadTotals(at.step.clone(), at.attempt);
    let (scope, fields) = (Scope::Task(task.clone()), [claim_key.field(), totals_key.field()]);
    let [claim, totals] = api.engine().load_stored(scope, fields).await?;
    let fenced = || CommandRejection::Fenced { step: at.step.clone(), attempt: at.attempt };
    let stored = claim.ok_or_else(fenced)?;
    match Record::decode(&claim_key, &stored.bytes) {
        Ok(Record::Claim(claim))
            if claim.attempt == at.attempt
                && claim.worker == at.worker
                && claim.epoch == at.epoch => {}
        _ => return Err(fenced().into()),
    }
    let (claim, version) = (stored.version, totals.as_ref().map(|totals| totals.version));
    let decode = |totals: StoredRecord| Record::decode(&totals_key, &totals.bytes);
    let totals = match totals.map(decode).transpose() {
        Ok(Some(Record::UploadTotals(totals))) => totals,
        Ok(_) => UploadTotals::default(),
        Err(error) => return Err(ApiError::internal(&error)),
    };
    Ok(AttemptUploads { claim, totals, version })
}

/// Keeps which blob a name means, as long as the attempt is held.
async fn save_upload(
    api: &Api,
    task: &TaskId,
    at: &Attempt,
    artifact: &Artifact,
) -> Result<(), ApiError> {
    let totals_field = Key::UploadTotals(at.step.clone(), at.attempt).field();
    retry_on_conflict(|| async {
        let before = read_uploads(api, task, at).await?;
        let totals = add_upload(before.totals, &artifact.name, &artifact.sha256, artifact.bytes)?;
        let upload = Record::ArtifactUpload(artifact.clone());
        let commit = api
            .engine()
            .new_commit(Scope::Task(task.clone()))
            .guard(Key::Claim(at.step.clone()).field(), Some(before.claim))
            .guard(&totals_field, before.version)
            .put(upload_key(at, &artifact.name).field(), upload.encode())
            .put(&totals_field, Record::UploadTotals(totals).encode());
        Ok(api.engine().commit_raw(commit).await?.then_some(()))
    })
    .await
}

/// Gives the artifacts that a completion names. The one that the plan expects must be there.
pub(crate) async fn completed_artifacts(
    api: &Api,
    task: &TaskId,
    at: &Attempt,
    names: Vec<String>,
    may_expect_artifact: bool,
) -> Result<Vec<Artifact>, ApiError> {
    let pointer = "/outcome/artifacts";
    if names.len() > ARTIFACTS_MAX.min(BATCH_MAX) {
        return Err(bad_parameter(pointer, format!("expected at most {ARTIFACTS_MAX}")));
    }
    if may_expect_artifact
        && let Some(expected) =
            &task_records::definition(api.engine(), task, &at.step).await?.plan.artifact
        && !names.contains(expected)
    {
        let message =
            format!("the plan requires the artifact `{expected}`; upload it and list it here");
        return Err(bad_parameter(pointer, message));
    }
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let keys = names.iter().map(|name| upload_key(at, name)).collect();
    let found = task_records::read_task_records(api.engine(), task, keys).await?;
    let artifact = |(number, name): (usize, &String)| match found.get(&upload_key(at, name)) {
        Some(Record::ArtifactUpload(artifact)) => Ok(artifact.clone()),
        _ => {
            Err(bad_parameter(&format!("{pointer}/{number}"), format!("`{name}` was not uploaded")))
        }
    };
    names.iter().enumerate().map(artifact).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_puts_so_many_artifacts_and_bytes_and_no_more() {
        let put = |totals: UploadTotals, name: &str, bytes| {
            add_upload(totals, name, &format!("{name}{bytes}"), bytes)
        };
        let mut puts = UploadTotals::default();
        for number in 0..ARTIFACTS_MAX {
            puts = put(puts, &number.to_string(), 1).unwrap();
        }
        let fault = put(puts.clone(), "more", 1).expect_err("one too many");
        assert!(fault.is(ProblemKind::TooLarge));
        assert!(put(puts, "7", 2).is_ok(), "a name may be put over");
        let full = put(UploadTotals::default(), "a", ARTIFACTS_PUT_BYTES_MAX).unwrap();
        let full = put(full, "a", ARTIFACTS_PUT_BYTES_MAX).expect("a repeat is counted once");
        assert!(put(full, "a", 1).expect_err("too many").is(ProblemKind::TooLarge));
    }

    #[test]
    fn an_artifact_stays_within_its_directory() {
        for name in ["a", "out/notes.md", "ä b", "a..b"] {
            assert!(check_path(name).is_ok(), "{name}");
        }
        let long = "a".repeat(NAME_BYTES_MAX + 1);
        for name in ["", "/a", "a/", "..", "a/../b", "./a", "a\0", "a\nb", &long] {
            assert!(check_path(name).is_err(), "{name:?}");
        }
    }
}
