//! Health checks and diagnostics.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The health check response. The status is 200 if `ok`, otherwise 503. It contains no task data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Health {
    /// Whether requests can be served.
    pub ok: bool,
    /// Version of the server.
    pub version: String,
    /// Whether the store is reachable.
    pub store: bool,
    /// Whether the broker is reachable. A temporary broker outage is tolerated.
    pub broker: bool,
    /// Whether an acknowledged write survives a crash of the store's host.
    pub durability: Durability,
}

/// The durability of acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Durability {
    /// Writes reach disk before they are acknowledged, and a failover cannot lose them.
    Full,
    /// Recent writes may be lost in a crash or failover.
    Relaxed,
}

/// The results of `standfast doctor`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DoctorReport {
    /// The checks, in the order they were made.
    pub checks: Vec<DoctorCheck>,
}

impl DoctorReport {
    /// Returns whether all checks with severity `error` passed.
    pub fn is_ok(&self) -> bool {
        self.checks.iter().all(|check| check.ok || check.severity != Severity::Error)
    }
}

/// The result of one diagnostic check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DoctorCheck {
    /// The check's name, such as `redis maxmemory-policy`.
    pub name: String,
    /// Whether the check passed.
    pub ok: bool,
    /// The severity of a failed check.
    pub severity: Severity,
    /// The observed value or condition.
    pub found: String,
    /// The suggested fix. Empty if the check passed.
    #[serde(default)]
    pub advice: String,
}

/// The severity of a failed check.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Informational only.
    Info,
    /// There is a risk of data loss or poor performance.
    Warning,
    /// The installation cannot work.
    Error,
}
