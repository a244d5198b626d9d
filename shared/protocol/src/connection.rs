//! Messages on a worker's WebSocket connection. See `docs/reference/worker-protocol.md`.
//!
//! A text frame holds one or more JSON messages, one per line.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::claims::Claim;
use crate::is_false;
use crate::problem::Problem;
use crate::workers::Announcement;

/// A message from a worker to the API.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
#[non_exhaustive]
pub enum WorkerMessage {
    /// Opens the session.
    Hello(Hello),
    /// Allows the API to push more claims.
    Credit {
        /// The number of slots that became free.
        slots: u32,
    },
    /// Reports the current limit of a worker that adapts it. `hello` has the maximum.
    Concurrency {
        /// The number of slots, free or not.
        slots: u32,
    },
    /// Renews a claim.
    Heartbeat(AttemptRequest),
    /// Completes an attempt.
    Complete(AttemptRequest),
    /// Ends an attempt without an outcome.
    HandBack(AttemptRequest),
    /// Makes the calls of a function, or suspends it.
    Sync(AttemptRequest),
    /// Records the intent to perform a side effect.
    Intent(AttemptRequest),
    /// Records that a side effect happened.
    Receipt(AttemptRequest),
    /// Records that a side effect did not happen.
    NotLanded(AttemptRequest),
    /// Reserves budget.
    Reserve(AttemptRequest),
    /// Reserves as much of a cost as is free.
    Headroom(AttemptRequest),
    /// Responds to a ping.
    Pong {
        /// The worker's monotonic clock, in milliseconds.
        #[serde(default)]
        clock_ms: u64,
    },
    /// Asks the API to push no more claims.
    Drain,
}

/// The first message of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Hello {
    /// The worker's ID, queues, handlers and concurrency.
    pub body: Announcement,
    /// The attempts that the worker still holds from before this connection.
    #[serde(default)]
    pub attempts: Vec<AttemptId>,
    /// The worker's monotonic clock, in milliseconds.
    #[serde(default)]
    pub clock_ms: u64,
}

/// Identifies an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AttemptId {
    /// The task's ID.
    pub task: String,
    /// The step's ID.
    pub step: String,
    /// The attempt number.
    pub attempt: u32,
}

impl AttemptId {
    /// Creates an attempt ID.
    pub fn new(task: impl Into<String>, step: impl Into<String>, attempt: u32) -> Self {
        Self { task: task.into(), step: step.into(), attempt }
    }
}

/// A request about an attempt, equivalent to the HTTP route of the same name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AttemptRequest {
    /// Chosen by the worker and repeated in the response.
    pub id: u64,
    /// The task's ID.
    pub task: String,
    /// The step's ID.
    pub step: String,
    /// The name of the side effect that it is about, if any.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The body of the HTTP request.
    pub body: Value,
    /// Frees the attempt's slot, so that the task's next step can be claimed in the same commit.
    #[serde(default, skip_serializing_if = "is_false")]
    pub release: bool,
}

/// A message from the API to a worker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
#[non_exhaustive]
pub enum ServerMessage {
    /// The worker is announced.
    Welcome {
        /// The principal that the worker acts as.
        principal: String,
        /// The interval between pings, in milliseconds.
        ping_ms: u64,
    },
    /// An attempt to run. It uses one credit.
    Claim {
        /// The attempt.
        claim: Box<Claim>,
        /// A time on the worker's clock from which the claim's durations can safely be counted.
        clock_ms: u64,
    },
    /// The response to an [`AttemptRequest`].
    Response {
        /// The request's ID.
        id: u64,
        /// The HTTP status code.
        status: u16,
        /// The response body, or a problem.
        body: Value,
    },
    /// The attempt may have been cancelled. The worker sends a heartbeat to find out.
    Cancel(AttemptId),
    /// Asks for a pong.
    Ping,
    /// No more claims follow.
    Drained,
    /// The API closes the connection.
    Error {
        /// The HTTP status code.
        status: u16,
        /// The reason.
        body: Box<Problem>,
    },
    /// A message from a newer API, which the worker ignores.
    #[serde(other)]
    Unknown,
}
