//! The snapshots of a task's workspace.

use serde::{Deserialize, Serialize};

use crate::ids::StepId;
use crate::state::outcome::Artifact;

/// The name of the artifact that shows how a step changed the workspace.
pub const WORKSPACE_DIFF: &str = "workspace.diff";

/// The state of a workspace after a step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkspaceHead {
    /// The number of workspace steps that led to it.
    pub number: u32,
    /// The ID of its snapshot; `None` for an empty directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// The latest steps that changed files, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changed_by: Vec<StepId>,
    /// Whether there are changes that the latest diffs of those steps do not show.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_earlier_changes: bool,
}

/// The position of a step's successes in the history of the workspace. A `redo` adds to them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepWorkspace {
    /// The workspace before its first success, which a rewind restores.
    pub before: WorkspaceHead,
    /// The [`WorkspaceHead::number`] after its last success.
    pub last: u32,
}

/// A snapshot that an attempt has uploaded. It applies once the attempt succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkspaceUpload {
    /// The snapshot that the attempt started from.
    pub base: Option<String>,
    /// The new snapshot.
    pub snapshot: String,
    /// The difference between the two; `None` if no content changed.
    pub diff: Option<Artifact>,
}
