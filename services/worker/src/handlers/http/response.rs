//! Converts an HTTP response to a step's output or failure.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::Response;
use reqwest::header::{CONTENT_TYPE, HeaderMap, SET_COOKIE};
use serde_json::{Map, Value};
use standfast_domain::amounts::{Amounts, parse_amount};
use standfast_http_client::retry_after::read_retry_after;

use super::super::secrets::SecretMasker;
use super::super::{
    FAILURE_TEXT_BYTES_MAX, HandlerFailure, HandlerFailureClass, HandlerReport, HandlerSuccess,
    ProgressSignal, SendOutcome, shorten, strict_json,
};
use super::{HttpRequestInput, decode};

/// The maximum total size in bytes of the headers in the output. They are meant for inspection, not
/// for carrying data.
const HEADERS_BYTES_MAX: usize = 32 * 1024;
/// The status returned while another request with the same idempotency key is still running
/// (draft-ietf-httpapi-idempotency-key-header, section 2.6).
const CONFLICT: u16 = 409;

/// A response with its body buffered.
pub(super) struct HttpResponse {
    status: u16,
    display_url: String,
    headers: HeaderMap,
    body: Vec<u8>,
}

/// Reads a response body up to the limit.
pub(super) async fn read(
    mut response: Response,
    place: String,
    input: &HttpRequestInput,
    progress: &ProgressSignal,
) -> Result<HttpResponse, HandlerFailure> {
    let limit = input.response_limit;
    let status = response.status().as_u16();
    let wanted = expected(input, status);
    // The start of an error response is enough.
    let kept = if wanted { limit } else { limit.min(2 * FAILURE_TEXT_BYTES_MAX) };
    let mut body = Vec::new();
    while body.len() <= kept {
        let chunk = response.chunk().await.map_err(|error| {
            let error = error.without_url();
            HandlerFailure::new(
                HandlerFailureClass::Retryable,
                format!("http: {place}: the response was interrupted: {error}"),
            )
        })?;
        let Some(chunk) = chunk else { break };
        progress.signal();
        body.extend_from_slice(&chunk);
    }
    let received = body.len();
    let body = decode::decompress(response.headers(), body, kept).await;
    if wanted && received.max(body.len()) > limit {
        let message = format!(
            "http: {place}: the response has more than {limit} bytes; raise `response_limit` to \
             accept it"
        );
        return Err(HandlerFailure::new(HandlerFailureClass::Permanent, message));
    }
    Ok(HttpResponse { status, display_url: place, headers: response.headers().clone(), body })
}

fn expected(input: &HttpRequestInput, status: u16) -> bool {
    input.expect_status.iter().any(|expected| expected.matches(status))
}

/// Builds the handler's report, with secrets masked. `repeated` is true if an earlier request may
/// have been sent with the same key.
pub(super) fn report(
    input: &HttpRequestInput,
    answer: &HttpResponse,
    masker: &SecretMasker,
    repeated: bool,
) -> HandlerReport {
    let mut output = Map::new();
    output.insert("status".to_owned(), answer.status.into());
    output.insert("url".to_owned(), answer.display_url.clone().into());
    output.insert("headers".to_owned(), output_headers(&answer.headers, masker));
    let cost = cost(input, answer);
    if expected(input, answer.status) {
        let (name, body) = body(input, answer);
        output.insert(name.to_owned(), body);
        let output = masker.value(Value::Object(output));
        let success = HandlerSuccess { output, cost, ..HandlerSuccess::default() };
        return HandlerReport::Succeeded(success);
    }
    let text = decode::text(&answer.headers, &answer.body);
    let text = masker.text(&text.unwrap_or_else(|| String::from_utf8_lossy(&answer.body)));
    output.insert("body".to_owned(), shorten(&text, FAILURE_TEXT_BYTES_MAX).into());
    let output = masker.value(Value::Object(output));
    let HttpResponse { status, display_url: place, .. } = answer;
    let mut message = format!("http: {place} returned {status}");
    let (mut class, mut retry_after) = class(answer);
    let mut send_outcome = send_outcome(*status);
    if repeated && *status == CONFLICT {
        message.push_str(": the first request with this key is still running");
        class = HandlerFailureClass::Retryable;
        retry_after = read_retry_after(&answer.headers, SystemTime::now());
        send_outcome = SendOutcome::Unknown;
    }
    let failure = HandlerFailure::new(class, masker.text(&message)).with_output(output);
    HandlerFailure { retry_after, send_outcome, cost, ..failure }.into()
}

/// Extracts the request's cost from the response body. A missing amount is not reported.
fn cost(input: &HttpRequestInput, answer: &HttpResponse) -> Amounts {
    if input.cost.is_empty() {
        return Amounts::default();
    }
    let text = decode::text(&answer.headers, &answer.body).unwrap_or_default();
    let Ok(body) = strict_json::parse(text.as_bytes()) else { return Amounts::default() };
    let found = input.cost.iter().filter_map(|(meter, pointer)| {
        let amount = parse_amount(body.pointer(pointer)?)?;
        Some((meter.clone(), amount))
    });
    let mut cost = Amounts::default();
    found.for_each(|(meter, amount)| cost.report(meter, amount));
    cost
}

/// Classifies an unexpected status: the server either refused the request (RFC 9110, section 15) or
/// may have executed it.
fn send_outcome(status: u16) -> SendOutcome {
    match status {
        307 | 308 | 400..=499 | 501 | 505 => SendOutcome::Refused,
        _ => SendOutcome::Unknown,
    }
}

fn class(answer: &HttpResponse) -> (HandlerFailureClass, Option<Duration>) {
    let pause = read_retry_after(&answer.headers, SystemTime::now());
    match answer.status {
        429 => (HandlerFailureClass::RateLimited, pause),
        503 if pause.is_some() => (HandlerFailureClass::RateLimited, pause),
        408 | 500..=599 => (HandlerFailureClass::Retryable, None),
        _ => (HandlerFailureClass::Permanent, None),
    }
}

fn output_headers(headers: &HeaderMap, masker: &SecretMasker) -> Value {
    let mut shown = Map::new();
    let mut left = HEADERS_BYTES_MAX;
    for name in headers.keys().filter(|name| **name != SET_COOKIE) {
        let values = headers.get_all(name).iter();
        let values: Vec<_> = values.map(|v| String::from_utf8_lossy(v.as_bytes())).collect();
        let value = masker.text(&values.join(", "));
        let Some(rest) = left.checked_sub(name.as_str().len() + value.len()) else { break };
        left = rest;
        shown.insert(name.as_str().to_owned(), value.into());
    }
    Value::Object(shown)
}

fn body(input: &HttpRequestInput, answer: &HttpResponse) -> (&'static str, Value) {
    if input.method == "HEAD" {
        return ("body", Value::Null);
    }
    let Some(text) = decode::text(&answer.headers, &answer.body) else {
        return ("body_base64", STANDARD.encode(&answer.body).into());
    };
    let parsed = is_json(&answer.headers).then(|| strict_json::parse(text.as_bytes()).ok());
    ("body", parsed.flatten().unwrap_or_else(|| text.into()))
}

fn is_json(headers: &HeaderMap) -> bool {
    let Some(Ok(text)) = headers.get(CONTENT_TYPE).map(|value| value.to_str()) else {
        return false;
    };
    let kind = text.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    kind == "application/json" || kind == "text/json" || kind.ends_with("+json")
}
