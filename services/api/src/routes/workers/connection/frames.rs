//! Converts between WebSocket frames and messages, one JSON message per line.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::ws::{Message, WebSocket};
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use serde::Deserialize;
use serde_json::Value;
use standfast_protocol::connection::{ServerMessage, WorkerMessage};
use standfast_protocol::limits::{COMPLETE_BYTES_MAX, FRAME_BYTES_MAX};
use standfast_protocol::problem::ProblemKind;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::middleware::extract;
use crate::middleware::problems::ApiError;

/// No further message is added to a frame of this size.
const FRAME_FULL_BYTES: usize = 1 << 20;
/// The largest message: a completion and its envelope.
const MESSAGE_BYTES_MAX: usize = COMPLETE_BYTES_MAX + 1_024;
/// How long writing one frame may take before the worker counts as gone.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for the worker's close frame.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// One line from a worker.
#[expect(clippy::large_enum_variant, reason = "nearly every line is a message")]
pub(super) enum Incoming {
    Message(WorkerMessage),
    /// An invalid request gets an error response. Any other invalid message ends the connection.
    Invalid {
        request: Option<RequestEnvelope>,
        error: ApiError,
    },
}

/// The fields that are needed to reject a request.
#[derive(Deserialize)]
pub(super) struct RequestEnvelope {
    pub id: u64,
    #[serde(default)]
    pub release: bool,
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

    /// Returns the next message, or `None` once the connection is closed.
    pub async fn next(&mut self) -> Option<Incoming> {
        while self.rest.trim_ascii_start().is_empty() {
            let frame = match self.frames.next().await? {
                Ok(frame) => frame,
                Err(error) if error.to_string().contains("Message too long") => {
                    let detail = format!("a frame can have at most {} MiB", FRAME_BYTES_MAX >> 20);
                    let error = ApiError::new(ProblemKind::TooLarge, detail);
                    return Some(Incoming::Invalid { request: None, error });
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
        let end = self.rest.iter().position(|byte| *byte == b'\n').unwrap_or(self.rest.len());
        let line = self.rest.split_to(end);
        Some(match parse(&line) {
            Ok(message) => Incoming::Message(message),
            Err(error) => Incoming::Invalid { request: serde_json::from_slice(&line).ok(), error },
        })
    }

    /// Discards remaining input. Closing a socket with unread data resets it, and the worker could
    /// lose the last frames.
    pub async fn linger(mut self) {
        let closed = async { while let Some(Ok(_)) = self.frames.next().await {} };
        let _ = timeout(LINGER_TIMEOUT, closed).await;
    }
}

fn parse(line: &[u8]) -> Result<WorkerMessage, ApiError> {
    if line.len() > MESSAGE_BYTES_MAX {
        return Err(extract::too_large(COMPLETE_BYTES_MAX));
    }
    extract::read_request(extract::parse_report(line, "/body")?)
}

/// Queues messages for the worker. `None` closes the connection.
#[derive(Clone)]
pub(super) struct Writer(mpsc::UnboundedSender<Option<String>>);

impl Writer {
    pub fn start(sink: SplitSink<WebSocket, Message>) -> (Self, JoinHandle<()>) {
        let (sender, lines) = mpsc::unbounded_channel();
        (Self(sender), tokio::spawn(write(sink, lines)))
    }

    /// Queues a message. Returns false if the connection is known to be closed.
    pub fn send(&self, message: &ServerMessage) -> bool {
        self.0.send(Some(serde_json::to_string(message).expect("messages are JSON"))).is_ok()
    }

    pub fn respond(&self, id: u64, result: Result<Value, ApiError>) {
        let (status, body) = match result.map_err(ApiError::into_problem) {
            Ok(body) => (200, body),
            Err(problem) => (problem.status, serde_json::json!(problem)),
        };
        self.send(&ServerMessage::Response { id, status, body });
    }

    /// Closes the connection after the queued messages.
    pub fn close(&self, error: Option<ApiError>) {
        if let Some(problem) = error.map(ApiError::into_problem) {
            tracing::info!(problem.status, problem.detail, "closing a worker's connection");
            self.send(&ServerMessage::Error { status: problem.status, body: Box::new(problem) });
        }
        let _ = self.0.send(None); // it may be closed already
    }

    /// Waits until writing has failed.
    pub async fn failed(&self) {
        self.0.closed().await;
    }
}

async fn write(
    mut sink: SplitSink<WebSocket, Message>,
    mut lines: mpsc::UnboundedReceiver<Option<String>>,
) {
    let mut is_open = true;
    while is_open && let Some(Some(mut frame)) = lines.recv().await {
        // One commit produces many messages. Let their tasks run, so that they share a frame.
        tokio::task::yield_now().await;
        while is_open && frame.len() < FRAME_FULL_BYTES {
            match lines.try_recv() {
                Ok(Some(line)) => frame.extend(["\n", &line]),
                Ok(None) => is_open = false,
                Err(_) => break,
            }
        }
        if !matches!(timeout(WRITE_TIMEOUT, sink.send(Message::text(frame))).await, Ok(Ok(()))) {
            return;
        }
    }
    let _ = timeout(LINGER_TIMEOUT, sink.close()).await;
}
