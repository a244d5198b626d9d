//! Parses the messages of a worker.

use serde::Deserialize;
use serde_json::Value;
use standfast_protocol::connection::{AttemptRequest, WorkerMessage};
use standfast_protocol::limits::{COMPLETE_BYTES_MAX, EFFECT_BYTES_MAX, REQUEST_BYTES_MAX};

use crate::middleware::extract;
use crate::middleware::problems::ApiError;
use crate::routes::frames::Reader;

/// The most that a message adds to the body of its request.
const ENVELOPE_BYTES_MAX: usize = 1_024;

/// One line from a worker.
pub(super) enum Incoming {
    Request(Action, AttemptRequest),
    Message(WorkerMessage),
    /// An invalid request gets an error response. Any other invalid message ends the connection.
    Invalid {
        request: Option<RequestEnvelope>,
        error: ApiError,
    },
}

/// The HTTP route that a request stands for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Heartbeat,
    Complete,
    HandBack,
    Sync,
    Intent,
    Receipt,
    NotLanded,
    Reserve,
    Headroom,
}

/// The fields that are needed to reject a request.
#[derive(Deserialize)]
pub(super) struct RequestEnvelope {
    pub id: u64,
    #[serde(default)]
    pub release: bool,
}

/// Returns the next message, or `None` once the connection is closed.
pub(super) async fn next(reader: &mut Reader) -> Option<Incoming> {
    Some(match reader.next().await? {
        Ok(line) => parse(&line).unwrap_or_else(|error| Incoming::Invalid {
            request: serde_json::from_slice(&line).ok(),
            error,
        }),
        Err(error) => Incoming::Invalid { request: None, error },
    })
}

fn parse(line: &[u8]) -> Result<Incoming, ApiError> {
    let require_size = |bytes_max| match line.len() > bytes_max + ENVELOPE_BYTES_MAX {
        true => Err(extract::too_large(bytes_max)),
        false => Ok(()),
    };
    require_size(COMPLETE_BYTES_MAX)?;
    let mut message = extract::parse_report(line, "/body")?;
    // Deserialising a request with its body would build that again, twice.
    let is_request = message.get("type").is_some_and(|kind| kind != "hello");
    let body = message.get_mut("body").filter(|_| is_request).map(Value::take);
    let (action, mut request) = match extract::read_request(message)? {
        WorkerMessage::Heartbeat(request) => (Action::Heartbeat, request),
        WorkerMessage::Complete(request) => (Action::Complete, request),
        WorkerMessage::HandBack(request) => (Action::HandBack, request),
        WorkerMessage::Sync(request) => (Action::Sync, request),
        WorkerMessage::Intent(request) => (Action::Intent, request),
        WorkerMessage::Receipt(request) => (Action::Receipt, request),
        WorkerMessage::NotLanded(request) => (Action::NotLanded, request),
        WorkerMessage::Reserve(request) => (Action::Reserve, request),
        WorkerMessage::Headroom(request) => (Action::Headroom, request),
        other => return Ok(Incoming::Message(other)),
    };
    match action {
        Action::Intent => require_size(EFFECT_BYTES_MAX)?,
        Action::NotLanded | Action::Reserve | Action::Headroom => require_size(REQUEST_BYTES_MAX)?,
        _ => {}
    }
    request.body = body.unwrap_or_default();
    Ok(Incoming::Request(action, request))
}
