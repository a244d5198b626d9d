//! Task results, and requests that wait for them.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

pub use crate::error_details::ErrorDetails;
use crate::problem::Problem;
use crate::states::TaskState;

/// The result of a task, or the reason why it has none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TaskResult {
    /// The task's ID.
    pub task: String,
    /// The task's state.
    pub state: TaskState,
    /// Whether a result is available.
    pub status: ResultStatus,
    /// The result of a completed task.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub output: Value,
    /// Why the task failed, was cancelled or is blocked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<TaskError>,
}

impl TaskResult {
    /// Creates a result without output or error.
    pub fn new(task: impl Into<String>, state: TaskState, status: ResultStatus) -> Self {
        Self { task: task.into(), state, status, output: Value::Null, error: None }
    }
}

/// Whether a task has a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ResultStatus {
    /// The task is running, paused, or waiting for a timer, signal or approval.
    Pending,
    /// The task completed.
    Completed,
    /// The task failed.
    Failed,
    /// The task was cancelled.
    Cancelled,
    /// A step failed and has no retries left. An operator can still retry or skip it.
    Blocked,
}

/// Why a task has no result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TaskError {
    /// A description of the error.
    pub message: String,
    /// The failure class or hold reason, such as `permanent` or `rejected`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The task in which the error occurred, which may be a child task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// The step that failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The exception that the handler raised.
    #[serde(flatten)]
    pub details: ErrorDetails,
}

/// The query of a request for one result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
#[non_exhaustive]
pub struct ResultQuery {
    /// How long to wait while the task is pending, in milliseconds. The default is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
    /// Whether to return the result of the latest task, if this one has continued as new.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follow: bool,
}

/// Waits for the results of several tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ResultsRequest {
    /// The task IDs.
    pub tasks: Vec<String>,
    /// How long to wait for pending tasks, in milliseconds.
    #[serde(default)]
    pub wait_ms: u64,
    /// Whether to return the results of the latest tasks, for those that have continued as new.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follow: bool,
}

/// One line of a result stream. It has either `result` or `problem`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ResultLine {
    /// The task ID from the request.
    pub task: String,
    /// The task's result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<TaskResult>,
    /// Why the result could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
}

impl ResultLine {
    /// Creates the line for a task.
    pub fn new(task: impl Into<String>, result: Result<TaskResult, Problem>) -> Self {
        let task = task.into();
        match result {
            Ok(result) => Self { task, result: Some(result), problem: None },
            Err(problem) => Self { task, result: None, problem: Some(problem) },
        }
    }
}
