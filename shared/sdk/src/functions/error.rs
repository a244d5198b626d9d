//! The errors of durable calls.

use standfast_protocol::functions::{CallStatus, JournalEntry};
use standfast_protocol::results::ErrorDetails;

/// Why a call has no result. Returning it with `?` fails the task's function permanently, because a
/// retry would replay the same error.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The step failed permanently, or exhausted its retries with
    /// [`return_failure`](super::StepOptions::return_failure).
    #[error("{step} failed: {message}")]
    StepFailed {
        /// The call's step ID.
        step: String,
        /// The failure class, such as `permanent`.
        class: Option<String>,
        /// The error message.
        message: String,
        /// The type, cause and stack trace of the handler's error.
        details: Box<ErrorDetails>,
    },
    /// An approver rejected the call.
    #[error("{step} was rejected: {}", note.as_deref().unwrap_or("no reason given"))]
    Rejected {
        /// The call's step ID.
        step: String,
        /// The approver.
        by: Option<String>,
        /// The approver's note.
        note: Option<String>,
    },
    /// No approval, input or signal arrived in time.
    #[error("{step} expired")]
    Expired {
        /// The call's step ID.
        step: String,
    },
    /// An operator skipped the call.
    #[error("{step} was skipped")]
    Skipped {
        /// The call's step ID.
        step: String,
    },
    /// An earlier version of the code cancelled the call.
    #[error("{step} was cancelled")]
    Cancelled {
        /// The call's step ID.
        step: String,
    },
    /// A child task failed, was cancelled or could not be started.
    #[error("the child task of {step} failed: {message}")]
    ChildFailed {
        /// The call's step ID.
        step: String,
        /// The child's ID, if it was started.
        task: Option<String>,
        /// The error message.
        message: String,
    },
    /// The call was made outside a task, or a value could not be encoded or decoded.
    #[error("{0}")]
    Invalid(String),
}

impl CallError {
    /// Converts the entry of a call that did not succeed.
    pub(super) fn from_entry(entry: JournalEntry) -> Self {
        let JournalEntry { step, status, class, message, error, by, note, .. } = entry;
        match status {
            CallStatus::Rejected => Self::Rejected { step, by, note },
            CallStatus::Expired => Self::Expired { step },
            CallStatus::Skipped => Self::Skipped { step },
            CallStatus::Cancelled => Self::Cancelled { step },
            _ => {
                let details = Box::new(error.unwrap_or_default());
                Self::StepFailed { step, class, message: message.unwrap_or_default(), details }
            }
        }
    }
}
