//! Verifying and repairing a task's history and records.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The result of verifying a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VerifyReport {
    /// Whether the event chain is intact and replaying it reproduces the stored records.
    pub ok: bool,
    /// The number of events verified.
    pub events: u64,
    /// All inconsistencies, with those in events first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<VerifyFault>,
}

/// An inconsistency in a task's history or records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VerifyFault {
    /// The event at which the chain breaks, or against which the record was checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// The record that differs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<String>,
    /// A description of the error.
    pub message: String,
    /// Whether a repair can fix the inconsistency.
    #[serde(default)]
    pub repairable: bool,
}

/// The result of repairing a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RepairReport {
    /// The names of the restored records.
    pub restored: Vec<String>,
    /// The blobs that hold JSON backups of the replaced records.
    pub copies: Vec<String>,
    /// The result of verifying the task after the repair.
    pub verified: VerifyReport,
}
