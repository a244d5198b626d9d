//! The crate's error type.

use std::io;

use crate::digest::Digest;

/// Why a workspace could not be stored or restored. Only [`Error::Io`] is worth a retry.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A size limit is exceeded. The message names the size and a remedy.
    #[error("{0}")]
    TooLarge(String),
    /// A change stream is malformed, or a path is not allowed.
    #[error("{0}")]
    Invalid(String),
    /// The task has no snapshot with this ID.
    #[error("the task has no workspace snapshot {0}")]
    UnknownSnapshot(Digest),
    /// An object of a snapshot is missing or damaged.
    #[error("the workspace snapshot is damaged: {0}; restore the blob directory from a backup")]
    Corrupt(String),
    /// Reading or writing failed.
    #[error("cannot transfer the workspace: {0}")]
    Io(#[from] io::Error),
}
