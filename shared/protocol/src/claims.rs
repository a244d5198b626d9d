//! The HTTP worker protocol.
//!
//! 1. Announce the worker periodically with `POST /v1/workers`.
//! 2. Long-poll `POST /v1/claims`. A 200 response starts an attempt; 204 means no step is ready.
//! 3. Send a heartbeat every `heartbeat_ms`. End the attempt on `stop` or a `fenced` error.
//! 4. Upload artifacts and append to the log as needed.
//! 5. Complete the attempt or hand it back, then acknowledge the AMQP delivery, if any.
//!
//! Every request carries the worker ID, attempt number and epoch, which together form a fencing
//! token. A request with an outdated token fails with `fenced` and changes nothing. Requests can be
//! retried safely: a repeated completion also returns 200.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::effects::{DeclaredEffect, EffectResult};
use crate::problem::Fault;
use crate::steps::StepState;

/// A handler registered on a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AnnouncedHandler {
    /// The handler name, which steps refer to in `uses`.
    pub name: String,
}

/// Response to an announcement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Announced)]
pub struct AnnounceResponse {
    /// The authenticated principal.
    pub principal: String,
    /// How long until the worker should announce itself again, in milliseconds.
    pub again_ms: u64,
    /// Whether the server accepts WebSocket connections. That of `standfast check` does not.
    pub websocket: bool,
}

/// An attempt claimed by a worker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Claim {
    /// The task's ID.
    pub task: String,
    /// The step's ID.
    pub step: String,
    /// The attempt number, which is part of the fencing token.
    pub attempt: u32,
    /// The task's epoch.
    pub epoch: u32,
    /// The step's round.
    pub round: u32,
    /// The handler to run.
    pub handler: String,
    /// The step's `with` value, with templates resolved.
    pub input: Value,
    /// The failure that triggered a `redo`, available as `failure` in expressions. Absent in the
    /// first round.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Value>,
    /// The last progress reported by the previous attempt in this round, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_details: Option<String>,
    /// The time until the attempt times out, in milliseconds. Absent if there is no timeout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt_deadline_ms: Option<u64>,
    /// How often to send a heartbeat, in milliseconds.
    pub heartbeat_ms: u64,
    /// The maximum interval between progress reports, in milliseconds, if any. Only heartbeats with
    /// `details` count. When it is exceeded, the worker should fail the attempt as `timeout`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat_timeout_ms: Option<u64>,
    /// The time until the claim expires unless it is renewed, in milliseconds.
    pub expires_ms: u64,
    /// The artifacts produced by the step's dependencies.
    #[serde(default)]
    pub inputs: Vec<InputArtifact>,
    /// The artifact that the attempt must upload in order to succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub artifact: Option<String>,
    /// The side effect declared in the plan, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<DeclaredEffect>,
    /// W3C trace context to continue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
    /// The meters that the step's leases limit, such as `usd`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limited: Vec<String>,
    /// True if the step's leases list the allowed tools. It must then run no other tool itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restricts_tools: bool,
    /// Present if the step runs in its task's workspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workspace: Option<crate::workspaces::ClaimedWorkspace>,
    /// The step's `encoding`, with which an SDK marks input that it has encoded itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    /// True if an approver has approved this step's input, whichever rule required it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub approved: bool,
    /// The task's tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The ID of the end user who started the task, without `user:`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Set if the task has sensitive values: the names that apply to this step, possibly none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sensitive: Option<Vec<String>>,
}

/// An artifact that an attempt may read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InputArtifact {
    /// The step that produced the artifact.
    pub step: String,
    /// The artifact's name, unique within the step.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
    /// The SHA-256 digest of the content, in hex. Verify it after downloading.
    pub sha256: String,
    /// The API path of the content. The worker can read it while it holds the claim.
    pub url: String,
}

/// Query parameters that identify the attempt in requests without a JSON body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct AttemptQuery {
    /// The worker's ID.
    pub worker: String,
    /// The attempt number.
    pub attempt: u32,
    /// The task's epoch.
    pub epoch: u32,
}

/// Renews a claim, and reports the attempt's progress and cost.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Heartbeat)]
pub struct HeartbeatBody {
    /// The worker's ID.
    pub worker: String,
    /// The attempt number.
    pub attempt: u32,
    /// The task's epoch.
    pub epoch: u32,
    /// New progress from the handler, which resets `timeout.heartbeat`; omit it if there is none.
    /// It is truncated to 4 KiB, shown with the step and passed to the next attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<String>,
    /// The attempt's cumulative cost by meter, such as `usd` (in dollars) or `tokens`. An attempt
    /// that exceeds a lease limit is cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<BTreeMap<String, f64>>)]
    pub cost: Option<BTreeMap<String, Value>>,
}

/// Reserves budget before an expensive operation, such as a model call.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReserveRequest {
    /// The worker's ID.
    pub worker: String,
    /// The attempt number.
    pub attempt: u32,
    /// The task's epoch.
    pub epoch: u32,
    /// The attempt's expected cumulative cost by meter, including the upcoming operation.
    #[schema(value_type = BTreeMap<String, f64>)]
    pub cost: BTreeMap<String, Value>,
}

/// What an attempt can spend in total on each limited meter, in millionths.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct HeadroomResponse {
    /// Whether the attempt should end, because it was cancelled or timed out.
    pub stop: bool,
    /// The attempt's reservation.
    pub reserved_micros: BTreeMap<String, u64>,
    /// The most that it could reserve if no other attempt were running.
    pub unspent_micros: BTreeMap<String, u64>,
}

/// Response to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = HeartbeatAnswer)]
pub struct HeartbeatResponse {
    /// Whether the attempt should end, because it was cancelled or timed out.
    pub stop: bool,
    /// The time until the claim expires unless it is renewed, in milliseconds.
    pub expires_ms: u64,
}

/// Query parameters for the cancellation long poll.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ControlQuery {
    /// The worker's ID.
    pub worker: String,
    /// The attempt number.
    pub attempt: u32,
    /// The task's epoch.
    pub epoch: u32,
    /// How long to wait, in milliseconds, up to 30,000. Defaults to 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
}

/// The response to a cancellation long poll.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = ControlAnswer)]
pub struct ControlResponse {
    /// Whether the attempt may have been cancelled. If true, send a heartbeat to confirm.
    pub stop: bool,
}

/// The outcome of an attempt, as reported by its worker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "status", rename_all = "snake_case", deny_unknown_fields)]
pub enum Outcome {
    /// The attempt succeeded.
    Succeeded {
        /// The step's output. Defaults to `null`.
        #[serde(default)]
        output: Value,
        /// The names of up to 100 uploaded artifacts to keep. Other uploads are discarded.
        #[serde(default)]
        artifacts: Vec<String>,
        /// The attempt's cost, in micro-dollars.
        #[serde(default)]
        cost_usd_micros: u64,
        /// A name for the checkpoint after this step.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        checkpoint: Option<String>,
        /// Steps to add to the task, in plan format.
        #[serde(default)]
        then: Vec<Value>,
    },
    /// The attempt failed.
    Failed {
        /// The failure class, which determines whether the step is retried.
        class: FailureClass,
        /// The error message, truncated to 2 KiB.
        message: String,
        /// The delay before the next attempt, in milliseconds. Defaults to the step's retry policy.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        retry_after_ms: Option<u64>,
        /// Partial output, available as `failure.output` after a `redo`.
        #[serde(default)]
        output: Value,
        /// The attempt's cost, in micro-dollars.
        #[serde(default)]
        cost_usd_micros: u64,
        /// The outcome of the step's declared side effect. Omit it if the outcome is unknown.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        effect: Option<EffectResult>,
    },
}

/// The failure class, which determines whether the step is retried.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum FailureClass {
    /// A transient failure.
    Retryable,
    /// A failure that is not retried.
    Permanent,
    /// An external service applied a rate limit.
    RateLimited,
    /// The attempt timed out.
    Timeout,
    /// The attempt was cancelled.
    Cancelled,
}

/// Releases a claim without an outcome. The step becomes ready again, and the attempt does not
/// count against its retry limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = HandBack)]
pub struct HandBackRequest {
    /// The worker's ID.
    pub worker: String,
    /// The attempt number.
    pub attempt: u32,
    /// The task's epoch.
    pub epoch: u32,
    /// The reason to record in the history, such as `the worker is shutting down`. At most 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Confirms that a completion or hand-back is stored. The delivery can now be acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Settled)]
pub struct EndAttemptResponse {
    /// The step's current state.
    pub state: StepState,
    /// Validation errors in `then` that turned a success into a failure. The pointers are relative
    /// to the outcome.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<Fault>,
}

/// Query parameters for appending to an attempt's log. The body is up to 64 KiB of text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct LogAppendQuery {
    /// The worker's ID.
    pub worker: String,
    /// The attempt number.
    pub attempt: u32,
    /// The task's epoch.
    pub epoch: u32,
    /// The byte offset of this text in the log. Bytes already stored are skipped, so the request is
    /// idempotent.
    pub offset: u64,
}

/// The response to a log append.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = LogAppended)]
pub struct LogAppendResponse {
    /// The new length of the log, in bytes.
    pub next_offset: u64,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_outcome_needs_little() {
        let done: Outcome = serde_json::from_value(json!({"status": "succeeded"})).unwrap();
        let Outcome::Succeeded { output, then, .. } = done else { panic!("read {done:?}") };
        assert_eq!((output, then.len()), (Value::Null, 0));
        let body = json!({"status": "failed", "class": "rate_limited", "message": "slow down"});
        assert!(serde_json::from_value::<Outcome>(body).is_ok());
    }

    #[test]
    fn an_outcome_refuses_what_it_does_not_know() {
        for body in [
            json!({"status": "succeeded", "outptu": 1}),
            json!({"status": "failed", "class": "lost", "message": ""}),
            json!({"status": "done"}),
            json!({}),
        ] {
            assert!(serde_json::from_value::<Outcome>(body.clone()).is_err(), "{body}");
        }
    }

    #[test]
    fn integers_of_64_bits_survive_an_outcome() {
        let text = r#"{"status":"succeeded","output":[18446744073709551615,-9223372036854775808]}"#;
        let outcome: Outcome = serde_json::from_str(text).unwrap();
        let back = serde_json::to_string(&outcome).unwrap();
        assert!(back.contains("[18446744073709551615,-9223372036854775808]"), "{back}");
    }
}
