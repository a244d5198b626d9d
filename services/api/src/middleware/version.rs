//! Exchanges the protocol version with clients.

use axum::extract::Request;
use axum::http::{HeaderValue, Method};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use standfast_protocol::headers::PROTOCOL;
use standfast_protocol::paths;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::version::{PROTOCOL_VERSION, UNVERSIONED, mismatch};

use crate::middleware::problems::ApiError;

/// Refuses a client of another version. A request without a version is plain HTTP, and is served
/// unless it asks for work.
pub(crate) async fn check_version(request: Request, next: Next) -> Response {
    let version = match request.headers().get(PROTOCOL) {
        Some(value) => value.to_str().ok().and_then(|text| text.parse().ok()),
        None if asks_for_work(&request) => Some(UNVERSIONED),
        None => return next.run(request).await,
    };
    let Some(version) = version else {
        let detail = format!(
            "`Standfast-Protocol` must be a number; the server speaks protocol {PROTOCOL_VERSION}"
        );
        return ApiError::new(ProblemKind::ProtocolMismatch, detail).into_response();
    };
    match mismatch(version) {
        Some(problem) => ApiError::of(problem).into_response(),
        None => next.run(request).await,
    }
}

/// Adds the server's version to a response.
pub(crate) async fn add_version(mut response: Response) -> Response {
    response.headers_mut().insert(PROTOCOL, HeaderValue::from(PROTOCOL_VERSION));
    response
}

fn asks_for_work(request: &Request) -> bool {
    matches!(
        (request.method(), request.uri().path()),
        (&Method::POST, paths::WORKERS | paths::CLAIMS) | (&Method::GET, paths::WORKER_CONNECT)
    )
}
