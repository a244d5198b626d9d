//! Messages on a client's WebSocket connection. See `docs/reference/http-api.md`.
//!
//! A text frame holds one or more JSON messages, one per line.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;

/// A message from a client to the API.
#[derive(Debug, Deserialize)]
#[non_exhaustive]
pub struct ClientMessage<'a> {
    /// What it requests.
    #[serde(rename = "type")]
    pub kind: ClientMessageKind,
    /// Chosen by the client and repeated in the messages of the response.
    pub id: u64,
    /// Headers of the request, in place of those with which the connection was opened.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// The body of the request.
    #[serde(default, borrow)]
    pub body: Option<&'a RawValue>,
}

/// What a [`ClientMessage`] requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ClientMessageKind {
    /// `POST /v1/tasks/batch`.
    Submit,
    /// `POST /v1/results`.
    Results,
    /// Ends the wait for results that has the same ID.
    Cancel,
}
