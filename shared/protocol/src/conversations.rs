//! Conversations: functions that handle the messages of a key one turn at a time.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::leases::LimitView;
use crate::messages::MessageView;
use crate::states::TaskState;

/// Identifies a conversation of the function in the path.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ConversationQuery {
    /// The conversation's key.
    pub key: String,
    /// The principal that it belongs to. Defaults to the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
}

/// Selects the messages of a conversation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct MessagesQuery {
    /// The conversation's key.
    pub key: String,
    /// The principal that it belongs to. Defaults to the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The number of the first message. By default, the page ends with the latest one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
    /// The number of messages, from 1 to 50. Defaults to 50.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// How long to wait while the page's first message is `waiting`, at most
    /// [`crate::limits::WAIT_MS_MAX`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
}

/// The position from which to read a conversation's stream.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ConversationStreamQuery {
    /// The conversation's key.
    pub key: String,
    /// The principal that it belongs to. Defaults to the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The number of the first message. Defaults to the first since it was last closed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
    /// The ID of the last event that was received.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
}

/// Selects a page of conversations.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ConversationsQuery {
    /// The `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A message for a conversation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ConversationMessage {
    /// The value that the function receives.
    pub message: Value,
    /// The deduplication ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "crate::string_or_integer")]
    pub id: Option<String>,
    /// The options of its turn, as when a function is started by name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub options: Option<serde_json::Map<String, Value>>,
}

/// A conversation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ConversationView {
    /// The function's name.
    pub name: String,
    /// Its key.
    pub key: String,
    /// The principal that it belongs to.
    pub owner: String,
    /// `idle`, `busy`, `closing` or `closed`.
    pub status: String,
    /// What a message does during a turn: `queue`, `steer`, `interrupt` or `reject`.
    pub busy: String,
    /// The latest turn, unless it is closed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub turn: Option<TurnView>,
    /// The number of messages that are waiting.
    pub waiting: u64,
    /// The number of the oldest stored message.
    pub first_message: u64,
    /// The number of the latest message.
    pub last_message: u64,
    /// The last message before it was last closed, or 0.
    pub closed_through: u64,
    /// The budget that all turns share.
    pub limits: Vec<LimitView>,
    /// The time of the last message or the end of the last turn.
    pub active_at: String,
    /// When it closes if it stays idle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
}

/// A turn of a conversation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TurnView {
    /// The number of its message.
    pub number: u64,
    /// Its task's ID.
    pub task: String,
    /// Absent while the task is being created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<TaskState>,
}

/// The conversation of which a task is a turn.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TurnOrigin {
    /// The function's name.
    pub name: String,
    /// The conversation's key.
    pub key: String,
    /// The principal that the conversation belongs to.
    pub owner: String,
    /// The number of the turn's message.
    pub turn: u64,
}

/// Up to 50 conversations.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ConversationPage {
    /// The conversations, most recently active first.
    pub conversations: Vec<ConversationView>,
    /// The cursor of the next page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// The state after the last finished turn.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ConversationState {
    /// True if no turn has saved a state.
    pub initial: bool,
    /// The state as the SDK has encoded it. Null if it is the initial one.
    pub state: Value,
}

/// Names the turn to stop, so that a late request cannot stop the next one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct StopTurnRequest {
    /// The number of a message that the turn has or will have.
    pub turn: u64,
}

/// The result of stopping a turn.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct StopTurnResponse {
    /// False if it had already ended.
    pub stopped: bool,
}

/// Closes a conversation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CloseConversationRequest {
    /// The number of its last message, which makes a retry safe. Defaults to the latest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub through: Option<u64>,
}

/// One server-sent event of a conversation's stream.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ConversationEvent {
    /// `message`, `rewind` (this turn and all later ones run again), `closed`, or an event of the
    /// turn's own stream: `chunk`, `retry`, `gap` or `end`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The position to resume after.
    pub id: String,
    /// The number of the message that it is about.
    pub turn: u64,
    /// For `message`: the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<MessageView>,
    /// For `chunk` and `retry`: the step's ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// For `chunk` and `retry`: the attempt number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// For `chunk`: the value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Value>,
    /// For `end`: `completed`, `failed` or `cancelled`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
}
