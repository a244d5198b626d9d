//! A real WebSocket connection to an API.

use std::collections::VecDeque;
use std::time::Duration;

use futures::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use super::TestApi;

pub(super) const PATIENCE: Duration = Duration::from_secs(60);

pub(super) struct TestSocket {
    socket: WebSocketStream<TcpStream>,
    pub inbox: VecDeque<Value>,
}

impl TestSocket {
    pub async fn open(world: &TestApi, path: &str, token: Option<&str>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(crate::serve(listener, world.api.clone()));
        let mut request = format!("ws://{address}{path}").into_client_request().unwrap();
        let bearer = format!("Bearer {}", token.unwrap_or(super::OWNER_TOKEN));
        request.headers_mut().insert("authorization", bearer.parse().unwrap());
        request.headers_mut().insert(super::PROTOCOL, super::PROTOCOL_VERSION.into());
        let stream = TcpStream::connect(address).await.unwrap();
        let (socket, _) = tokio_tungstenite::client_async(request, stream).await.unwrap();
        Self { socket, inbox: VecDeque::new() }
    }

    pub async fn send(&mut self, message: impl ToString) {
        self.socket.send(message.to_string().into()).await.unwrap();
    }

    /// Returns the next message of a type. Others stay in the inbox.
    pub async fn receive(&mut self, kind: &str) -> Value {
        let deadline = tokio::time::Instant::now() + PATIENCE;
        loop {
            if let Some(at) = self.inbox.iter().position(|message| message["type"] == kind) {
                return self.inbox.remove(at).unwrap();
            }
            let frame = tokio::time::timeout_at(deadline, self.socket.next()).await;
            let Ok(Some(Ok(frame))) = frame else { panic!("no {kind} after {:?}", self.inbox) };
            for line in frame.to_text().unwrap().lines() {
                let message: Value = serde_json::from_str(line).unwrap();
                match message["type"] == "ping" {
                    true => self.send(json!({"type": "pong"})).await,
                    false => self.inbox.push_back(message),
                }
            }
        }
    }

    /// Sends a request, and returns the next response.
    pub async fn call(&mut self, message: impl ToString) -> Value {
        self.send(message).await;
        self.receive("response").await
    }
}
