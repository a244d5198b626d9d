//! Exit codes. Scripts depend on these values.

use std::process::ExitCode;

use standfast_protocol::results::ResultStatus;
use standfast_protocol::tasks::TaskState;

/// An exit code with its meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The command succeeded, and any awaited task completed.
    Completed = 0,
    /// The command failed. This implies nothing about the task.
    Error = 1,
    /// The awaited task failed.
    Failed = 2,
    /// The awaited task was cancelled.
    Cancelled = 3,
    /// The task needs an operator, an approver or a signal.
    NeedsPerson = 4,
    /// The command line cannot be understood (`EX_USAGE` of sysexits).
    Usage = 64,
    /// The task had no result within the timeout (as with `timeout` from coreutils).
    TimedOut = 124,
    /// Interrupted by Ctrl-C (128 + SIGINT).
    Interrupted = 130,
}

impl Exit {
    /// Returns the exit code for a task that has ended; none for one that has not.
    pub fn of_ended(state: TaskState) -> Option<Self> {
        match state {
            TaskState::Completed => Some(Self::Completed),
            TaskState::Failed => Some(Self::Failed),
            TaskState::Cancelled => Some(Self::Cancelled),
            TaskState::Queued
            | TaskState::Running
            | TaskState::Waiting
            | TaskState::Blocked
            | TaskState::Cancelling => None,
        }
    }

    /// Returns the exit code after a wait for a result.
    pub fn of_result(status: ResultStatus) -> Self {
        match status {
            ResultStatus::Completed => Self::Completed,
            ResultStatus::Failed => Self::Failed,
            ResultStatus::Cancelled => Self::Cancelled,
            ResultStatus::Blocked => Self::NeedsPerson,
            _ => Self::TimedOut,
        }
    }

    /// Returns the exit code for a parsing outcome. clap's own code, 2, would mean a failed task.
    pub fn of_parsing(error: &clap::Error) -> Self {
        if error.use_stderr() { Self::Usage } else { Self::Completed }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_those_that_scripts_rely_on() {
        let all = [
            (Exit::Completed, 0),
            (Exit::Error, 1),
            (Exit::Failed, 2),
            (Exit::Cancelled, 3),
            (Exit::NeedsPerson, 4),
            (Exit::Usage, 64),
            (Exit::TimedOut, 124),
            (Exit::Interrupted, 130),
        ];
        for (exit, code) in all {
            assert_eq!(exit as u8, code, "{exit:?}");
        }
    }

    #[test]
    fn only_ended_tasks_have_an_exit_code() {
        for &state in TaskState::ALL {
            assert_eq!(Exit::of_ended(state).is_some(), state.is_ended(), "{state}");
        }
        assert_eq!(Exit::of_ended(TaskState::Cancelled), Some(Exit::Cancelled));
    }
}
