//! What a task may do, and what it has spent of that.
//!
//! Amounts are whole millionths: `spent_micros` of the meter `usd` is micro-dollars.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::is_false;

/// What Standfast counts by itself, so that no handler reports it.
pub const COUNTED_METERS: [&str; 5] = ["seconds", "attempts", "failures", "repeats", "idle_steps"];

/// One limit of a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LimitView {
    /// Of what: `usd`, `tokens`, `attempts`, `seconds`, …
    pub meter: String,
    /// What was spent.
    pub spent_micros: u64,
    /// What attempts and tasks that run have reserved.
    #[serde(default)]
    pub reserved_micros: u64,
    /// Beyond this much, a person is asked first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ask_micros: Option<u64>,
    /// So much, and no more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_micros: Option<u64>,
    /// What happens at the limit: `pause`, `fail` or `stop`.
    pub then: String,
}

/// What a task may do, and what it has cost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaseView {
    /// The task's id.
    pub task: String,
    /// Whether it has a lease; without one it may do all that its submitter may.
    pub leased: bool,
    /// Whether the lease has ended, or was revoked.
    #[serde(default, skip_serializing_if = "is_false")]
    pub over: bool,
    /// When it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends_at: Option<String>,
    /// Handlers that steps may run, and `queue:NAME` for where they may wait; absent: any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tools: Option<Vec<String>>,
    /// Classes of effects that steps may have; absent: any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effects: Option<Vec<String>>,
    /// Its limits.
    #[serde(default)]
    pub limits: Vec<LimitView>,
    /// What the task has spent, limited or not, in millionths.
    pub spent_micros: BTreeMap<String, u64>,
}

/// What is to be done with a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum LeaseAction {
    /// Let the task do more, or go on for longer.
    Renew,
    /// Let it do less.
    Narrow,
    /// Let it do nothing more: attempts that run are told to end.
    Revoke,
}

/// Body of a change of a lease.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeLeaseRequest {
    /// What is to be done.
    pub action: LeaseAction,
    /// The new terms, as a plan's `lease` has them: `for`, `tools`, `effects`, `limits`. What is
    /// not there stays.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    #[schema(value_type = BTreeMap<String, Value>)]
    pub lease: Value,
    /// The reason, stored in the history; at most [`crate::limits::NOTE_BYTES_MAX`] bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}
