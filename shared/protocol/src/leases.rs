//! Leases: a task's budget and permissions.
//!
//! Amounts are integers in millionths of a unit. For the `usd` meter, that is micro-dollars.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::is_false;

/// Meters that Standfast tracks automatically. Handlers cannot report them.
pub const COUNTED_METERS: [&str; 5] = ["seconds", "attempts", "failures", "repeats", "idle_steps"];

/// One limit of a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LimitView {
    /// The meter, such as `usd`, `tokens`, `attempts` or `seconds`.
    pub meter: String,
    /// The amount spent, in millionths.
    pub spent_micros: u64,
    /// The amount reserved by running attempts and child tasks, in millionths.
    #[serde(default)]
    pub reserved_micros: u64,
    /// The threshold above which approval is required, in millionths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ask_micros: Option<u64>,
    /// The hard limit, in millionths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_micros: Option<u64>,
    /// The action taken at the limit: `pause`, `fail` or `stop`.
    pub then: String,
}

/// A task's budget, permissions and spending.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaseView {
    /// The task's ID.
    pub task: String,
    /// Whether the task has a lease. Without one, it has its submitter's permissions.
    pub leased: bool,
    /// Whether the lease has expired or was revoked.
    #[serde(default, skip_serializing_if = "is_false")]
    pub over: bool,
    /// When the lease expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends_at: Option<String>,
    /// The allowed handlers, and queues as `queue:NAME`. Absent if unrestricted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tools: Option<Vec<String>>,
    /// The allowed effect classes. Absent if unrestricted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effects: Option<Vec<String>>,
    /// The allowed data sources. Absent if unrestricted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Vec<String>>,
    /// The handlers that may get a standing approval.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standing: Vec<String>,
    /// The lease's limits and their usage.
    #[serde(default)]
    pub limits: Vec<LimitView>,
    /// Spending by meter, in millionths, including meters without a limit.
    pub spent_micros: BTreeMap<String, u64>,
}

/// The type of lease change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum LeaseAction {
    /// Extends the lease's duration, budget or permissions.
    Renew,
    /// Restricts the lease.
    Narrow,
    /// Revokes the lease and cancels running attempts.
    Revoke,
}

/// A request to change a lease.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeLeaseRequest {
    /// The type of lease change.
    pub action: LeaseAction,
    /// The new terms, in the format of a plan's `lease`: `for`, `tools`, `effects`, `limits`,
    /// `data` and `standing`. Omitted terms are unchanged.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    #[schema(value_type = BTreeMap<String, Value>)]
    pub lease: Value,
    /// The reason to record in the task's history. At most 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}
