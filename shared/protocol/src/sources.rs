//! Data sources and their versions.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An attempt's report that it reads a data source.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SourceDeclaration {
    /// The worker's ID.
    pub worker: String,
    /// The attempt number.
    pub attempt: u32,
    /// The epoch of the claim.
    pub epoch: u32,
    /// The source's name. At most 512 bytes.
    pub name: String,
    /// The version that is read. At most 512 bytes.
    pub version: String,
}

/// The current version of a data source.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SourceVersion {
    /// The source's name. At most 512 bytes.
    pub name: String,
    /// Any string that changes with the data, such as an ETag. At most 512 bytes.
    pub version: String,
}

impl SourceVersion {
    /// Creates an announcement.
    pub fn new(name: impl Into<String>, version: impl Into<String>) -> Self {
        Self { name: name.into(), version: version.into() }
    }
}

/// A stored announcement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct AnnouncedSource {
    /// The source's name.
    pub name: String,
    /// Its current version.
    pub version: String,
    /// When that version was announced.
    pub announced_at: String,
}

impl AnnouncedSource {
    /// Creates the response to an announcement.
    pub fn new(SourceVersion { name, version }: SourceVersion, announced_at: String) -> Self {
        Self { name, version, announced_at }
    }
}
