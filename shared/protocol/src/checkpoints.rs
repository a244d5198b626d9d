//! The points that a task has passed, as its history tells them.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::steps::StepState;

/// A point that a task has passed: a step of its plan has settled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckpointView {
    /// The number of the event that settled the step. It names the checkpoint.
    pub sequence: u64,
    /// When.
    pub at: String,
    /// The step.
    pub step: String,
    /// How it has settled: `succeeded`, `failed` or `skipped`.
    pub state: StepState,
    /// The round that the task was in: it rises whenever steps run again.
    pub round: u32,
    /// The checkpoint's name, if the plan or the handler gives it one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// What the step has left.
    #[serde(default)]
    pub artifacts: Vec<CheckpointArtifact>,
    /// Effects of the task that had happened by then.
    pub effects_landed: u64,
    /// What came next, up to the next checkpoint: the first five events that moved the task.
    #[serde(default)]
    pub next: Vec<NextEvent>,
}

/// An artifact as the history names it. A later round may have put another in its place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckpointArtifact {
    /// Its name within the step.
    pub name: String,
    /// Its size in bytes.
    pub bytes: u64,
    /// SHA-256 of the bytes, in 64 lower-case hex digits.
    pub sha256: String,
}

/// An event that came after a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NextEvent {
    /// Its number.
    pub sequence: u64,
    /// What happened, such as `step_ready`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The step it is about; absent for events of the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
}

/// Query of a task's checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct CheckpointQuery {
    /// Checkpoints a page, 1 to 200; 50 when not given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// One page of the checkpoints of a task, the first one first. It may be short, even empty, and
/// still have a `next_cursor`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckpointPage {
    /// The checkpoints.
    pub checkpoints: Vec<CheckpointView>,
    /// Cursor of the next page; absent on the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}
