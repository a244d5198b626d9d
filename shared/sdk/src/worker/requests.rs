//! Sends heartbeats and reports on the WebSocket connection, or over HTTP while there is none.

use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::to_raw_value;
use standfast_protocol::limits::COMPLETE_BYTES_MAX;
use standfast_protocol::paths::{self, fill};
use standfast_protocol::problem::{Problem, ProblemKind};

use super::Context;
use super::link::{Link, Request, Slot};
use crate::error::Error;
use crate::http::{ANSWER_TIMEOUT, HttpClient};

/// Larger bodies use HTTP, so that they do not delay other attempts' heartbeats.
const SOCKET_BODY_BYTES_MAX: usize = 4 << 20;

/// A request that both transports support.
pub(super) struct Route {
    message_type: &'static str,
    path: &'static str,
    timeout: Duration,
}

/// The next heartbeat is due after this timeout anyway.
pub(super) const HEARTBEAT: Route =
    Route { message_type: "heartbeat", path: paths::HEARTBEAT, timeout: Duration::from_secs(10) };
pub(super) const COMPLETE: Route =
    Route { message_type: "complete", path: paths::COMPLETE, timeout: ANSWER_TIMEOUT };
pub(super) const SYNC: Route =
    Route { message_type: "sync", path: paths::SYNC, timeout: ANSWER_TIMEOUT };
pub(super) const HAND_BACK: Route =
    Route { message_type: "hand_back", path: paths::HAND_BACK, timeout: ANSWER_TIMEOUT };

#[derive(Clone)]
pub(super) struct Transport {
    pub http: HttpClient,
    pub link: Arc<Link>,
}

impl Transport {
    /// Sends an idempotent request about an attempt. On the connection, it also releases `slot`.
    pub async fn request<T: DeserializeOwned>(
        &self,
        route: &Route,
        context: &Context,
        body: &impl Serialize,
        slot: Option<&mut Slot>,
    ) -> Result<T, Error> {
        let (task, step, body) = (context.task(), context.step(), to_raw_value(body)?);
        let bytes = body.get().len();
        if bytes <= SOCKET_BODY_BYTES_MAX {
            let request = Request { kind: route.message_type, task, step, body: &body };
            let response = tokio::time::timeout(route.timeout, self.link.request(&request, slot));
            match response.await {
                Ok(Some((200..300, body))) => return Ok(serde_json::from_value(body)?),
                Ok(Some((_, body))) => return Err(Error::Problem(serde_json::from_value(body)?)),
                Ok(None) | Err(_) => {}
            }
        }
        let call = self.http.call(Method::POST, &fill(route.path, &[task, step]));
        match self.http.fetch(call.timeout(Some(route.timeout)).json(&body)?).await {
            // A server that rejects a body may reset the connection before its 413 is read.
            Err(Error::Unreachable { .. }) if bytes > COMPLETE_BYTES_MAX => {
                let detail = format!("expected at most {COMPLETE_BYTES_MAX} bytes, found {bytes}");
                Err(Error::Problem(Box::new(Problem::new(ProblemKind::TooLarge, detail))))
            }
            response => response,
        }
    }
}
