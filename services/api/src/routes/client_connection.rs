//! A client's WebSocket connection, on which it starts tasks and waits for their results.
//!
//! Each message runs as an HTTP request through the same routes and middleware, so tokens, tenants,
//! masks and replication apply as they do over HTTP.

use std::collections::HashMap;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{WebSocket, WebSocketUpgrade};
use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, HOST};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use axum::response::Response;
use axum::{Extension, Router};
use futures::StreamExt;
use standfast_protocol::client_connection::{ClientMessage, ClientMessageKind};
use standfast_protocol::headers::{ACT_AS, JSON, REVEAL, TENANT, TRACEPARENT, USER, USER_GROUPS};
use standfast_protocol::paths;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tower::ServiceExt;

use super::frames::{self, Reader, Writer};
use crate::Api;
use crate::middleware::auth::Authenticated;
use crate::middleware::extract::bad_parameter;
use crate::middleware::problems::ApiError;

/// The headers that a message may set.
const MESSAGE_HEADERS: [&str; 5] = [TENANT, USER, USER_GROUPS, REVEAL, TRACEPARENT];
/// Requests of one connection that run concurrently. Further ones are rejected.
const CONCURRENT_MAX: usize = 1_024;
/// After more results than this, a wait reads no further ones until the client has caught up.
const UNAWAITED_BYTES_MAX: usize = 64 << 10;
/// A connection without requests is closed after this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The routes that run the messages of a connection.
#[derive(Clone)]
pub(super) struct Routes(pub Router);

/// Opens a client's WebSocket connection, which carries submissions and waits for results.
#[utoipa::path(get, path = paths::CLIENT_CONNECT, tag = "tasks",
    responses((status = 101, description = "The connection was upgraded to a WebSocket")))]
pub(super) async fn connect(
    State(api): State<Api>,
    _: Authenticated,
    Extension(Routes(routes)): Extension<Routes>,
    sent: HeaderMap,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response, ApiError> {
    let mut headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(JSON))]);
    let own = MESSAGE_HEADERS.into_iter().chain([ACT_AS]).map(HeaderName::from_static);
    for name in own.chain([HOST, AUTHORIZATION, COOKIE]) {
        headers.extend(sent.get_all(&name).iter().map(|value| (name.clone(), value.clone())));
    }
    Ok(frames::accept(upgrade)?.on_upgrade(move |socket| {
        api.connections.clone().track_future(serve(api, routes, headers, socket))
    }))
}

async fn serve(api: Api, routes: Router, headers: HeaderMap, socket: WebSocket) {
    let (sink, stream) = socket.split();
    let (mut reader, (writer, writing)) = (Reader::new(stream), Writer::start(sink));
    let (running, waits) = Default::default();
    let mut connection = Connection { routes, headers, writer: writer.clone(), running, waits };
    let error = connection.receive(&api, &mut reader).await.err();
    connection.finish().await;
    writer.close(error);
    let _ = writing.await; // the runtime logs a panic
    reader.linger().await;
}

struct Connection {
    routes: Router,
    headers: HeaderMap,
    writer: Writer,
    /// Each request returns its ID.
    running: JoinSet<u64>,
    /// The running waits for results, by ID.
    waits: HashMap<u64, AbortHandle>,
}

impl Connection {
    /// Starts requests until the connection is closed or idle, or the API shuts down.
    async fn receive(&mut self, api: &Api, reader: &mut Reader) -> Result<(), ApiError> {
        loop {
            tokio::select! {
                biased;
                Some(ended) = self.running.join_next() => {
                    ended.ok().and_then(|id| self.waits.remove(&id));
                }
                () = api.shutdown().cancelled() => {
                    self.waits.clear(); // they end by themselves, and their clients must hear of it
                    return Ok(());
                }
                line = reader.next() => match line {
                    Some(line) => self.start(&line?)?,
                    None => return Ok(()),
                },
                () = self.writer.failed() => return Ok(()),
                () = sleep(IDLE_TIMEOUT), if self.running.is_empty() => return Ok(()),
            }
        }
    }

    /// Ends the waits, and lets the submissions finish.
    async fn finish(mut self) {
        self.waits.values().for_each(AbortHandle::abort);
        while self.running.join_next().await.is_some() {}
    }

    fn start(&mut self, line: &Bytes) -> Result<(), ApiError> {
        let message: ClientMessage<'_> = serde_json::from_slice(line)
            .map_err(|error| ApiError::invalid(format!("invalid message: {error}")))?;
        let id = message.id;
        let path = match message.kind {
            ClientMessageKind::Submit => paths::TASK_BATCH,
            ClientMessageKind::Results => paths::RESULTS,
            _ => {
                self.waits.remove(&id).inspect(AbortHandle::abort);
                return Ok(());
            }
        };
        let request = match self.request(path, &message, line) {
            Ok(request) => request,
            Err(error) => {
                self.writer.reject(id, error);
                return Ok(());
            }
        };
        let (routes, writer) = (self.routes.clone(), self.writer.clone());
        let is_wait = path == paths::RESULTS;
        let task = self.running.spawn(async move {
            let Ok(response) = routes.oneshot(request).await;
            if let Err(error) = forward(&writer, id, response, is_wait).await {
                writer.reject(id, ApiError::unavailable(error.to_string()));
            }
            id
        });
        self.waits.extend(is_wait.then_some((id, task)));
        Ok(())
    }

    fn request(
        &self,
        path: &'static str,
        message: &ClientMessage<'_>,
        line: &Bytes,
    ) -> Result<Request, ApiError> {
        if self.running.len() >= CONCURRENT_MAX {
            let detail = format!("a connection can have {CONCURRENT_MAX} open requests");
            return Err(ApiError::too_many(&detail));
        }
        let body = message.body.map(|body| line.slice_ref(body.get().as_bytes()));
        let mut request = Request::new(Body::from(body.unwrap_or_default()));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(path);
        *request.headers_mut() = self.headers.clone();
        for (name, value) in &message.headers {
            let invalid = |why: String| bad_parameter(&format!("/headers/{name}"), why);
            let known = MESSAGE_HEADERS.iter().find(|known| known.eq_ignore_ascii_case(name));
            let known =
                known.ok_or_else(|| invalid(format!("expected {}", MESSAGE_HEADERS.join(", "))))?;
            let value = HeaderValue::from_bytes(value.as_bytes())
                .map_err(|_| invalid("expected no control characters".to_owned()))?;
            request.headers_mut().insert(*known, value);
        }
        Ok(request)
    }
}

/// Sends a response. The lines of a successful wait precede it as messages of their own.
async fn forward(
    writer: &Writer,
    id: u64,
    response: Response,
    is_wait: bool,
) -> Result<(), axum::Error> {
    let send = |start: &str, body: &[u8]| {
        writer.send_line([start.as_bytes(), br#","body":"#, body, b"}"].concat())
    };
    let status = response.status().as_u16();
    let body = match is_wait && status == 200 {
        true => {
            let start = format!(r#"{{"type":"line","id":{id}"#);
            let (mut chunks, mut unsent) = (response.into_body().into_data_stream(), Vec::new());
            while let Some(chunk) = chunks.next().await {
                unsent.extend_from_slice(&chunk?);
                let Some(end) = memchr::memrchr(b'\n', &unsent) else { continue };
                for line in unsent[..end].split(|byte| *byte == b'\n').filter(|it| !it.is_empty()) {
                    send(&start, line);
                }
                unsent.drain(..=end);
                if end > UNAWAITED_BYTES_MAX {
                    writer.drained().await;
                }
            }
            Bytes::from_static(b"{}")
        }
        false => to_bytes(response.into_body(), usize::MAX).await?,
    };
    send(&format!(r#"{{"type":"response","id":{id},"status":{status}"#), body.trim_ascii());
    Ok(())
}
