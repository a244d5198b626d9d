//! A worker's WebSocket connection. The API consumes the worker's queues on its behalf and pushes
//! claims up to its credit. `docs/reference/worker-protocol.md` describes the protocol.

mod messages;
mod requests;
mod session;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{WebSocket, WebSocketUpgrade};
use axum::response::Response;
use futures::StreamExt;
use standfast_engine::dispatch::Feed;
use standfast_engine::dispatch::disconnects::retry_unless_reconnected;
use standfast_protocol::connection::{Hello, ServerMessage, WorkerMessage};
use standfast_protocol::paths;
use tokio::time::timeout;

use self::messages::Incoming;
use self::requests::Requests;
use self::session::Session;
use crate::Api;
use crate::middleware::auth::{Authorized, required};
use crate::middleware::problems::ApiError;
use crate::routes::frames::{self, Reader, Writer};

/// How long a new connection may take to send `hello`.
const HELLO_TIMEOUT: Duration = Duration::from_secs(20);

/// Opens a worker's WebSocket connection, on which the API pushes claims.
#[utoipa::path(get, path = paths::WORKER_CONNECT, tag = "workers",
    responses((status = 101, description = "The connection was upgraded to a WebSocket")))]
pub(crate) async fn connect(
    State(api): State<Api>,
    caller: Authorized<required::Work>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response, ApiError> {
    Ok(frames::accept(upgrade)?
        .on_upgrade(move |socket| api.connections.clone().track_future(serve(api, caller, socket))))
}

async fn serve(api: Api, caller: Authorized<required::Work>, socket: WebSocket) {
    let (sink, stream) = socket.split();
    let (mut reader, (writer, writing)) = (Reader::new(stream), Writer::start(sink));
    let opened = match read_hello(&mut reader).await {
        Ok(hello) => Session::open(api, &caller, hello, writer.clone()).await,
        Err(error) => Err(error),
    };
    match opened {
        Ok(session) => run(session, caller, &mut reader).await,
        Err(error) => writer.close(Some(error)),
    }
    let _ = writing.await; // the runtime logs a panic
    reader.linger().await;
}

async fn read_hello(reader: &mut Reader) -> Result<Hello, ApiError> {
    match timeout(HELLO_TIMEOUT, messages::next(reader)).await {
        Ok(Some(Incoming::Message(WorkerMessage::Hello(hello)))) => Ok(hello),
        Ok(Some(Incoming::Invalid { error, .. })) => Err(error),
        Ok(_) => Err(ApiError::invalid("the first message must be `hello`")),
        Err(_) => Err(ApiError::unavailable("timed out waiting for `hello`")),
    }
}

async fn run(session: Arc<Session>, caller: Authorized<required::Work>, reader: &mut Reader) {
    let api = &session.api;
    let feed = Feed::new(api.dispatcher().clone(), session.clone(), session.feed_settings());
    session.registration.queues.iter().for_each(|queue| feed.subscribe_in_background(queue));
    let requests = Requests::new(session.clone(), caller.clone());
    let error = tokio::select! {
        received = receive(&session, &requests, reader) => received.err(),
        error = upkeep::run(&session, caller) => Some(error),
        () = api.shutdown().cancelled() => Some(ApiError::unavailable("the API is shutting down")),
    };
    // A worker that is shutting down does not reconnect, and reports over HTTP instead.
    let may_have_died = error.is_none() && session.is_serving();
    session.drain();
    requests.finish().await;
    let attempts = if may_have_died { session.open_attempts() } else { Vec::new() };
    session.close(error);
    // At a shutdown, the worker is about to reconnect to another process.
    if !api.shutdown().is_cancelled() {
        session.withdraw().await;
    }
    if !attempts.is_empty() {
        let (api, worker) = (api.clone(), session.registration.worker.clone());
        tokio::spawn(api.shutdown().clone().run_until_cancelled_owned(async move {
            let retried = retry_unless_reconnected(api.engine(), api.registry(), &worker, attempts);
            if let Err(error) = retried.await {
                tracing::debug!(%worker, %error, "failed to end attempts; they will expire");
            }
        }));
    }
    feed.stopped().await;
    feed.drained().await;
    feed.close().await;
}

/// Handles the worker's messages until it closes the connection.
async fn receive(
    session: &Session,
    requests: &Requests,
    reader: &mut Reader,
) -> Result<(), ApiError> {
    while let Some(incoming) = messages::next(reader).await {
        session.note_activity();
        let message = match incoming {
            Incoming::Request(action, request) => {
                requests.start(action, request).await;
                continue;
            }
            Incoming::Message(message) => message,
            Incoming::Invalid { request: None, error } => return Err(error),
            Incoming::Invalid { request: Some(request), error } => {
                session.add_credit(u32::from(request.release));
                session.writer.reject(request.id, error);
                continue;
            }
        };
        match message {
            WorkerMessage::Credit { slots } => session.add_credit(slots),
            WorkerMessage::Concurrency { slots } => session.set_limit(slots),
            WorkerMessage::Pong { clock_ms } => session.note_pong(clock_ms),
            WorkerMessage::Drain => {
                session.drain();
                session.withdraw().await;
                session.writer.send(&ServerMessage::Drained);
            }
            _ => return Err(ApiError::invalid("`hello` is allowed only as the first message")),
        }
    }
    Ok(())
}
