//! Task states, step states and wait reasons.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state of a task.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    /// The task was accepted, but no step has started.
    Queued,
    /// A step is ready or running.
    Running,
    /// Every open branch is waiting for a timer or an expected event.
    Waiting,
    /// An open branch needs an operator.
    Blocked,
    /// Cancellation was requested. Attempts, undo steps or `finally` steps are still finishing.
    Cancelling,
    /// The task was cancelled.
    Cancelled,
    /// All steps finished and the completion checks passed.
    Completed,
    /// The task failed.
    Failed,
}

impl TaskState {
    /// Every state.
    pub const ALL: &[Self] = &[
        Self::Queued,
        Self::Running,
        Self::Waiting,
        Self::Blocked,
        Self::Cancelling,
        Self::Cancelled,
        Self::Completed,
        Self::Failed,
    ];

    /// Returns whether this is a terminal state.
    pub const fn is_ended(self) -> bool {
        match self {
            Self::Cancelled | Self::Completed | Self::Failed => true,
            Self::Queued | Self::Running | Self::Waiting | Self::Blocked | Self::Cancelling => {
                false
            }
        }
    }

    /// Returns the wire name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Blocked => "blocked",
            Self::Cancelling => "cancelling",
            Self::Cancelled => "cancelled",
            Self::Completed => "completed",
            Self::Failed => "failed",
        }
    }
}

impl std::fmt::Display for TaskState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The state of a step.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum StepState {
    /// The step is waiting for its dependencies.
    Pending,
    /// The step is waiting for a worker.
    Ready,
    /// A worker has claimed an attempt.
    Running,
    /// The step is waiting for its next attempt.
    Retrying,
    /// The step has an open hold.
    Held,
    /// The step succeeded.
    Succeeded,
    /// The step failed and will not be retried.
    Failed,
    /// The step was skipped, for example because its `if` was false or a dependency was skipped.
    Skipped,
    /// The task was cancelled before the step finished.
    Cancelled,
}

impl StepState {
    /// Returns the wire name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Ready => "ready",
            Self::Running => "running",
            Self::Retrying => "retrying",
            Self::Held => "held",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
            Self::Cancelled => "cancelled",
        }
    }
}

impl std::fmt::Display for StepState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Why a ready step has not started.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum WaitingFor {
    /// No online worker on the queue has the handler.
    NoWorker,
    /// Workers with the handler are online, but the broker is not delivering the queue to them.
    Unsubscribed,
    /// All workers with the handler are busy, or a concurrency limit was reached.
    Concurrency,
    /// A rate limit was reached.
    Rate,
    /// The queue is paused.
    QueuePaused,
}

impl WaitingFor {
    /// Every reason.
    pub const ALL: [Self; 5] =
        [Self::NoWorker, Self::Unsubscribed, Self::Concurrency, Self::Rate, Self::QueuePaused];

    /// Returns the wire name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NoWorker => "no_worker",
            Self::Unsubscribed => "unsubscribed",
            Self::Concurrency => "concurrency",
            Self::Rate => "rate",
            Self::QueuePaused => "queue_paused",
        }
    }

    /// Parses a wire name.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.as_str() == text)
    }

    /// Describes the reason for a step with the given queue and handler.
    pub fn message(self, queue: &str, handler: &str) -> String {
        match self {
            Self::NoWorker => {
                format!("no online worker on queue `{queue}` has handler `{handler}`")
            }
            Self::Unsubscribed => format!(
                "no worker is consuming queue `{queue}`: the broker or queue is unavailable"
            ),
            Self::Concurrency => {
                format!("all workers on queue `{queue}` with handler `{handler}` are busy")
            }
            Self::Rate => "the rate limit was reached".to_owned(),
            Self::QueuePaused => format!("queue `{queue}` is paused"),
        }
    }
}
