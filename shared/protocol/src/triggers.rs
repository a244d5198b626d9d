//! Event triggers, which start tasks from the messages of other services.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// Defines a trigger. Set one of `function` and `plan`. Expressions can read `event.body`,
/// `event.id`, `event.routing_key` and `event.headers`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TriggerRequest {
    /// An existing RabbitMQ exchange.
    pub exchange: String,
    /// The binding key, such as `order.*`.
    pub routing_key: String,
    /// A CEL expression. Messages for which it is false are ignored.
    #[serde(rename = "if", default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    /// The template of the deduplication key. Defaults to the message ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The function to start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<String>,
    /// The plan to start, or `{"function": NAME}` with options.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<Value>,
    /// Templates for the fields of the task's input. Defaults to the message body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<Value>,
}

/// A trigger.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TriggerView {
    /// Its name.
    pub name: String,
    /// Its definition.
    pub definition: TriggerRequest,
    /// The function's name or the plan's kind.
    pub starts: String,
    /// The principal whose permissions its tasks have.
    pub created_by: String,
}

/// All triggers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TriggerList {
    /// The triggers, ordered by name.
    pub triggers: Vec<TriggerView>,
}

/// A message for a trigger that is sent over HTTP instead of through its exchange.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TriggerEvent {
    /// The message body.
    pub body: Value,
    /// The message ID. Required unless the trigger has a `key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The routing key. Defaults to the trigger's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routing_key: Option<String>,
}

/// What a trigger did with a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TriggerEventResponse {
    /// The task. Absent if the trigger's `if` was false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Whether the task is new.
    pub created: bool,
}
