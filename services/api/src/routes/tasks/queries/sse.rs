//! Responses that carry server-sent events.

use std::convert::Infallible;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::{Stream, StreamExt};
use standfast_protocol::events::SSE_SILENCE_MS_MAX;

/// Streams events, with keep-alive comments.
pub(crate) fn respond(events: impl Stream<Item = Event> + Send + 'static) -> Response {
    let keep_alive = KeepAlive::new().interval(Duration::from_millis(SSE_SILENCE_MS_MAX));
    let events = Sse::new(events.map(Ok::<_, Infallible>)).keep_alive(keep_alive);
    // By default, nginx withholds a response until its buffer is full.
    ([("x-accel-buffering", "no")], events).into_response()
}

/// Returns the response that stops an `EventSource` from reconnecting.
///
/// It is only for a client whose `Last-Event-ID` shows that it has received the final message.
/// Other clients, including the SDKs, wait for that message.
pub(crate) fn stop_reconnecting() -> Response {
    StatusCode::NO_CONTENT.into_response()
}
