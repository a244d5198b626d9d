//! Scoped tokens, and the requests that a browser makes with one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::{IntoParams, ToSchema};

use crate::questions::Asked;
use crate::states::TaskState;

/// Creates a token for the tenant and end user in the request's headers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ScopedTokenRequest {
    /// The task, with its descendants and continuations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// With `task`: creates an approval link for this step's open request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The function of a conversation, instead of `task`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversation: Option<String>,
    /// The conversation's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The conversation's owner. Defaults to the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The options of the turns that the token starts. Its holder can read them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<Map<String, Value>>,
    /// With `task` and `send`: the names of the signals that the token may send.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signals: Option<Vec<String>>,
    /// Any of `read`, `stream`, `send`, `stop`, `answer` and `modify`. The default is the first
    /// two, and `answer` for a link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub can: Option<Vec<String>>,
    /// A duration. By default 15 minutes and at most a day; for a link, 7 and 30 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<Value>,
}

/// A new scoped token.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ScopedToken {
    /// The bearer token.
    pub token: String,
    /// When it expires.
    pub expires_at: String,
    /// The path and fragment of an approval link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The whole link, if the server knows its public URL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

/// What a scoped token can see now.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ScopeSnapshot {
    /// The state of the task, or of the latest turn.
    pub status: ScopeStatus,
    /// The published values.
    pub values: BTreeMap<String, Value>,
    /// The requests that wait for the holder's answer.
    pub requests: Vec<OpenRequest>,
    /// The principal that the history names for the holder's changes.
    pub user: String,
}

/// The state of a task, or of the latest turn of a conversation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ScopeStatus {
    /// The task's ID. Absent in a conversation that is new or closed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// The task's state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<TaskState>,
    /// The reasons of its holds, such as `approval` or `limit`.
    pub waiting_for: Vec<String>,
    /// The number of the latest turn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub turn: Option<u64>,
    /// The number of messages that wait for a turn.
    pub queued: u64,
}

/// An approval or input request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct OpenRequest {
    /// Identifies the request and its content.
    pub id: String,
    /// `approval` or `input`.
    pub reason: String,
    /// The operation under review, with its description.
    pub asked: Asked,
    /// The answers that the token allows.
    pub answers: Vec<String>,
    /// The number of approvals required.
    pub quorum: u32,
    /// The number of approvals so far.
    pub approvals: u32,
    /// Whether an earlier run has already performed the step's side effect.
    pub is_repeated: bool,
    /// Whether an abandoned call may have sent this request, or one that it replaces.
    #[serde(default, skip_serializing_if = "crate::is_false")]
    pub has_related_effect: bool,
    /// When the request expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
}

/// Where a stream starts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
#[non_exhaustive]
pub struct ScopeStreamQuery {
    /// The ID of the last event that the client has received.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// The number of the first message. The default is the start of the conversation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
}

/// One event of the stream of a scope.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ScopeEvent {
    /// `snapshot`, `status`, `values`, `requests`, `synced`, `expired`, or one of the types in the
    /// stream of a conversation.
    #[serde(rename = "type")]
    pub kind: String,
    /// The position to resume after. Events that replace a part of the snapshot have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The number of the message, or the generation of a task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub turn: Option<u64>,
    /// In `snapshot` and `status`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<ScopeStatus>,
    /// In `snapshot` and `values`: all published values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub values: Option<BTreeMap<String, Value>>,
    /// In `snapshot` and `requests`: all open requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<Vec<OpenRequest>>,
    /// In `message`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<ScopeMessage>,
    /// In `chunk` and `retry`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// In `chunk` and `retry`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// In `chunk`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Value>,
    /// In `end`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<TaskState>,
    /// In the `end` of a task that has completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Value>,
}

/// A message of a conversation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ScopeMessage {
    /// Its deduplication ID.
    pub id: String,
    /// Its content.
    pub payload: Value,
    /// `delivered`, `steered` or `discarded`.
    pub status: String,
    /// The end user who sent it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// When it was stored.
    pub sent_at: String,
}

/// Sends a message to a conversation, or a signal to a task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ScopeSendRequest {
    /// The message, or the signal's payload.
    pub message: Value,
    /// The deduplication ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The signal's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<String>,
}

/// An accepted message or signal.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ScopeSendResponse {
    /// The number of a message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub turn: Option<u64>,
}

/// Cancels a task, or stops one turn.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ScopeStopRequest {
    /// Required in a conversation, so that a late click cannot stop the next turn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub turn: Option<u64>,
}

/// Answers an open request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ScopeAnswerRequest {
    /// The request's `id`.
    pub request: String,
    /// One of the request's `answers`.
    pub answer: String,
    /// The new input for `modify`, or the response for `respond`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<Value>,
    /// A note for the task's history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}
