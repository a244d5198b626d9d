//! Types shared by bulk operations.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::tasks::{TaskQuery, TaskState};

/// Selects tasks for a bulk cancellation or rewind. A task must match every condition. At least one
/// condition is required.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = StopFilter)]
pub struct BulkFilter {
    /// Only tasks in this state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<TaskState>,
    /// Only tasks of this kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// Only tasks with this owner, such as `user:ana`. The `user:` prefix is optional.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Only tasks with all of these labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Only tasks created at or after this time (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_after: Option<String>,
    /// Only tasks created before this time (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_before: Option<String>,
    /// Only tasks with an open hold for this reason. Use `any` to match every reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    /// Only tasks with a hold that has been open for at least this many milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub older_ms: Option<u64>,
    /// The reference time for `waiting` and `older_ms` (RFC 3339). Holds opened later are ignored.
    /// Defaults to the current server time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub as_of: Option<String>,
}

impl BulkFilter {
    /// Returns whether the filter has no conditions.
    pub fn is_empty(&self) -> bool {
        let named = Self { as_of: None, ..self.clone() };
        named == Self::default()
    }

    /// Returns whether any condition refers to open holds.
    pub fn by_holds(&self) -> bool {
        self.waiting.is_some() || self.older_ms.is_some()
    }

    /// Converts the filter to a task list query.
    pub fn to_query(&self) -> TaskQuery {
        TaskQuery {
            state: self.state,
            kind: self.kind.clone(),
            owner: self.owner.clone(),
            labels: self.labels.iter().map(|(k, v)| (k.clone(), v.clone())).collect(),
            created_after: self.created_after.clone(),
            created_before: self.created_before.clone(),
            waiting: self.waiting.clone(),
            older_ms: self.older_ms,
            as_of: self.as_of.clone(),
            ..TaskQuery::default()
        }
    }
}

/// A task that matched the filter but could not be changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StopRefused)]
pub struct RefusedTask {
    /// The task's ID.
    pub id: String,
    /// The reason the task was skipped.
    pub why: String,
}
