//! The SDK's error type.

use standfast_protocol::problem::{Problem, ProblemKind};

/// A client, publisher or worker error. Its `Display` form completes the phrase "failed to".
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The server rejected the request.
    #[error("complete the request: {0}")]
    Problem(Box<Problem>),
    /// The server was unreachable until the retry timeout.
    #[error("reach {url}: {}; is the API running?", root_cause(source))]
    Unreachable {
        /// The request URL.
        url: String,
        /// The last attempt's error.
        source: reqwest::Error,
    },
    /// The response timed out.
    #[error("get a response from {url} in time")]
    Silent {
        /// The request URL.
        url: String,
    },
    /// The response is not from a Standfast API.
    #[error("read the response of {url}: {why}")]
    Unexpected {
        /// The request URL.
        url: String,
        /// Why the response is invalid.
        why: String,
    },
    /// An argument or the configuration is invalid. Retrying will not help.
    #[error("{0}")]
    Setup(String),
    /// An AMQP operation failed.
    #[error("use the broker: {0}")]
    Broker(#[from] lapin::Error),
    /// The broker rejected an operation or did not respond in time.
    #[error("publish: {0}")]
    NotPublished(String),
    /// The broker accepted the submission, but the reply timed out. Submit again with the same key
    /// to get the task's ID.
    #[error("get a reply for key `{key}` in time; resubmit with the same key to get the task")]
    NoReply {
        /// The idempotency key that was used.
        key: String,
    },
    /// A file could not be read.
    #[error("read {path}: {source}")]
    File {
        /// The file's path.
        path: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// A value could not be serialized as JSON.
    #[error("serialize JSON: {0}")]
    Json(#[from] serde_json::Error),
}

/// Prints a readable message, because `main` uses `Debug` to report a returned error.
impl std::fmt::Debug for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "failed to {self}")
    }
}

impl Error {
    /// Creates a transient error.
    pub(crate) fn unavailable(detail: impl Into<String>) -> Self {
        Self::Problem(Box::new(Problem::new(ProblemKind::Unavailable, detail)))
    }

    /// Copies the error of a shared request for one of its callers. Sources cannot be cloned, so
    /// only their text is kept.
    pub(crate) fn duplicate(&self) -> Self {
        match self {
            Self::Problem(problem) => Self::Problem(problem.clone()),
            Self::Unexpected { url, why } => {
                Self::Unexpected { url: url.clone(), why: why.clone() }
            }
            other if other.is_passing() => Self::unavailable(format!("failed to {other}")),
            other => Self::Setup(other.to_string()),
        }
    }

    /// Returns the problem kind, if the server responded with a known one.
    pub fn problem(&self) -> Option<ProblemKind> {
        match self {
            Self::Problem(problem) => problem.known(),
            _ => None,
        }
    }

    /// Returns whether a gateway reported that an earlier request with the same idempotency key is
    /// still running (draft-ietf-httpapi-idempotency-key-header).
    pub(crate) fn is_in_progress(&self) -> bool {
        matches!(self, Self::Problem(problem) if problem.status == 409 && problem.known().is_none())
    }

    /// Returns whether the error is transient, so that a retry may succeed.
    pub fn is_passing(&self) -> bool {
        match self {
            Self::Problem(problem) => is_transient_status(problem.status),
            Self::Unreachable { .. }
            | Self::Silent { .. }
            | Self::Broker(_)
            | Self::NotPublished(_) => true,
            Self::Unexpected { .. }
            | Self::NoReply { .. }
            | Self::Setup(_)
            | Self::File { .. }
            | Self::Json(_) => false,
        }
    }
}

/// Returns whether a status code indicates a transient error.
pub(crate) fn is_transient_status(status: u16) -> bool {
    status == 429 || status >= 500
}

/// Returns the innermost cause: the outer ones only say that a request was sent.
pub(crate) fn root_cause(error: &reqwest::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}
