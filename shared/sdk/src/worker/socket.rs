//! A WebSocket that carries one JSON message per line.

use std::collections::VecDeque;
use std::time::Duration;

use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use reqwest::{Method, Upgraded};
use standfast_protocol::connection::ServerMessage;
use standfast_protocol::limits::FRAME_BYTES_MAX;
use standfast_protocol::paths;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::{client::generate_key, derive_accept_key};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use crate::error::Error;
use crate::http::{HttpClient, RetryMode};

/// The connection is dead after this much silence: three missed pings.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// No further message is added to a frame of this size.
const FRAME_BYTES: usize = 1 << 20;
/// The default of 128 KiB is zeroed before every read.
const READ_BUFFER_BYTES: usize = 16 << 10;

type Socket = WebSocketStream<Upgraded>;

pub(super) struct Reader {
    frames: SplitStream<Socket>,
    messages: VecDeque<ServerMessage>,
}

pub(super) struct Writer(SplitSink<Socket, Message>);

/// Upgrades an HTTP request, so that the socket uses the same proxy and TLS settings.
pub(super) async fn open(http: &HttpClient) -> Result<(Reader, Writer), Error> {
    let key = generate_key();
    let call = http
        .call(Method::GET, paths::WORKER_CONNECT)
        .header("connection", "Upgrade")?
        .header("upgrade", "websocket")?
        .header("sec-websocket-version", "13")?
        .header("sec-websocket-key", &key)?;
    let response = http.send(call.retry_mode(RetryMode::Never).timeout(None)).await?;
    let accept = response.headers().get("sec-websocket-accept");
    if accept.is_none_or(|accept| *accept != derive_accept_key(key.as_bytes())) {
        return Err(broken("the upgrade was not accepted"));
    }
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .max_frame_size(Some(FRAME_BYTES_MAX));
    let upgraded = response.upgrade().await.map_err(broken)?;
    let (sink, frames) =
        Socket::from_raw_socket(upgraded, Role::Client, Some(config)).await.split();
    Ok((Reader { frames, messages: VecDeque::new() }, Writer(sink)))
}

impl Reader {
    /// Returns the next message. An `error` message is returned as an error.
    pub async fn next(&mut self) -> Result<ServerMessage, Error> {
        loop {
            match self.messages.pop_front() {
                Some(ServerMessage::Error { body, .. }) => return Err(Error::Problem(body)),
                Some(message) => return Ok(message),
                None => self.read_frame().await?,
            }
        }
    }

    async fn read_frame(&mut self) -> Result<(), Error> {
        let frame = timeout(SILENCE_TIMEOUT, self.frames.next()).await;
        match frame.map_err(|_| broken("timed out"))?.transpose().map_err(broken)? {
            Some(Message::Text(text)) => {
                for line in text.lines().filter(|line| !line.is_empty()) {
                    self.messages.push_back(serde_json::from_str(line).map_err(broken)?);
                }
                Ok(())
            }
            Some(Message::Close(_)) | None => Err(broken("closed by the server")),
            Some(_) => Ok(()),
        }
    }
}

impl Writer {
    pub async fn send(&mut self, frame: String) -> Result<(), Error> {
        self.0.send(Message::text(frame)).await.map_err(broken)
    }

    /// Writes messages as they arrive. Those that are ready together share a frame.
    pub async fn forward(
        &mut self,
        mut lines: mpsc::UnboundedReceiver<String>,
    ) -> Result<(), Error> {
        while let Some(mut frame) = lines.recv().await {
            while frame.len() < FRAME_BYTES
                && let Ok(line) = lines.try_recv()
            {
                frame.extend(["\n", &line]);
            }
            self.send(frame).await?;
        }
        Ok(())
    }

    pub async fn close(mut self) {
        let _ = timeout(CLOSE_TIMEOUT, self.0.close()).await;
    }
}

pub(super) fn broken(cause: impl std::fmt::Display) -> Error {
    Error::unavailable(format!("the WebSocket connection failed: {cause}"))
}
