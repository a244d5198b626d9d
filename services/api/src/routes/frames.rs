//! Converts between WebSocket frames and messages, one JSON message per line.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use serde::Serialize;
use standfast_protocol::connection::ServerMessage;
use standfast_protocol::limits::FRAME_BYTES_MAX;
use standfast_protocol::problem::ProblemKind;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::middleware::problems::ApiError;

/// No further message is added to a frame of this size.
const FRAME_FULL_BYTES: usize = 1 << 20;
/// The read buffer of a connection. The default of 128 KiB is zeroed before every read.
const READ_BUFFER_BYTES: usize = 16 << 10;
/// An initial capacity that fits most messages.
const MESSAGE_BYTES: usize = 512;
/// How long writing one frame may take before the peer counts as gone.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for the peer's close frame.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// Accepts the upgrade of a request, with the limits of all connections.
pub(super) fn accept(
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<WebSocketUpgrade, ApiError> {
    let upgrade = upgrade.map_err(|_| {
        ApiError::invalid(
            "expected a WebSocket upgrade; a proxy must forward the `Upgrade` and `Connection` \
             headers",
        )
    })?;
    let upgrade = upgrade.max_frame_size(FRAME_BYTES_MAX).max_message_size(FRAME_BYTES_MAX);
    Ok(upgrade.read_buffer_size(READ_BUFFER_BYTES))
}

pub(super) struct Reader {
    frames: SplitStream<WebSocket>,
    /// The unread part of the current frame.
    rest: Bytes,
}

impl Reader {
    pub fn new(frames: SplitStream<WebSocket>) -> Self {
        Self { frames, rest: Bytes::new() }
    }

    /// Returns the next line, or `None` once the connection is closed. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<Bytes, ApiError>> {
        while self.rest.trim_ascii_start().is_empty() {
            let frame = match self.frames.next().await? {
                Ok(frame) => frame,
                Err(error) if error.to_string().contains("Message too long") => {
                    let detail = format!("a frame can have at most {} MiB", FRAME_BYTES_MAX >> 20);
                    return Some(Err(ApiError::new(ProblemKind::TooLarge, detail)));
                }
                Err(_) => return None,
            };
            self.rest = match frame {
                frame @ (Message::Text(_) | Message::Binary(_)) => frame.into_data(),
                Message::Ping(_) | Message::Pong(_) => continue,
                Message::Close(_) => return None,
            };
        }
        self.rest = self.rest.slice_ref(self.rest.trim_ascii_start());
        let end = memchr::memchr(b'\n', &self.rest).unwrap_or(self.rest.len());
        Some(Ok(self.rest.split_to(end)))
    }

    /// Discards remaining input. Closing a socket with unread data resets it, and the peer could
    /// lose the last frames.
    pub async fn linger(mut self) {
        let closed = async { while let Some(Ok(_)) = self.frames.next().await {} };
        let _ = timeout(LINGER_TIMEOUT, closed).await;
    }
}

/// A [`ServerMessage::Response`] with a body of any type.
#[derive(Serialize)]
#[serde(tag = "type", rename = "response")]
struct Response<B> {
    id: u64,
    status: u16,
    body: B,
}

enum Queued {
    Line(Vec<u8>),
    /// Dropped once the lines before it have left the queue.
    Marker(oneshot::Sender<()>),
    Close,
}

/// Queues messages for the peer.
#[derive(Clone)]
pub(super) struct Writer(mpsc::UnboundedSender<Queued>);

impl Writer {
    pub fn start(sink: SplitSink<WebSocket, Message>) -> (Self, JoinHandle<()>) {
        let (sender, lines) = mpsc::unbounded_channel();
        (Self(sender), tokio::spawn(write(sink, lines)))
    }

    /// Queues a message. Returns false if the connection is known to be closed.
    pub fn send(&self, message: &impl Serialize) -> bool {
        let mut line = Vec::with_capacity(MESSAGE_BYTES);
        serde_json::to_writer(&mut line, message).expect("messages are JSON");
        self.send_line(line)
    }

    /// Like [`Self::send`], for a message that is JSON already.
    pub fn send_line(&self, line: Vec<u8>) -> bool {
        self.0.send(Queued::Line(line)).is_ok()
    }

    /// Waits until the messages so far have left the queue, or the connection is closed.
    pub async fn drained(&self) {
        let (marker, reached) = oneshot::channel();
        let _ = self.0.send(Queued::Marker(marker));
        let _ = reached.await;
    }

    pub fn respond(&self, id: u64, body: impl Serialize) {
        self.send(&Response { id, status: 200, body });
    }

    pub fn reject(&self, id: u64, error: ApiError) {
        let body = error.into_problem();
        self.send(&Response { id, status: body.status, body });
    }

    /// Closes the connection after the queued messages.
    pub fn close(&self, error: Option<ApiError>) {
        if let Some(problem) = error.map(ApiError::into_problem) {
            tracing::info!(problem.status, problem.detail, "closing a connection");
            self.send(&ServerMessage::Error { status: problem.status, body: Box::new(problem) });
        }
        let _ = self.0.send(Queued::Close); // it may be closed already
    }

    /// Waits until writing has failed.
    pub async fn failed(&self) {
        self.0.closed().await;
    }
}

async fn write(
    mut sink: SplitSink<WebSocket, Message>,
    mut lines: mpsc::UnboundedReceiver<Queued>,
) {
    let mut is_open = true;
    while is_open {
        let mut frame = match lines.recv().await {
            Some(Queued::Line(line)) => line,
            Some(Queued::Marker(marker)) => {
                drop(marker);
                continue;
            }
            Some(Queued::Close) | None => break,
        };
        // One commit produces many messages. Let their tasks run, so that they share a frame.
        tokio::task::yield_now().await;
        while is_open && frame.len() < FRAME_FULL_BYTES {
            match lines.try_recv() {
                Ok(Queued::Line(line)) => {
                    frame.push(b'\n');
                    frame.extend_from_slice(&line);
                }
                Ok(Queued::Marker(marker)) => drop(marker),
                Ok(Queued::Close) => is_open = false,
                Err(_) => break,
            }
        }
        let frame = String::from_utf8(frame).expect("JSON is UTF-8");
        if !matches!(timeout(WRITE_TIMEOUT, sink.send(Message::text(frame))).await, Ok(Ok(()))) {
            return;
        }
    }
    let _ = timeout(LINGER_TIMEOUT, sink.close()).await;
}
