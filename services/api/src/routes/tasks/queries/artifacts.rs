//! Lists and downloads artifacts.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderValue, Uri};
use axum::response::{IntoResponse, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use standfast_domain::rules::permissions::Permission;
use standfast_domain::state::outcome::Artifact;
use standfast_engine::queries::artifacts::{find_artifact, list_artifacts, require_input_access};
use standfast_protocol::artifacts::ArtifactPage;
use standfast_protocol::headers::OCTETS;
use standfast_protocol::paths;
use utoipa::IntoParams;

use crate::middleware::auth::{Authenticated, AuthorizedTask, required};
use crate::middleware::extract::{self, PathParams};
use crate::middleware::problems::ApiError;
use crate::{Api, views};

/// Characters that are percent-encoded in a file name.
const FILE_NAME_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');

/// Lists the artifacts of a task's finished steps.
#[utoipa::path(get, path = paths::ARTIFACTS, tag = "artifacts",
    params(("id" = String, Path, description = "The task ID")),
    responses((status = 200, body = ArtifactPage, description = "The artifacts")))]
pub(crate) async fn list(
    State(api): State<Api>,
    AuthorizedTask { records, .. }: AuthorizedTask<required::View>,
) -> Result<Json<ArtifactPage>, ApiError> {
    let found = list_artifacts(api.engine(), &records).await?;
    let mut artifacts = views::step::artifacts(&records, &found);
    artifacts.sort_by(|a, b| (&a.step, &a.name).cmp(&(&b.step, &b.name)));
    Ok(Json(ArtifactPage { artifacts }))
}

/// Query of an artifact's bytes.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct DownloadQuery {
    /// For workers: the claimed step that uses this artifact as input.
    #[serde(default, rename = "for")]
    reader: Option<String>,
}

/// Downloads an artifact.
#[utoipa::path(get, path = paths::ARTIFACT, tag = "artifacts",
    params(
        ("id" = String, Path, description = "The task ID"),
        ("step" = String, Path, description = "The step ID"),
        ("name" = String, Path, description = "The percent-encoded artifact name"),
        DownloadQuery,
    ),
    responses(
        (status = 200, body = Vec<u8>, content_type = "application/octet-stream",
            description = "The artifact's content"),
    ))]
pub(crate) async fn download(
    State(api): State<Api>,
    Authenticated(caller): Authenticated,
    path: PathParams,
    uri: Uri,
) -> Result<Response, ApiError> {
    let query: DownloadQuery = extract::query(&uri)?;
    let (task, step) = (path.task()?, path.step()?);
    match &query.reader {
        Some(reader) if caller.identity.has_permission(Permission::Work) => {
            require_input_access(api.engine(), &caller.identity, &task, &step, reader).await?;
        }
        Some(_) | None => {
            AuthorizedTask::<required::View>::find(&api, caller, task.clone()).await?;
        }
    }
    let artifact = find_artifact(api.engine(), &task, &step, path.name()).await?;
    let stream = api.blobs().stream(&artifact.blob).await?;
    let mut response = Body::from_stream(stream).into_response();
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(OCTETS));
    headers.insert(CONTENT_LENGTH, HeaderValue::from(artifact.bytes));
    headers.insert(CONTENT_DISPOSITION, disposition(&artifact));
    Ok(response)
}

/// Builds `Content-Disposition` with an ASCII file name and its exact RFC 8187 form.
fn disposition(artifact: &Artifact) -> HeaderValue {
    let name = artifact.name.rsplit('/').next().unwrap_or_default();
    let name = if artifact.directory { format!("{name}.tar") } else { name.to_owned() };
    let ascii: String = name
        .chars()
        .map(|c| match c {
            'a'..='z' | 'A'..='Z' | '0'..='9' | '.' | '-' | '_' | ' ' => c,
            _ => '_',
        })
        .collect();
    let encoded = utf8_percent_encode(&name, FILE_NAME_ESCAPES);
    let text = format!("attachment; filename=\"{ascii}\"; filename*=UTF-8''{encoded}");
    HeaderValue::from_str(&text).unwrap_or(HeaderValue::from_static("attachment"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_name_cannot_end_its_header() {
        let artifact = Artifact {
            name: "out/a\"b\r\né.html".into(),
            blob: String::new(),
            bytes: 0,
            sha256: String::new(),
            directory: false,
        };
        assert_eq!(
            disposition(&artifact),
            "attachment; filename=\"a_b___.html\"; filename*=UTF-8''a%22b%0D%0A%C3%A9.html"
        );
    }
}
