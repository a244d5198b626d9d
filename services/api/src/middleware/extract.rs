//! Strict parsing of path parameters, queries and bodies.

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{FromRequestParts, Query, RawPathParams};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE, EXPECT};
use axum::http::request::Parts as Head;
use axum::http::{HeaderMap, Uri};
use futures::{StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_path_to_error::Segment;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::json::{self, DEPTH_MAX, JsonLimits};
use standfast_protocol::headers::{IDEMPOTENCY_KEY, JSON};
use standfast_protocol::limits::{
    KEY_BYTES_MAX, NOTE_BYTES_MAX, PAGE_LIMIT_DEFAULT, PAGE_LIMIT_MAX, WAIT_MS_MAX,
};
use standfast_protocol::problem::{Fault, ProblemKind};

use crate::Api;
use crate::middleware::problems::ApiError;
use crate::views::error_details::fault_views;

/// How long a body may take to arrive: a plan over a slow line, not a connection held open.
const BODY_TIME_MAX: Duration = Duration::from_secs(60);
/// The body limit of requests that carry a value, which has a limit of its own.
pub(crate) const VALUE_BODY_BYTES_MAX: usize = standfast_protocol::limits::VALUE_REQUEST_BYTES_MAX;
/// Levels that a request may wrap around a value of its own depth.
const ENVELOPE_DEPTH: usize = 4;

/// The decoded parameters of a path. One that its route lacks is empty.
#[derive(Default)]
pub(crate) struct PathParams {
    task: String,
    step: String,
    attempt: String,
    name: String,
}

impl FromRequestParts<Api> for PathParams {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, api: &Api) -> Result<Self, ApiError> {
        let params = RawPathParams::from_request_parts(head, api)
            .await
            .map_err(|_| ApiError::not_found("the decoded path is not valid UTF-8"))?;
        let text = |names: &[&str]| {
            let found = params.iter().find(|(name, _)| names.contains(name));
            found.map(|(_, value)| value.to_owned()).unwrap_or_default()
        };
        Ok(Self {
            task: text(&["id", "task"]),
            step: text(&["step"]),
            attempt: text(&["attempt"]),
            name: text(&["name"]),
        })
    }
}

impl PathParams {
    /// Creates the parameters of a request that did not arrive over HTTP.
    pub fn of_step(task: &str, step: &str, name: String) -> Self {
        Self { task: task.to_owned(), step: step.to_owned(), name, ..Self::default() }
    }

    /// Parses the task ID.
    pub fn task(&self) -> Result<TaskId, ApiError> {
        task_id(&self.task)
    }

    /// Parses the step ID.
    pub fn step(&self) -> Result<StepId, ApiError> {
        step_id(&self.step)
    }

    /// Parses the attempt number.
    pub fn attempt(&self) -> Result<u32, ApiError> {
        let text = &self.attempt;
        let number = text.parse().ok().filter(|number| *number > 0);
        number.ok_or_else(|| ApiError::not_found(format!("failed to find attempt `{text}`")))
    }

    /// Returns the `name` parameter without validating it.
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// Parses a task ID. A malformed ID is reported like an unknown one.
pub(crate) fn task_id(text: &str) -> Result<TaskId, ApiError> {
    TaskId::parse(text)
        .map_err(|error| ApiError::not_found(format!("failed to find the task: {error}")))
}

/// Reads the key under which a request may be repeated, if it has one.
pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    let Some(value) = headers.get(IDEMPOTENCY_KEY) else { return Ok(None) };
    let key = str::from_utf8(value.as_bytes()).ok();
    let Some(key) = key.filter(|key| (1..=KEY_BYTES_MAX).contains(&key.len())) else {
        let message = format!("expected 1 to {KEY_BYTES_MAX} bytes of UTF-8");
        return Err(bad_parameter("Idempotency-Key", message));
    };
    Ok(Some(key.to_owned()))
}

pub(crate) fn traceparent(headers: &HeaderMap) -> Option<String> {
    Some(headers.get(standfast_protocol::headers::TRACEPARENT)?.to_str().ok()?.to_owned())
}

/// Parses the query string.
pub(crate) fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T, ApiError> {
    match Query::<T>::try_from_uri(uri) {
        Ok(Query(value)) => Ok(value),
        Err(rejection) => Err(ApiError::invalid(rejection.body_text())),
    }
}

/// Checks the size of a page.
pub(crate) fn page_limit(limit: Option<u32>) -> Result<usize, ApiError> {
    let limit = limit.unwrap_or(PAGE_LIMIT_DEFAULT);
    if !(1..=PAGE_LIMIT_MAX).contains(&limit) {
        return Err(bad_parameter("?limit", format!("expected 1 to {PAGE_LIMIT_MAX}")));
    }
    Ok(limit as usize)
}

/// Checks the wait of a long poll.
pub(crate) fn wait(wait_ms: Option<u64>) -> Result<Duration, ApiError> {
    let wait_ms = wait_ms.unwrap_or(0);
    if wait_ms > WAIT_MS_MAX {
        return Err(bad_parameter("?wait_ms", format!("expected at most {WAIT_MS_MAX}")));
    }
    Ok(Duration::from_millis(wait_ms))
}

/// Rejects one parameter or field.
pub(crate) fn bad_parameter(pointer: &str, message: impl Into<String>) -> ApiError {
    let fault = Fault { pointer: pointer.to_owned(), message: message.into() };
    ApiError::invalid(format!("{}: {}", fault.pointer, fault.message)).with_errors(vec![fault])
}

/// Requires a media type, ignoring parameters such as `charset`.
pub(crate) fn require_media_type(headers: &HeaderMap, wanted: &str) -> Result<(), ApiError> {
    let found = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
    let (found, _) = found.split_once(';').unwrap_or((found, ""));
    let (name, _) = wanted.split_once(';').unwrap_or((wanted, ""));
    if found.trim().eq_ignore_ascii_case(name) {
        return Ok(());
    }
    let detail = format!("send the body as `Content-Type: {name}`");
    Err(ApiError::new(ProblemKind::UnsupportedMediaType, detail))
}

pub(crate) fn too_large(bytes_max: usize) -> ApiError {
    let detail = format!("the request body exceeds the limit of {bytes_max} bytes");
    ApiError::new(ProblemKind::TooLarge, detail)
}

/// Rejects a body whose `Content-Length` is too large.
fn check_length(headers: &HeaderMap, bytes_max: usize) -> Result<(), ApiError> {
    let length = headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok());
    let length = length.and_then(|text| text.parse::<u64>().ok());
    match length {
        Some(length) if length > bytes_max as u64 => Err(too_large(bytes_max)),
        Some(_) | None => Ok(()),
    }
}

/// Passes each chunk of the body to `take`, enforcing the size and time limits.
pub(crate) async fn read_chunks(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
    mut take: impl FnMut(Bytes) -> Result<(), ApiError>,
) -> Result<(), ApiError> {
    if let Err(error) = check_length(headers, bytes_max) {
        // A client that is still uploading would see a broken pipe instead of the 413, and retry.
        if !headers.contains_key(EXPECT) {
            let discard = body.into_data_stream().try_for_each(|_| std::future::ready(Ok(())));
            tokio::spawn(tokio::time::timeout(BODY_TIME_MAX, discard));
        }
        return Err(error);
    }
    let all = async {
        let mut stream = body.into_data_stream();
        let mut length = 0;
        while let Some(piece) = stream.next().await {
            let piece = piece.map_err(|_| ApiError::invalid("the request body is incomplete"))?;
            length += piece.len();
            if length > bytes_max {
                return Err(too_large(bytes_max));
            }
            take(piece)?;
        }
        Ok(())
    };
    match tokio::time::timeout(BODY_TIME_MAX, all).await {
        Ok(result) => result,
        Err(_) => {
            let seconds = BODY_TIME_MAX.as_secs();
            Err(ApiError::invalid(format!(
                "timed out after {seconds} s waiting for the request body"
            )))
        }
    }
}

/// Reads a body whole.
pub(crate) async fn bytes(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
) -> Result<Vec<u8>, ApiError> {
    let mut all = Vec::new();
    read_chunks(headers, body, bytes_max, |piece| {
        all.extend_from_slice(&piece);
        Ok(())
    })
    .await?;
    Ok(all)
}

/// Parses a JSON body strictly, reporting all syntax errors at once.
pub(crate) async fn json<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
) -> Result<T, ApiError> {
    require_media_type(headers, JSON)?;
    let bytes = bytes(headers, body, bytes_max).await?;
    read_request(parse_strict(&bytes, bytes_max)?)
}

/// Reads a worker's report like [`json()`], but tolerates broken characters in diagnostic text.
pub(crate) async fn report<T: DeserializeOwned>(
    headers: &HeaderMap,
    body: Body,
    bytes_max: usize,
) -> Result<T, ApiError> {
    require_media_type(headers, JSON)?;
    read_request(parse_report(&bytes(headers, body, bytes_max).await?, "")?)
}

/// Parses JSON with a worker's report at the pointer `base`. Half an emoji in a progress or error
/// message must not cost the attempt.
pub(crate) fn parse_report(bytes: &[u8], base: &str) -> Result<Value, ApiError> {
    parse_strict(bytes, bytes.len()).or_else(|error| {
        let pointers = ["error", "outcome/message", "details", "reason"]
            .map(|field| format!("{base}/{field}"));
        let repaired = json::repair_diagnostics(bytes, &pointers.each_ref().map(String::as_str));
        parse_strict(&repaired.ok_or(error)?, bytes.len())
    })
}

/// Reads JSON text strictly. Values within it are checked against their own depth by
/// [`check_depth`]; here their envelope may come on top.
pub(crate) fn parse_strict(bytes: &[u8], bytes_max: usize) -> Result<Value, ApiError> {
    let limits = JsonLimits { bytes_max, depth_max: DEPTH_MAX + ENVELOPE_DEPTH };
    json::read(bytes, limits).map_err(|faults| {
        let count = faults.len();
        let detail =
            format!("the request body has {count} error{}", if count == 1 { "" } else { "s" });
        ApiError::new(ProblemKind::InvalidJson, detail).with_errors(fault_views(&faults))
    })
}

/// Rejects a value that is nested too deeply.
pub(crate) fn check_depth(value: &Value, pointer: &str) -> Result<(), ApiError> {
    let mut faults = json::check_value(value, DEPTH_MAX);
    if faults.is_empty() {
        return Ok(());
    }
    for fault in &mut faults {
        fault.pointer.insert_str(0, pointer);
    }
    Err(ApiError::new(ProblemKind::InvalidJson, "the request body is nested too deeply")
        .with_errors(fault_views(&faults)))
}

/// Deserialises a request. Errors carry a JSON Pointer.
pub(crate) fn read_request<T: DeserializeOwned>(value: Value) -> Result<T, ApiError> {
    if !value.is_object() {
        let message = "expected an object".to_owned(); // a list would be read as its fields
        let fault = Fault { pointer: String::new(), message: message.clone() };
        return Err(ApiError::invalid(message).with_errors(vec![fault]));
    }
    serde_path_to_error::deserialize(value).map_err(|error| {
        let (pointer, message) = (pointer(error.path()), json_terms(&error.inner().to_string()));
        ApiError::invalid(message.clone()).with_errors(vec![Fault { pointer, message }])
    })
}

/// Replaces Rust type names in a serde error with JSON terms.
fn json_terms(message: &str) -> String {
    let Some((found, expected)) = message.rsplit_once(", expected ") else {
        return message.to_owned();
    };
    let expected = match expected {
        "u8" => "an integer from 0 to 255",
        "u16" => "an integer from 0 to 65535",
        "u32" => "an integer from 0 to 4294967295",
        "u64" | "usize" => "a non-negative integer",
        "i64" => "an integer",
        "f64" => "a number",
        name if name.starts_with("struct ") || name.contains("tagged enum ") => "an object",
        other => other,
    };
    format!("{found}, expected {expected}")
}

/// Converts a path to a JSON Pointer.
fn pointer(path: &serde_path_to_error::Path) -> String {
    let each = path.iter().map(|segment| match segment {
        Segment::Seq { index } => format!("/{index}"),
        Segment::Map { key } => format!("/{}", key.replace('~', "~0").replace('/', "~1")),
        Segment::Enum { .. } | Segment::Unknown => String::new(),
    });
    each.collect()
}

/// Rejects a note or reason that is too long.
pub(crate) fn check_note(note: Option<&str>, pointer: &str) -> Result<(), ApiError> {
    match note {
        Some(note) if note.len() > NOTE_BYTES_MAX => {
            let found = note.len();
            Err(bad_parameter(
                pointer,
                format!("expected at most {NOTE_BYTES_MAX} bytes, found {found}"),
            ))
        }
        Some(_) | None => Ok(()),
    }
}

/// Parses a step ID. A malformed ID is reported like an unknown one.
pub(crate) fn step_id(name: &str) -> Result<StepId, ApiError> {
    StepId::new(name)
        .map_err(|fault| ApiError::not_found(format!("failed to find the step: {fault}")))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;
    use standfast_protocol::tasks::StopRequest;

    use super::*;

    #[test]
    fn only_json_is_json() {
        let mut headers = HeaderMap::new();
        assert!(require_media_type(&headers, JSON).is_err());
        for (text, right) in [
            ("application/json", true),
            ("Application/JSON; charset=utf-8", true),
            ("text/plain", false),
            ("application/json-seq", false),
            ("application/x-www-form-urlencoded", false),
        ] {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(text));
            assert_eq!(require_media_type(&headers, JSON).is_ok(), right, "{text}");
        }
    }

    #[test]
    fn what_does_not_fit_is_named_by_its_place() {
        for (body, pointer) in [
            (serde_json::json!({ "mode": "now" }), "/mode"),
            (serde_json::json!({ "mode": "halt", "a/b": 1 }), "/a~1b"),
        ] {
            let error = serde_path_to_error::deserialize::<_, StopRequest>(&body).unwrap_err();
            assert_eq!(super::pointer(error.path()), pointer, "{body}: {error}");
        }
        for other in [serde_json::json!([]), serde_json::json!("x")] {
            assert!(
                read_request::<StopRequest>(other)
                    .is_err_and(|fail| fail.detail().contains("object"))
            );
        }
    }

    #[test]
    fn what_was_expected_is_said_in_terms_of_json() {
        use standfast_protocol::workers::Announcement;

        let announce = |handler: Value, concurrency: Value| {
            let body = serde_json::json!({
                "worker": "w-1", "queues": ["q"], "handlers": [handler], "concurrency": concurrency,
            });
            let error = read_request::<Announcement>(body).map(drop).unwrap_err();
            error.detail().to_owned()
        };
        assert_eq!(
            announce("mine".into(), 1.into()),
            "invalid type: string \"mine\", expected an object"
        );
        let handler = serde_json::json!({"name": "mine"});
        assert_eq!(
            announce(handler, (-1).into()),
            "invalid value: integer `-1`, expected an integer from 0 to 4294967295"
        );
    }

    #[test]
    fn limits_of_pages_are_kept() {
        assert_eq!(page_limit(None).unwrap(), PAGE_LIMIT_DEFAULT as usize);
        assert!(page_limit(Some(0)).is_err());
        assert!(page_limit(Some(201)).is_err());
        assert!(wait(Some(WAIT_MS_MAX + 1)).is_err());
    }
}
