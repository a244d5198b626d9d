//! Checkpoints, derived from a task's history.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::steps::StepState;

/// A point in a task's history at which a step finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckpointView {
    /// The sequence number of the event that finished the step. It identifies the checkpoint.
    pub sequence: u64,
    /// When the step finished.
    pub at: String,
    /// The step's ID.
    pub step: String,
    /// The step's final state: `succeeded`, `failed` or `skipped`.
    pub state: StepState,
    /// The task's round, which increases whenever steps are rerun.
    pub round: u32,
    /// The checkpoint's name, if the plan or handler set one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// What comes next, according to the function that named it. Absent once it was rewound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_action: Option<String>,
    /// The artifacts that the step produced.
    #[serde(default)]
    pub artifacts: Vec<CheckpointArtifact>,
    /// The number of side effects confirmed up to this point.
    pub effects_landed: u64,
    /// Up to five events that advanced the task before the next checkpoint.
    #[serde(default)]
    pub next: Vec<NextEvent>,
}

/// An artifact recorded in the history. A later round may have replaced it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckpointArtifact {
    /// The artifact's name, unique within the step.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
    /// The SHA-256 digest of the content, in lowercase hex.
    pub sha256: String,
}

/// An event that came after a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NextEvent {
    /// The event's sequence number.
    pub sequence: u64,
    /// The event type, such as `step_succeeded`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The step's ID. Absent for task-level events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
}

/// Query parameters for listing checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct CheckpointQuery {
    /// The page size, from 1 to 200. Defaults to 50.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// The `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A page of checkpoints, oldest first. Even a short or empty page may have a `next_cursor`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckpointPage {
    /// The checkpoints.
    pub checkpoints: Vec<CheckpointView>,
    /// The cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}
