//! Sends the request of one `http` attempt and follows its redirects.

use std::collections::BTreeSet;
use std::error::Error;

use reqwest::header::{
    ACCEPT, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, LOCATION, USER_AGENT,
};
use reqwest::{Client, Method, Response, Url};
use serde_json::Value;
use standfast_engine::ports::crash;

use super::super::secrets::{SecretMasker, SecretResolver};
use super::super::{
    HandlerEffect, HandlerFailure, HandlerFailureClass, HandlerJob, HandlerReport, SecretError,
    SendOutcome,
};
use super::response::{self, HttpResponse};
use super::{HttpRequestInput, parse_url};
use standfast_http_client::addresses::{RefusedAddress, check_literal_host};
/// The header that carries an effect's key (draft-ietf-httpapi-idempotency-key-header).
const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// Headers that are removed on a cross-origin redirect.
const CREDENTIALS: [&str; 2] = ["authorization", "cookie"];

/// A request with its secrets resolved.
struct PreparedRequest {
    url: Url,
    headers: HeaderMap,
    /// Headers that are sent only to the original origin.
    origin_only_headers: Vec<HeaderName>,
    body: Option<String>,
}

/// Runs one attempt with a validated input. The caller handles timeouts and cancellation.
pub(super) async fn run(
    client: &Client,
    allow_private: bool,
    job: &HandlerJob,
    input: &HttpRequestInput,
) -> HandlerReport {
    let mut resolver = SecretResolver::new(&*job.secrets, &job.literal);
    let prepared = prepare(&mut resolver, input, job.effect.as_deref());
    let masker = resolver.masker();
    job.log.hide(masker.clone());
    let result = match prepared {
        Ok(request) => follow_redirects(client, allow_private, job, input, request).await,
        Err(fault) => Err(unsent(fault)),
    };
    match result {
        Ok(answer) => {
            let repeated = job.effect.as_ref().is_some_and(|effect| effect.is_repeated);
            response::report(input, &answer, &masker, repeated)
        }
        Err(failure) => mask(failure, &masker).into(),
    }
}

fn mask(failure: HandlerFailure, masker: &SecretMasker) -> HandlerFailure {
    HandlerFailure {
        message: masker.text(&failure.message),
        output: failure.output.map(|output| masker.value(output)),
        ..failure
    }
}

/// Creates a permanent failure for a request that was not sent.
fn unsent(message: impl std::fmt::Display) -> HandlerFailure {
    HandlerFailure { send_outcome: SendOutcome::NotSent, ..permanent(message) }
}

fn permanent(message: impl std::fmt::Display) -> HandlerFailure {
    HandlerFailure::new(HandlerFailureClass::Permanent, format!("http: {message}"))
}

fn prepare(
    resolver: &mut SecretResolver<'_>,
    input: &HttpRequestInput,
    effect: Option<&HandlerEffect>,
) -> Result<PreparedRequest, String> {
    let body = body(resolver, input).map_err(|fault| fault.to_string())?;
    let mut text =
        |field, text: &str| resolver.text(field, text).map_err(|fault| fault.to_string());
    let mut url = parse_url(&text("url", &input.url)?.0)?;
    if !input.query.is_empty() {
        for (name, value) in &input.query {
            let value = text("query", value)?.0;
            url.query_pairs_mut().append_pair(name, &value);
        }
    }
    url.set_fragment(None);
    let mut headers = HeaderMap::new();
    headers.insert(
        USER_AGENT,
        HeaderValue::from_static(concat!("standfast/", env!("CARGO_PKG_VERSION"))),
    );
    headers.insert(ACCEPT, HeaderValue::from_static("*/*"));
    if let Some(effect) = effect {
        let key =
            HeaderValue::from_bytes(effect.key.as_bytes()).map_err(|fault| fault.to_string())?;
        headers.insert(IDEMPOTENCY_KEY, key);
    }
    if body.is_some() && !matches!(input.body, Some(Value::String(_))) {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }
    let mut bound = Vec::new();
    for (name, value) in &input.headers {
        let (value, secret) = text("headers", value)?;
        let named = HeaderName::from_bytes(name.as_bytes()).map_err(|fault| fault.to_string())?;
        let value = HeaderValue::from_bytes(value.as_bytes())
            .map_err(|_| format!("header `{name}` must be one line of printable characters"))?;
        if secret || CREDENTIALS.contains(&named.as_str()) {
            bound.push(named.clone());
        }
        headers.insert(named, value);
    }
    Ok(PreparedRequest { url, headers, origin_only_headers: bound, body })
}

fn body(
    resolver: &mut SecretResolver<'_>,
    input: &HttpRequestInput,
) -> Result<Option<String>, SecretError> {
    Ok(match &input.body {
        None => None,
        Some(Value::String(text)) => Some(resolver.text("body", text)?.0),
        Some(other) => Some(resolver.value("body", other)?.to_string()),
    })
}

/// Sends the request and follows redirects, applying the same address checks to every hop.
async fn follow_redirects(
    client: &Client,
    allow_private: bool,
    job: &HandlerJob,
    input: &HttpRequestInput,
    request: PreparedRequest,
) -> Result<HttpResponse, HandlerFailure> {
    let PreparedRequest { mut url, mut headers, origin_only_headers: bound, body } = request;
    let method = Method::from_bytes(input.method.as_bytes()).map_err(unsent)?;
    let mut seen = BTreeSet::new();
    loop {
        if !allow_private {
            check_literal_host(&url).map_err(unsent)?;
        }
        seen.insert(url.clone());
        let mut sent = client.request(method.clone(), url.clone()).headers(headers.clone());
        if let Some(body) = &body {
            sent = sent.body(body.clone());
        }
        crash::point("send.before");
        let response = sent.send().await.map_err(|error| send_failure(&url, error))?;
        crash::point("send.sent"); // the server has the request; the response body is unread
        job.progress.signal();
        let status = response.status().as_u16();
        job.log.note(&format!("{method} {} returned {status}", display_url(&url)));
        let Some(next) = redirect(&url, &response, input).map_err(permanent)? else {
            let answer = response::read(response, display_url(&url), input, &job.progress).await;
            crash::point("send.answered");
            return answer;
        };
        if seen.len() > input.follow_redirects {
            let limit = input.follow_redirects;
            return Err(permanent(format!("more than {limit} redirects")));
        }
        if seen.contains(&next) {
            let place = display_url(&next);
            return Err(permanent(format!("redirect loop at {place}")));
        }
        if next.origin() != url.origin() {
            for name in &bound {
                headers.remove(name);
            }
        }
        url = next;
    }
}

/// Returns the redirect target, or `None` if the response is final.
fn redirect(
    url: &Url,
    response: &Response,
    input: &HttpRequestInput,
) -> Result<Option<Url>, String> {
    let status = response.status().as_u16();
    let wanted = input.expect_status.iter().any(|expected| expected.matches(status));
    if wanted || input.follow_redirects == 0 || !matches!(status, 301 | 302 | 303 | 307 | 308) {
        return Ok(None);
    }
    let Some(location) = response.headers().get(LOCATION) else { return Ok(None) };
    let fault =
        |why: &dyn std::fmt::Display| format!("invalid redirect from {}: {why}", display_url(url));
    let location = location.to_str().map_err(|why| fault(&why))?;
    let next = url.join(location).map_err(|why| fault(&why))?;
    let mut next = parse_url(next.as_str()).map_err(|why| fault(&why))?;
    next.set_fragment(None);
    Ok(Some(next))
}

/// Formats a URL for messages, without its query, which may contain sensitive data.
fn display_url(url: &Url) -> String {
    let mut place = url.clone();
    place.set_query(None);
    super::super::shorten(place.as_str(), 512)
}

fn send_failure(url: &Url, error: reqwest::Error) -> HandlerFailure {
    if let Some(why) = standfast_http_client::no_authorities(&error) {
        return unsent(format!("{}: {why}", display_url(url)));
    }
    let error = error.without_url();
    let mut causes = vec![error.to_string()];
    let mut cause = error.source();
    while let Some(one) = cause {
        if let Some(refused) = one.downcast_ref::<RefusedAddress>() {
            return unsent(refused);
        }
        causes.push(one.to_string());
        cause = one.source();
    }
    causes.dedup();
    let class = if error.is_builder() {
        HandlerFailureClass::Permanent
    } else {
        HandlerFailureClass::Retryable
    };
    let before = error.is_builder() || error.is_connect();
    let sent = if before { SendOutcome::NotSent } else { SendOutcome::Unknown };
    let message = format!("http: {}: {}", display_url(url), causes.join(": "));
    HandlerFailure { send_outcome: sent, ..HandlerFailure::new(class, message) }
}
