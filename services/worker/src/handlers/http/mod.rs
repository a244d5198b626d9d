//! The `http` handler, which sends one request and reads its response.
//!
//! # Input
//!
//! - `url`: an `http` or `https` URL without a user or password
//! - `method`: `GET` (the default), `HEAD`, `POST`, `PUT`, `PATCH` or `DELETE`
//! - `body`: for `POST`, `PUT`, `PATCH` and `DELETE`; a string is sent unchanged, and any other
//!   value as compact JSON, with the type `application/json` unless a header overrides it
//! - `headers`: additional headers; `host`, `connection` and framing headers are rejected
//! - `query`: query parameters to append to the URL
//! - `expect_status`: the successful statuses, as numbers or classes such as `"2xx"`; defaults to
//!   `["2xx"]`
//! - `response_limit`: the maximum body size in bytes; defaults to 1 MiB, at most 64 MiB
//! - `cost`: for each meter, a JSON Pointer to its amount in the response body, such
//!   as `{usd: /usage/cost}`
//! - `follow_redirects`: the maximum number of redirects, from 0 to 5; defaults to 5; write
//!   methods follow none
//!
//! `${{ secrets.NAME }}` in a string of `url`, `headers`, `query` or `body` is resolved when the
//! request is sent. A cross-origin redirect removes `authorization`, `cookie` and every header that
//! contained a secret. The request uses the attempt's deadline, and the only other timeout is the
//! connect timeout.
//!
//! # Output
//!
//! `{ "status": 200, "url": …, "headers": {…}, "body": … }`: `url` is the final URL, without its
//! query. Header names are in lower case, repeated headers are joined, and `set-cookie` is omitted
//! because it is a credential. `body` is a JSON value if the content type is JSON and the body is
//! valid, and otherwise a string. Compression and charsets are decoded, and a binary body is in
//! `body_base64` instead. For `HEAD`, `body` is null.
//!
//! # Failure
//!
//! DNS errors, connection errors, interrupted responses, 408 and 5xx are `retryable`. 429, and 503
//! with `Retry-After`, are `rate_limited`. Any other unexpected status, a refused address, an
//! oversized response and too many redirects are `permanent`. After an unexpected status, the
//! failure's output contains the status, the headers and the start of the body.
//!
//! # Effects
//!
//! Unless the step declares otherwise, GET and HEAD have no side effects, PUT and DELETE are
//! `idempotent`, and POST and PATCH are `irreversible`. A request with an effect sends its key as
//! `Idempotency-Key`, unchanged across retries, unless the plan sets that header. Cancellation does
//! not abort such a request once it is in flight: the handler waits for the response until the
//! attempt's deadline, so that the effect does not become uncertain needlessly. A response with an
//! expected status is the receipt. The effect has not happened if no connection was made, or if the
//! server refused it with 307, 308, 4xx, 501 or 505. Any other status, or no response, is
//! inconclusive. So is 409 if an earlier attempt may have sent the request: it means that the first
//! request with this key is still running, and the failure is `retryable`. When used as an effect's
//! `check`, an expected status means that the effect has happened, and 404 or 410 that it has not.
//!
//! # Addresses
//!
//! Requests can only reach public addresses, unless the worker's operator allows private ones. IP
//! literals are checked before each hop, and host names by the resolved addresses that the
//! connection will use. Proxy settings in the environment are ignored.

mod decode;
mod request;
mod response;

use async_trait::async_trait;
use reqwest::Url;
use reqwest::header::{HeaderName, HeaderValue};
use serde_json::Value;
use standfast_domain::amounts::is_counted;
use standfast_domain::ids::Meter;
use standfast_domain::state::record::EffectClass;
use standfast_http_client::addresses::guarded_client;

use super::fields::{InputFields, display_value, escape, is_template, one_or_more, type_name};
use super::{
    Handler, HandlerFailure, HandlerFailureClass, HandlerJob, HandlerReport, InputFault,
    OUTPUT_BYTES_MAX, SendOutcome, effect, faults_failure,
};

/// The default of `response_limit`, in bytes.
const RESPONSE_BYTES_DEFAULT: u64 = 1024 * 1024;
/// The maximum number of redirects. Legitimate chains are shorter.
const REDIRECTS_MAX: u64 = 5;
/// The fields of an input.
const FIELDS: [&str; 9] = [
    "url",
    "method",
    "headers",
    "query",
    "body",
    "expect_status",
    "response_limit",
    "follow_redirects",
    "cost",
];
/// The supported methods and their default effect classes (RFC 9110, section 9.2).
const METHODS: [(&str, EffectClass); 6] = [
    ("GET", EffectClass::None),
    ("HEAD", EffectClass::None),
    ("PUT", EffectClass::Idempotent),
    ("DELETE", EffectClass::Idempotent),
    ("POST", EffectClass::Irreversible),
    ("PATCH", EffectClass::Irreversible),
];
/// Connection-level headers, which a plan cannot set.
const RESERVED_HEADERS: [&str; 9] = [
    "host",
    "connection",
    "content-length",
    "transfer-encoding",
    "upgrade",
    "te",
    "trailer",
    "expect",
    "proxy-authorization",
];

/// The `http` handler.
pub struct HttpHandler {
    client: reqwest::Client,
    allow_private: bool,
}

impl HttpHandler {
    /// Creates the handler. With `allow_private_addresses`, the operator lets plans reach any
    /// address that this machine can reach.
    pub fn new(allow_private_addresses: bool) -> Result<Self, reqwest::Error> {
        let client = guarded_client(allow_private_addresses).build()?;
        Ok(Self { client, allow_private: allow_private_addresses })
    }
}

#[async_trait]
impl Handler for HttpHandler {
    fn name(&self) -> &str {
        "http"
    }

    fn check(&self, input: &Value) -> Vec<InputFault> {
        read_input(input).1
    }

    fn effect(&self, input: &Value) -> Result<EffectClass, String> {
        match input.get("method") {
            None => Ok(EffectClass::None),
            Some(method) if is_template(method) => {
                Err("declare the effect's class, because `method` is not known until the step runs"
                    .to_owned())
            }
            Some(method) => Ok(find_method(method).map_or(EffectClass::None, |(_, class)| class)),
        }
    }

    fn check_receipt(&self, receipt: &Value) -> Result<(), String> {
        let status = receipt.get("status").and_then(Value::as_u64);
        match status.is_some_and(|status| (100..600).contains(&status)) {
            true => Ok(()),
            false => Err("expected an `http` response with a status, such as {\"status\": 201, \
                          \"body\": {\"id\": \"p-7\"}}"
                .to_owned()),
        }
    }

    fn uses_directory(&self) -> bool {
        false
    }

    fn may_block(&self) -> bool {
        false
    }

    /// Returns true for the statuses 404 and 410.
    fn means_not_happened(&self, failure: &HandlerFailure) -> bool {
        let status = failure.output.as_ref().map(|output| &output["status"]);
        status.is_some_and(|status| *status == 404 || *status == 410)
    }

    async fn run(&self, job: HandlerJob) -> HandlerReport {
        let input = match read_input(&job.input) {
            (Some(input), faults) if faults.is_empty() => input,
            (_, faults) => return faults_failure("http", &faults).into(),
        };
        let Some(effect) = job.effect.clone() else {
            return tokio::select! {
                biased;
                () = job.cancel.cancelled() => cancelled().into(),
                report = self.run_until_cancelled(&job, &input) => report,
            };
        };
        let asked = tokio::select! {
            biased;
            () = job.cancel.cancelled() => Some(cancelled().into()),
            asked = effect::request_permission(Some(&effect), job.deadline) => asked,
        };
        match asked {
            Some(report) => report,
            None => self.run_until_cancelled(&job, &input).await,
        }
    }
}

impl HttpHandler {
    async fn run_until_cancelled(
        &self,
        job: &HandlerJob,
        input: &HttpRequestInput,
    ) -> HandlerReport {
        let running = request::run(&self.client, self.allow_private, job, input);
        tokio::time::timeout(job.deadline, running).await.unwrap_or_else(|_| {
            let time = job.deadline;
            let message = format!("http: timed out after {time:?}");
            HandlerFailure::new(HandlerFailureClass::Timeout, message).into()
        })
    }
}

fn cancelled() -> HandlerFailure {
    HandlerFailure {
        send_outcome: SendOutcome::NotSent,
        ..HandlerFailure::new(HandlerFailureClass::Cancelled, "http: cancelled")
    }
}

/// A status or a class of statuses that counts as success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedStatus {
    Code(u16),
    Class(u16),
}

impl ExpectedStatus {
    fn matches(self, status: u16) -> bool {
        match self {
            Self::Code(one) => one == status,
            Self::Class(hundred) => hundred == status / 100,
        }
    }
}

/// A validated input. Its strings may still contain secret references.
#[derive(Clone, Debug, PartialEq)]
struct HttpRequestInput {
    url: String,
    method: &'static str,
    body: Option<Value>,
    headers: Vec<(String, String)>,
    query: Vec<(String, String)>,
    expect_status: Vec<ExpectedStatus>,
    response_limit: usize,
    follow_redirects: usize,
    /// For each meter, the JSON Pointer to its amount in the response body.
    cost: Vec<(Meter, String)>,
}

fn read_input(input: &Value) -> (Option<HttpRequestInput>, Vec<InputFault>) {
    let mut fields = InputFields::new(input, &FIELDS);
    let url = read_url(&mut fields);
    let method = read_method(&mut fields);
    let body = read_body(&mut fields, method);
    let headers = read_headers(&mut fields);
    let query = fields.texts("query");
    let expect_status = read_expect_status(&mut fields);
    let limit = fields.size("response_limit", OUTPUT_BYTES_MAX as u64);
    let limit = limit.unwrap_or(RESPONSE_BYTES_DEFAULT);
    let most = if is_write_method(method) { 0 } else { REDIRECTS_MAX };
    let follow = fields.number("follow_redirects", 0, most).unwrap_or(most);
    let cost = read_cost(&mut fields);
    let read = url.map(|url| HttpRequestInput {
        url,
        method,
        body,
        headers,
        query,
        expect_status,
        response_limit: usize::try_from(limit).unwrap_or(OUTPUT_BYTES_MAX),
        follow_redirects: usize::try_from(follow).unwrap_or_default(),
        cost,
    });
    (read, fields.finish())
}

fn read_cost(fields: &mut InputFields<'_>) -> Vec<(Meter, String)> {
    let mut cost = Vec::new();
    for (name, pointer) in fields.texts("cost") {
        let at = format!("/cost/{}", escape(&name));
        match Meter::new(&name) {
            Ok(_) if is_counted(&name) => {
                fields.fault(&at, "this meter is counted automatically; remove it")
            }
            Ok(_) if !pointer.starts_with('/') && !pointer.contains("${{") => {
                fields.fault(&at, "expected a JSON Pointer into the body, such as `/usage/cost`");
            }
            Ok(meter) => cost.push((meter, pointer)),
            Err(fault) => fields.fault(&at, fault.to_string()),
        }
    }
    cost
}

fn read_url(fields: &mut InputFields<'_>) -> Option<String> {
    let value = fields.required("url")?;
    let Some(text) = value.as_str() else {
        fields.fault("/url", format!("expected a string, found {}", type_name(value)));
        return None;
    };
    if !is_template(value)
        && let Err(fault) = parse_url(text)
    {
        fields.fault("/url", fault);
    }
    Some(text.to_owned())
}

/// Parses and validates a request URL or a redirect target.
fn parse_url(text: &str) -> Result<Url, String> {
    let url = Url::parse(text).map_err(|fault| format!("invalid URL: {fault}"))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(format!("unsupported scheme `{}`; use http or https", url.scheme()));
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("the URL cannot contain a user or password; use a header".to_owned());
    }
    Ok(url)
}

/// Returns true for methods that may modify the resource.
fn is_write_method(method: &str) -> bool {
    !matches!(method, "GET" | "HEAD")
}

fn find_method(value: &Value) -> Option<(&'static str, EffectClass)> {
    let method = value.as_str()?;
    METHODS.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(method))
}

fn read_method(fields: &mut InputFields<'_>) -> &'static str {
    let Some(value) = fields.get("method").filter(|value| !is_template(value)) else {
        return "GET";
    };
    match find_method(value) {
        Some((name, _)) => name,
        None => {
            let names: Vec<String> = METHODS.iter().map(|(name, _)| format!("`{name}`")).collect();
            let message =
                format!("expected one of {}, found {}", names.join(", "), display_value(value));
            fields.fault("/method", message);
            "GET"
        }
    }
}

fn read_body(fields: &mut InputFields<'_>, method: &str) -> Option<Value> {
    let templated_method = fields.get("method").is_some_and(is_template);
    let body = fields.get("body").cloned();
    if body.is_some() && !is_write_method(method) && !templated_method {
        fields.fault("/body", format!("a {method} request cannot have a body"));
    }
    body
}

fn read_headers(fields: &mut InputFields<'_>) -> Vec<(String, String)> {
    let headers = fields.texts("headers");
    for (name, value) in &headers {
        let pointer = format!("/headers/{}", escape(name));
        if HeaderName::from_bytes(name.as_bytes()).is_err() {
            fields.fault(&pointer, "invalid header name");
        }
        if RESERVED_HEADERS.contains(&name.to_ascii_lowercase().as_str()) {
            fields.fault(&pointer, format!("header `{name}` cannot be set by a plan"));
        }
        if HeaderValue::from_bytes(value.as_bytes()).is_err() {
            fields.fault(&pointer, "a header value must be one line of printable characters");
        }
    }
    headers
}

fn read_expect_status(fields: &mut InputFields<'_>) -> Vec<ExpectedStatus> {
    let success = vec![ExpectedStatus::Class(2)];
    let Some(value) = fields.get("expect_status").filter(|value| !is_template(value)) else {
        return success;
    };
    let one = |item: &Value| match item {
        Value::Number(number) => {
            let status = number.as_u64().filter(|status| (200..=599).contains(status))?;
            u16::try_from(status).ok().map(ExpectedStatus::Code)
        }
        Value::String(text) => {
            let hundred = text.strip_suffix("xx")?.parse().ok()?;
            (2..=5).contains(&hundred).then_some(ExpectedStatus::Class(hundred))
        }
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
    };
    let items = one_or_more(value);
    let read: Option<Vec<ExpectedStatus>> =
        items.and_then(|items| items.iter().filter(|item| !is_template(item)).map(one).collect());
    read.unwrap_or_else(|| {
        let message = format!(
            "expected one or more statuses from 200 to 599 or classes such as `2xx`, found {}",
            display_value(value)
        );
        fields.fault("/expect_status", message);
        success
    })
}

#[cfg(test)]
mod tests;
