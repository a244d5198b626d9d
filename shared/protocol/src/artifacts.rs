//! Artifacts: files produced by steps.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An immutable file produced by a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ArtifactView {
    /// The step that produced the artifact.
    pub step: String,
    /// The artifact's name, unique within the step.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
    /// The SHA-256 digest of the content, in lowercase hex.
    pub sha256: String,
    /// The API path from which to download the artifact.
    pub url: String,
}

/// The artifacts of a task's finished steps, ordered by step and name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ArtifactPage {
    /// The artifacts.
    pub artifacts: Vec<ArtifactView>,
}
