//! Checks each request's host, origin and token, and adds security headers to the response.
//!
//! Changes must come from the API's own origin. Only the routes for scoped tokens, which
//! authenticate their callers themselves, accept other origins.

use std::panic::AssertUnwindSafe;

use axum::extract::{Request, State};
use axum::http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, HOST, ORIGIN, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::request::Parts as Head;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::rules::permissions::delegation::Delegation;
use standfast_engine::installation::refusals::RefusedCommand;
use standfast_engine::installation::tokens::{Identity, SCOPED_PREFIX, TokenStatus};
use standfast_protocol::headers::{ACT_AS, TENANT, USER, USER_GROUPS};
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;

use crate::Api;
use crate::middleware::auth::{AuthMode, Caller};
use crate::middleware::cookies;
use crate::middleware::extract::bad_parameter;
use crate::middleware::problems::{ApiError, RefusalDetails};

/// The path of the readiness check.
pub const READY: &str = "/readyz";
/// Returns true if a path needs no token, because it reveals nothing or checks a signature.
pub(crate) fn is_open(path: &str) -> bool {
    [paths::HEALTH, READY, paths::OPENAPI].contains(&path)
        || path.starts_with(paths::HOOK.trim_end_matches("{name}"))
        || is_callback(path)
}

fn is_callback(path: &str) -> bool {
    path.starts_with(paths::CALLBACK.trim_end_matches("{name}"))
}

fn is_scoped(path: &str) -> bool {
    path.strip_prefix(paths::SCOPE).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The header in which browsers report a request's origin.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Authenticates a request, runs it and logs a rejection.
pub(crate) async fn guard(State(api): State<Api>, request: Request, next: Next) -> Response {
    let (mut head, body) = request.into_parts();
    let (method, path) = (head.method.clone(), head.uri.path().to_owned());
    let mut actor = String::from("nobody");
    let admitted = match is_open(&path) || is_scoped(&path) {
        true => Ok(None),
        false => authenticate(&api, &head).await.and_then(|it| delegated(it, &head)).map(Some),
    };
    let mut response = match admitted {
        Ok(caller) => {
            if let Some(caller) = caller {
                actor = caller.principal().to_string();
                head.extensions.insert(caller);
            }
            run(next, Request::from_parts(head, body)).await
        }
        Err(fail) => fail.into_response(),
    };
    if let Some(refused) = response.extensions().get::<RefusalDetails>() {
        // The path of a callback is its credential.
        let path = if is_callback(&path) { paths::CALLBACK } else { &path };
        note(&api, &actor, &method, path, response.status(), refused);
    }
    harden(response.headers_mut());
    response
}

/// Logs every permission error, and other errors of requests that make changes.
fn note(
    api: &Api,
    actor: &str,
    method: &Method,
    path: &str,
    status: StatusCode,
    refused: &RefusalDetails,
) {
    let RefusalDetails { kind, detail, right, task, awaits_worker } = refused;
    let right = match right {
        Some(right) => Some(right.as_str()),
        None => (status == StatusCode::UNAUTHORIZED).then_some("token"),
    };
    if let Some(right) = right {
        let task = task.as_ref().map(TaskId::as_str);
        let command = format!("{method} {path}");
        let refused = RefusedCommand { principal: actor, right, task, command: &command };
        api.tokens().record_refusal(&refused);
    } else if *awaits_worker {
        // `standfast start` repeats its request several times a second until the worker is up.
        tracing::debug!(actor, %method, path, detail, "request rejected");
    } else if !is_safe(method) {
        let status = status.as_u16();
        tracing::info!(actor, %method, path, status, kind, detail, "request rejected");
    }
}

/// Runs the handler; a panic in it becomes an answer.
async fn run(next: Next, request: Request) -> Response {
    match AssertUnwindSafe(next.run(request)).catch_unwind().await {
        Ok(response) => response,
        Err(panic) => {
            let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
            let cause = format!("the handler panicked: {}", text.unwrap_or_default());
            ApiError::internal(&cause).into_response()
        }
    }
}

/// Stops browsers from sniffing, caching or executing the response.
fn harden(headers: &mut HeaderMap) {
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    let policy = HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'; sandbox");
    headers.insert(CONTENT_SECURITY_POLICY, policy);
}

fn is_safe(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

async fn authenticate(api: &Api, head: &Head) -> Result<Caller, ApiError> {
    let host = host(head)?;
    let own = &api.settings().public_hosts;
    if !own.is_empty() && !is_loopback(host) && !own.iter().any(|name| is_named(host, name)) {
        return Err(bad_host());
    }
    // A WebSocket starts with a GET, and browsers allow it from any origin.
    let is_socket = [paths::WORKER_CONNECT, paths::CLIENT_CONNECT].contains(&head.uri.path());
    if !is_safe(&head.method) || is_socket {
        check_origin(&head.headers, host)?;
    }
    let access = &api.settings().access;
    let secret = bearer(&head.headers)?.or_else(|| cookies::token(&head.headers, host));
    let secret = secret.ok_or_else(|| unauthorized(access))?;
    if secret.starts_with(SCOPED_PREFIX) {
        let detail = format!("a scoped token is valid only for the paths below {}", paths::SCOPE);
        return Err(ApiError::new(ProblemKind::Unauthorized, detail));
    }
    let another = acting_as(&head.headers)?;
    if access.owner().is_some_and(|token| token.matches(secret)) {
        let principal = another.unwrap_or_else(Principal::local);
        let identity = Identity { principal, ..Identity::local() };
        return Ok(Caller { identity, credential: None });
    }
    let status = match access {
        AuthMode::Tokens | AuthMode::OwnerOrTokens(_) => api.tokens().token_status(secret).await?,
        AuthMode::Owner(_) => TokenStatus::Unknown,
    };
    match status {
        TokenStatus::Valid(_) if another.is_some() => {
            let detail = "acting as another principal is only supported in embedded mode; use \
                that principal's token";
            Err(ApiError::new(ProblemKind::Forbidden, detail))
        }
        TokenStatus::Valid(credential) => {
            Ok(Caller { identity: credential.identity.clone(), credential: Some(credential) })
        }
        TokenStatus::Expired => {
            let detail = "the token has expired; ask an admin for a new one";
            Err(ApiError::new(ProblemKind::Unauthorized, detail))
        }
        TokenStatus::Unknown => Err(unauthorized(access)),
    }
}

/// Applies the tenant and end user that a request names.
fn delegated(caller: Caller, head: &Head) -> Result<Caller, ApiError> {
    // Repeated headers are joined, so that a second tenant is an error instead of being ignored.
    let [tenant, user, groups] = [TENANT, USER, USER_GROUPS].map(|name| {
        let values = head.headers.get_all(name).iter();
        let values = values.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        values.reduce(|all, next| format!("{all},{next}"))
    });
    let delegation = Delegation::parse(tenant.as_deref(), user.as_deref(), groups.as_deref())?;
    Ok(Caller { identity: caller.identity.delegated(&delegation)?, ..caller })
}

/// Keeps tenants and end users away from the routes that concern the whole installation.
pub(crate) async fn refuse_delegation(request: Request, next: Next) -> Response {
    if request.extensions().get::<Caller>().is_some_and(|it| it.principal().is_delegated()) {
        let detail =
            "this request concerns the whole installation; send it without a tenant or user";
        return ApiError::new(ProblemKind::Forbidden, detail).into_response();
    }
    next.run(request).await
}

fn unauthorized(access: &AuthMode) -> ApiError {
    let source = match access.owner() {
        Some(_) => {
            "`standfast dev` prints a link with the current token, and the CLI and SDKs read it \
             from `.standfast/endpoint` if they are given no URL or token"
        }
        None => {
            "to create one, run `standfast token create --role admin --principal user:NAME` with \
             this server's Redis settings"
        }
    };
    let detail = format!("send a valid token as `Authorization: Bearer TOKEN`; {source}");
    ApiError::new(ProblemKind::Unauthorized, detail)
}

/// Reads for whom the caller wants to act, if not for itself.
fn acting_as(headers: &HeaderMap) -> Result<Option<Principal>, ApiError> {
    let Some(value) = headers.get(ACT_AS) else { return Ok(None) };
    let principal = Principal::from_input(value.to_str().unwrap_or(""))
        .map_err(|fault| bad_parameter(ACT_AS, fault.to_string()))?;
    if principal.is_group() || principal == Principal::system() {
        let message = format!("cannot act as `{principal}`; expected a user, service or worker");
        return Err(bad_parameter(ACT_AS, message));
    }
    Ok(Some(principal))
}

/// Reads the token; another scheme is not one.
pub(crate) fn bearer(headers: &HeaderMap) -> Result<Option<&str>, ApiError> {
    let Some(value) = headers.get(AUTHORIZATION) else { return Ok(None) };
    let text = value.to_str().unwrap_or("");
    match text.split_once(' ') {
        Some((scheme, secret)) if scheme.eq_ignore_ascii_case("bearer") => Ok(Some(secret.trim())),
        Some(_) | None => {
            let detail = "send the token as `Authorization: Bearer TOKEN`";
            Err(ApiError::new(ProblemKind::Unauthorized, detail))
        }
    }
}

fn bad_host() -> ApiError {
    let detail = "the `Host` header must be a loopback name (`127.0.0.1`, `localhost`, `[::1]`) \
        or one of the API's configured public hosts";
    ApiError::new(ProblemKind::BadHost, detail)
}

/// Returns the request's host and port.
pub(crate) fn host(head: &Head) -> Result<&str, ApiError> {
    let header = head.headers.get(HOST).and_then(|value| value.to_str().ok());
    let named = header.or_else(|| head.uri.authority().map(|authority| authority.as_str()));
    named.ok_or_else(bad_host)
}

/// Cuts the port off.
fn name(host: &str) -> &str {
    let end = match host.rfind(']') {
        Some(bracket) => bracket + 1,
        None => host.find(':').unwrap_or(host.len()),
    };
    let (name, port) = host.split_at(end);
    let digits = port.strip_prefix(':').unwrap_or(port);
    if digits.bytes().all(|byte| byte.is_ascii_digit()) { name } else { "" }
}

fn is_loopback(host: &str) -> bool {
    matches!(name(host), "127.0.0.1" | "[::1]") || name(host).eq_ignore_ascii_case("localhost")
}

fn is_named(host: &str, own: &str) -> bool {
    name(host).eq_ignore_ascii_case(own)
}

/// Rejects cross-origin requests.
pub(crate) fn check_origin(headers: &HeaderMap, host: &str) -> Result<(), ApiError> {
    let foreign = || {
        let detail = "cross-origin requests cannot make changes";
        ApiError::new(ProblemKind::Forbidden, detail)
    };
    if let Some(origin) = headers.get(ORIGIN) {
        let origin = origin.to_str().unwrap_or("");
        let of = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
        if !of.is_some_and(|of| of.eq_ignore_ascii_case(host)) {
            return Err(foreign());
        }
    }
    match headers.get(SEC_FETCH_SITE).map(HeaderValue::as_bytes) {
        None | Some(b"same-origin" | b"none") => Ok(()),
        Some(_) => Err(foreign()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_names_are_loopback() {
        for host in ["127.0.0.1", "127.0.0.1:8080", "localhost", "LOCALHOST:1", "[::1]", "[::1]:9"]
        {
            assert!(is_loopback(host), "{host}");
        }
        for host in [
            "",
            "evil.example",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "localhost:80@evil",
            "evil.example:127",
            "[::1].evil",
        ] {
            assert!(!is_loopback(host), "{host}");
        }
    }

    #[test]
    fn an_origin_must_be_the_host() {
        let mut headers = HeaderMap::new();
        assert!(check_origin(&headers, "localhost:1").is_ok());
        for (origin, right) in [
            ("http://localhost:1", true),
            ("http://localhost:2", false),
            ("https://evil.example", false),
            ("null", false),
        ] {
            headers.insert(ORIGIN, HeaderValue::from_static(origin));
            assert_eq!(check_origin(&headers, "localhost:1").is_ok(), right, "{origin}");
        }
        headers.remove(ORIGIN);
        headers.insert(SEC_FETCH_SITE, HeaderValue::from_static("cross-site"));
        assert!(check_origin(&headers, "localhost:1").is_err());
    }
}
