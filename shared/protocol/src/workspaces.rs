//! Workspaces: directories that the steps of a task share.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// The workspace that an attempt starts from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ClaimedWorkspace {
    /// The snapshot's ID, or null for an empty directory.
    pub snapshot: Option<String>,
}

/// Selects the changes to download.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
#[non_exhaustive]
pub struct WorkspaceDownloadQuery {
    /// The worker's ID.
    pub worker: String,
    /// The attempt number.
    pub attempt: u32,
    /// The epoch of the claim.
    pub epoch: u32,
    /// The snapshot to restore.
    pub snapshot: String,
    /// The snapshot that the worker has. Omit it for an empty directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

/// Describes uploaded changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
#[non_exhaustive]
pub struct WorkspaceUploadQuery {
    /// The worker's ID.
    pub worker: String,
    /// The attempt number.
    pub attempt: u32,
    /// The epoch of the claim.
    pub epoch: u32,
    /// The snapshot of the claim. Omit it if that is null.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<String>,
}

/// A stored snapshot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct WorkspaceSnapshot {
    /// Its ID.
    pub snapshot: String,
    /// The number of files.
    pub files: u64,
    /// Their total size.
    pub bytes: u64,
}

/// The changes that one step made to the workspace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct WorkspaceDiff {
    /// The step's ID.
    pub step: String,
    /// A unified diff of at most 256 KiB.
    pub diff: String,
}
