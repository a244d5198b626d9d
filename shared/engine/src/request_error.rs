//! The error type of the use cases in `commands` and `queries`.

use standfast_domain::apps::NameConflict;
use standfast_domain::error::{CommandRejection, DecideError};
use standfast_domain::ids::TaskId;
use standfast_domain::plan::Fault;
use standfast_domain::rules::permissions::Permission;

use crate::EngineError;
use crate::blobs::BlobError;
use crate::commands::submission::PlanRejection;
use crate::ports::StoreError;

/// Why a caller's request failed.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The domain rejected the command, or the store failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The blob store failed.
    #[error(transparent)]
    Blobs(#[from] BlobError),
    /// Fields of the request are invalid.
    #[error("the request has invalid fields")]
    Invalid(Vec<Fault>),
    /// The plan is invalid or exceeds the caller's permissions.
    #[error("the plan was rejected")]
    Plan(PlanRejection),
    /// The cursor does not belong to this list.
    #[error("invalid cursor")]
    BadCursor,
    /// The request refers to something that does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The caller may not see the task, and must not learn that it exists.
    #[error("failed to find task {0}")]
    Hidden(TaskId),
    /// The caller lacks a permission on a task.
    #[error("{2}")]
    Forbidden(Permission, TaskId, String),
    /// The request does not apply in the current state.
    #[error("{0}")]
    NotApplicable(String),
    /// The request can be served once the broker is back, or a worker has announced itself.
    #[error("{0}")]
    NotReady(String),
    /// A size limit was exceeded.
    #[error("{0}")]
    TooLarge(String),
}

impl RequestError {
    pub(crate) fn invalid(pointer: &str, message: impl Into<String>) -> Self {
        Self::Invalid(vec![Fault { pointer: pointer.to_owned(), message: message.into() }])
    }

    /// Moves the errors of a plan below the field that contains it.
    pub(crate) fn below(mut self, pointer: &str) -> Self {
        if let Self::Invalid(faults) | Self::Plan(PlanRejection { faults, .. }) = &mut self {
            faults.iter_mut().for_each(|fault| fault.pointer.insert_str(0, pointer));
        }
        self
    }

    /// Describes the error in one line, including its field errors.
    pub fn describe(&self) -> String {
        let (Self::Invalid(faults) | Self::Plan(PlanRejection { faults, .. })) = self else {
            return self.to_string();
        };
        let each = faults.iter().map(|Fault { pointer, message }| match pointer.is_empty() {
            true => message.clone(),
            false => format!("{pointer}: {message}"),
        });
        each.collect::<Vec<_>>().join("; ")
    }

    pub(crate) fn not_found(detail: impl Into<String>) -> Self {
        Self::NotFound(detail.into())
    }

    pub(crate) fn corrupt(cause: impl std::fmt::Display) -> Self {
        StoreError::Corrupt(cause.to_string()).into()
    }
}

impl From<StoreError> for RequestError {
    fn from(error: StoreError) -> Self {
        Self::Engine(error.into())
    }
}

impl From<CommandRejection> for RequestError {
    fn from(rejection: CommandRejection) -> Self {
        Self::Engine(rejection.into())
    }
}

impl From<NameConflict> for RequestError {
    fn from(conflict: NameConflict) -> Self {
        Self::NotApplicable(conflict.to_string())
    }
}

impl From<DecideError> for RequestError {
    fn from(error: DecideError) -> Self {
        Self::Engine(crate::dispatch::claims::view_error(error))
    }
}
