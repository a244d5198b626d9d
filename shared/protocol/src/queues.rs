//! Queue statistics.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A queue's backlog, workers and recent throughput.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueueView {
    /// The queue's name.
    pub queue: String,
    /// The number of steps waiting for a worker.
    pub ready: u64,
    /// The number of steps waiting for a concurrency or rate limit.
    #[serde(default)]
    pub throttled: u64,
    /// Whether the queue is paused.
    #[serde(default)]
    pub paused: bool,
    /// The number of ready and throttled steps at which submissions are rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_depth: Option<u64>,
    /// How long the oldest ready step has waited, in milliseconds. Absent if the queue is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_ready_ms: Option<u64>,
    /// The number of online workers that consume the queue.
    pub workers: u32,
    /// Attempt outcomes per minute for the last hour, oldest first. Idle minutes are omitted, and
    /// the counts may lag by a few seconds.
    pub minutes: Vec<QueueMinute>,
}

/// The attempts of a queue that ended within one minute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueueMinute {
    /// The start of the minute.
    pub at: String,
    /// Attempts that succeeded.
    pub succeeded: u64,
    /// Attempts that failed, whether or not they were retried. Hand-backs are not counted.
    pub failed: u64,
}

/// All queues that have ever had a ready step, ordered by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueueList {
    /// The queues.
    pub queues: Vec<QueueView>,
}

/// Changes a queue's settings. Omitted fields stay as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct QueueChange {
    /// Whether workers stop taking its steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// The number of ready and throttled steps at which submissions are rejected. 0 removes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_depth: Option<u64>,
}
