//! Returns the caller's identity, and signs browsers in and out.

use axum::Json;
use axum::http::HeaderValue;
use axum::http::header::{ORIGIN, SET_COOKIE};
use axum::http::request::Parts as Head;
use axum::response::{IntoResponse, Response};
use standfast_protocol::paths;
use standfast_protocol::sessions::SessionView;

use crate::middleware::auth::{Authenticated, Caller};
use crate::middleware::cookies;
use crate::middleware::guard::{bearer, host};
use crate::middleware::problems::ApiError;

/// Returns the caller's identity.
#[utoipa::path(get, path = paths::SESSION, tag = "session",
    responses((status = 200, body = SessionView, description = "The session")))]
pub(crate) async fn show(Authenticated(caller): Authenticated) -> Json<SessionView> {
    Json(view(&caller))
}

/// Signs a browser in by storing the request's token in a cookie.
#[utoipa::path(post, path = paths::SESSION, tag = "session",
    responses((status = 200, body = SessionView, description = "The new session")))]
pub(crate) async fn sign_in(
    Authenticated(caller): Authenticated,
    head: Head,
) -> Result<Response, ApiError> {
    match bearer(&head.headers)? {
        Some(secret) => with_cookie(&caller, &head, Some(secret)),
        None => Ok(Json(view(&caller)).into_response()),
    }
}

/// Signs a browser out.
#[utoipa::path(delete, path = paths::SESSION, tag = "session",
    responses((status = 200, body = SessionView, description = "The cookie was removed")))]
pub(crate) async fn sign_out(
    Authenticated(caller): Authenticated,
    head: Head,
) -> Result<Response, ApiError> {
    with_cookie(&caller, &head, None)
}

fn with_cookie(caller: &Caller, head: &Head, token: Option<&str>) -> Result<Response, ApiError> {
    let origin = head.headers.get(ORIGIN).map_or(&b""[..], HeaderValue::as_bytes);
    let cookie = cookies::set(token, host(head)?, origin.starts_with(b"https:"));
    Ok(([(SET_COOKIE, cookie)], Json(view(caller))).into_response())
}

fn view(caller: &Caller) -> SessionView {
    let identity = &caller.identity;
    SessionView {
        principal: identity.principal.to_string(),
        roles: identity.roles.iter().map(ToString::to_string).collect(),
    }
}
