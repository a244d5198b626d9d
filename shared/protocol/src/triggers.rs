//! Event triggers, which start tasks from the messages of other services.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// Defines a trigger. Set one of `exchange`, `queue` and `webhook`, and a `function` or `plan`, a
/// `signal`, or both. Expressions can read `event`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TriggerRequest {
    /// An existing RabbitMQ exchange.
    #[serde(default)]
    pub exchange: String,
    /// The binding key, such as `order.*`.
    #[serde(default)]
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
    /// An existing RabbitMQ queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// `verify` (`standard`, `stripe`, `github` or `bearer`) and `secret`, which is never returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub webhook: Option<Value>,
    /// `celery`, `nestjs`, `cloudevents` or the template of the event's body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unwrap: Option<String>,
    /// The template of the event's ID. Defaults to the message ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The signal to send: `name`, `key`, `payload`, `keep` and `to`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<Value>,
    /// Templates for the task's labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels: Option<Value>,
    /// The template of the task's goal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<String>,
}

/// A trigger.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TriggerView {
    /// Its name.
    pub name: String,
    /// Its definition.
    pub definition: TriggerRequest,
    /// The function's name or the plan's kind. Empty if it only sends signals.
    pub starts: String,
    /// The principal whose permissions its tasks have.
    pub created_by: String,
    /// The principal whose keys it uses.
    #[serde(default)]
    pub key_owner: String,
    /// The path of its webhook.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Why it rejects every event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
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
    /// The `type` property.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "type")]
    pub kind: Option<String>,
    /// The `correlation_id` property.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub correlation_id: Option<String>,
    /// The message headers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, Value>,
}

/// What a trigger did with a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TriggerEventResponse {
    /// The task. Absent if the trigger's `if` was false, or its signal has no receiver yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Whether the task is new.
    pub created: bool,
    /// The status of its signal, such as `waiting` or `delivered`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<String>,
}
