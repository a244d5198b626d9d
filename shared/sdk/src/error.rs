//! The SDK's error type.

use standfast_protocol::problem::{Problem, ProblemKind};

/// An error of the client, the publisher or the worker; the text fits after "failed to".
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The server rejected the request.
    #[error("complete the request: {0}")]
    Problem(Box<Problem>),
    /// The server was unreachable until the retry timeout.
    #[error("reach {url}: {}; is the api running there?", root_cause(source))]
    Unreachable {
        /// The address that was asked.
        url: String,
        /// The last attempt's error.
        source: reqwest::Error,
    },
    /// The response timed out.
    #[error("get a response from {url} in time")]
    Silent {
        /// The address that was asked.
        url: String,
    },
    /// The response is not from a Standfast API.
    #[error("read the response of {url}: {why}")]
    Unexpected {
        /// The address that was asked.
        url: String,
        /// What was wrong with the answer.
        why: String,
    },
    /// An argument or the configuration is invalid. Retrying will not help.
    #[error("{0}")]
    Setup(String),
    /// The AMQP broker could not be used.
    #[error("use the broker: {0}")]
    Broker(#[from] lapin::Error),
    /// The broker did not do its part in time, or refused it.
    #[error("publish: {0}")]
    NotPublished(String),
    /// The broker has the submission, but no reply came in time. Submitting again with the same
    /// key gives the task's id.
    #[error("get a reply for key `{key}` in time; submit it again with the same key to ask again")]
    NoReply {
        /// The idempotency key that was used.
        key: String,
    },
    /// A file could not be read.
    #[error("read {path}: {source}")]
    File {
        /// The file.
        path: String,
        /// Why not.
        source: std::io::Error,
    },
    /// A value could not be written as JSON.
    #[error("write JSON: {0}")]
    Json(#[from] serde_json::Error),
}

/// Writes the sentence, since this is what a `main` that returns the error shows.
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

    /// Returns the kind of problem, if the server refused with one that is known here.
    pub fn problem(&self) -> Option<ProblemKind> {
        match self {
            Self::Problem(problem) => problem.known(),
            _ => None,
        }
    }

    /// Returns whether the first try of a repeated request is still running: a conflict that is no
    /// problem of the api's own (draft-ietf-httpapi-idempotency-key-header).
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

/// Returns whether a status means "not now" rather than "no".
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
