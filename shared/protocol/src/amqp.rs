//! AMQP names and message bodies.
//!
//! Publish to [`EXCHANGE`] with one of these routing keys:
//!
//! - [`SUBMIT`]: the body is the same as for `POST /v1/tasks`. An idempotency key is required,
//!   either in the plan or as the `message_id`.
//! - [`SIGNAL`]: the body is a [`SignalMessage`], deduplicated by `message_id`. With `keep` or
//!   `start`, it is a [`MessageRequest`](crate::messages::MessageRequest), and needs an ID.
//! - [`STOP`]: the body is a [`StopMessage`]. Cancellation is idempotent and needs no ID.
//!
//! The caller is identified by the broker-validated `user_id` or by a token in [`TOKEN_HEADER`]. If
//! `reply_to` is set, the reply carries the request's `correlation_id`, or its `message_id` if it
//! has none. Rejected messages go to [`REJECTED_QUEUE`] with the error in [`PROBLEM_HEADER`].

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::problem::Problem;
use crate::signals::SignalResponse;
use crate::tasks::{StopMode, StopResponse, SubmitResponse};

/// The direct exchange that publishers send to.
pub const EXCHANGE: &str = "standfast";
/// Routing key of a submission.
pub const SUBMIT: &str = "submit";
/// Routing key of a signal.
pub const SIGNAL: &str = "signal";
/// Routing key of a [`SourceVersion`](crate::sources::SourceVersion).
pub const SOURCE: &str = "source.announce";
/// Routing key of a cancellation request.
pub const STOP: &str = "stop";
/// Routing key under which a rejected message of an event trigger is requeued. Not for publishers.
pub const TRIGGER: &str = "trigger";
/// The queue from which schedulers consume published requests.
pub const INTAKE_QUEUE: &str = "standfast.intake";
/// The queue of messages that could not be accepted.
pub const REJECTED_QUEUE: &str = "standfast.rejected";
/// The name prefix of step queues.
pub const STEPS_PREFIX: &str = "standfast.steps.";

/// The fanout exchange for notifications to all workers.
pub const CONTROL_EXCHANGE: &str = "standfast.control";

/// Header with the publisher's token. It is removed before the message is stored.
pub const TOKEN_HEADER: &str = "standfast-token";
/// Header with a [`Problem`] as JSON, on messages in [`REJECTED_QUEUE`].
pub const PROBLEM_HEADER: &str = "standfast-reason";
/// Header with the time at which the message was rejected (RFC 3339).
pub const REJECTED_AT_HEADER: &str = "standfast-rejected-at";
/// Header with the original routing key of a rejected message.
pub const ROUTING_KEY_HEADER: &str = "standfast-routing-key";
/// Header that proves the original sender of a rejected message, so that the message can be
/// replayed on their behalf. It is valid for that message only.
pub const SENDER_HEADER: &str = "standfast-sender";
/// Header of a submission that names the queue to which the task's result is published.
pub const RESULT_TO_HEADER: &str = "standfast-result-to";
/// Header with the W3C trace context.
pub const TRACEPARENT_HEADER: &str = "traceparent";

/// Returns the name of the AMQP queue for a step queue.
pub fn steps_queue(queue: &str) -> String {
    format!("{STEPS_PREFIX}{queue}")
}

/// Returns the name of a listener's queue on [`CONTROL_EXCHANGE`].
pub fn control_queue(listener: &str) -> String {
    format!("{CONTROL_EXCHANGE}.{listener}")
}

/// Notifies workers that attempts may have been cancelled. This is only a hint: it can be lost,
/// duplicated, delayed or outdated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ControlMessage {
    /// The reason: `task_ending` or `attempt_taken`. New values may be added.
    pub what: String,
    /// The task's ID.
    pub task: String,
    /// The step's ID. If absent, the message applies to all steps of the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The task's epoch when the message was sent.
    pub epoch: u32,
    /// The attempt number. If absent, the message applies to any running attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
}

impl ControlMessage {
    /// Returns whether the message applies to the given attempt of its task.
    pub fn means(&self, step: &str, attempt: u32) -> bool {
        self.step.as_ref().is_none_or(|said| said == step)
            && self.attempt.is_none_or(|said| said == attempt)
    }
}

/// Notifies a worker that a step may be ready. The worker must still claim the step.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StepMessage {
    /// The task's ID.
    pub task: String,
    /// The step that is ready.
    pub step: String,
    /// The task's epoch when the step became ready.
    pub epoch: u32,
    /// The number of the step's next attempt.
    pub attempt: u32,
}

/// A request to cancel a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StopMessage {
    /// The task's ID.
    pub task: String,
    /// The cancellation mode. Defaults to `halt`.
    #[serde(default)]
    pub mode: StopMode,
    /// The reason to record in the task's history. At most 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A signal sent over AMQP. The `message_id` is its deduplication ID.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SignalMessage {
    /// The signal name, as declared in the plan.
    pub name: String,
    /// The correlation key, such as an order number. It must match the waiting step's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "crate::string_or_integer")]
    pub key: Option<String>,
    /// The payload, which becomes the output of the waiting step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Value>,
    /// The target task. If absent, the signal goes to all tasks currently waiting for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
}

/// Body of the reply to a signal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SignalReply {
    /// The signal was delivered, or buffered for the target task.
    Signaled(SignalResponse),
    /// The request was rejected.
    Problem(Problem),
}

/// The reply to a signal with `keep` or `start`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MessageReply {
    /// The message is stored.
    Signaled(Box<crate::messages::MessageResponse>),
    /// The request was rejected.
    Problem(Problem),
}

/// The reply to the announcement of a data source.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SourceReply {
    /// The version was stored.
    Announced(crate::sources::AnnouncedSource),
    /// The request was rejected.
    Problem(Problem),
}

/// The reply to a submission or cancellation request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SubmitReply {
    /// The task was created, or already existed.
    Submitted(SubmitResponse),
    /// The cancellation was accepted, or had already been requested.
    Stopped(StopResponse),
    /// The request was rejected.
    Problem(Problem),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::ProblemKind;

    #[test]
    fn a_reply_says_which_it_is() {
        let reply = SubmitReply::Problem(Problem::new(ProblemKind::InvalidPlan, "no steps"));
        let json = serde_json::to_value(&reply).unwrap();
        assert_eq!(json["problem"]["status"], 422);
        assert_eq!(serde_json::from_value::<SubmitReply>(json).unwrap(), reply);
    }

    #[test]
    fn a_control_message_means_a_whole_task_or_one_attempt() {
        for (more, means) in [
            ("", true),
            (r#","step":"a""#, true),
            (r#","step":"a","attempt":2"#, true),
            (r#","step":"a","attempt":1"#, false),
            (r#","step":"b","attempt":2"#, false),
            (r#","a later field":[1]"#, true),
        ] {
            let text = format!(r#"{{"what":"x","task":"t","epoch":1{more}}}"#);
            let message: ControlMessage = serde_json::from_str(&text).unwrap();
            assert_eq!(message.means("a", 2), means, "{text}");
        }
    }

    #[test]
    fn a_steps_queue_has_the_prefix() {
        assert_eq!(steps_queue("default"), "standfast.steps.default");
    }
}
