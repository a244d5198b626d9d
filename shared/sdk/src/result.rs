//! Converts a task's result to a typed value or error.

use std::fmt;

use serde::de::DeserializeOwned;
use standfast_protocol::results::{ResultStatus, TaskError, TaskResult};

use crate::error::Error;

/// Why waiting for a result returned no value. The `Debug` form includes the remote stack trace.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ResultError {
    /// The task failed.
    #[error("task {task} failed: {}", error.message)]
    Failed {
        /// The task's ID.
        task: String,
        /// What failed, and where.
        error: Box<TaskError>,
    },
    /// A step failed permanently, exhausted its retries or was rejected. An operator can still
    /// retry or skip it.
    #[error("task {task} is blocked: {}", error.message)]
    Blocked {
        /// The task's ID.
        task: String,
        /// What failed, and where.
        error: Box<TaskError>,
    },
    /// The task was cancelled.
    #[error("task {task} was cancelled: {}", error.message)]
    Cancelled {
        /// The task's ID.
        task: String,
        /// The reason.
        error: Box<TaskError>,
    },
    /// No result arrived within the timeout. The task continues.
    #[error("timed out waiting for the result of task {task}")]
    Timeout {
        /// The task's ID.
        task: String,
    },
    /// The task completed, but its result does not have the requested type.
    #[error("the result of task {task} does not have the expected type: {message}")]
    Decode {
        /// The task's ID.
        task: String,
        /// The path of the value and the expected type.
        message: String,
    },
    /// The request failed, so the task's state is unknown.
    #[error("failed to {0}")]
    Request(#[from] Error),
}

impl ResultError {
    /// Returns the error of a task that failed, is blocked or was cancelled.
    pub fn task_error(&self) -> Option<&TaskError> {
        match self {
            Self::Failed { error, .. }
            | Self::Blocked { error, .. }
            | Self::Cancelled { error, .. } => Some(error),
            Self::Timeout { .. } | Self::Decode { .. } | Self::Request(_) => None,
        }
    }

    /// Returns the handler's stack trace, in the format of its language.
    pub fn stack(&self) -> Option<&str> {
        self.task_error()?.details.stack.as_deref()
    }
}

/// This is what `unwrap` and a `main` that returns the error print.
impl fmt::Debug for ResultError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")?;
        self.stack().map_or(Ok(()), |stack| write!(f, "\n\nRemote stack trace:\n{stack}"))
    }
}

pub(crate) fn decode<O: DeserializeOwned>(result: TaskResult) -> Result<O, ResultError> {
    let (task, error) = (result.task, || Box::new(result.error.unwrap_or_default()));
    match result.status {
        ResultStatus::Completed => serde_path_to_error::deserialize(result.output)
            .map_err(|error| ResultError::Decode { task, message: error.to_string() }),
        ResultStatus::Pending => Err(ResultError::Timeout { task }),
        ResultStatus::Blocked => Err(ResultError::Blocked { task, error: error() }),
        ResultStatus::Cancelled => Err(ResultError::Cancelled { task, error: error() }),
        _ => Err(ResultError::Failed { task, error: error() }),
    }
}
