//! Rewinding tasks with failed steps in bulk.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::bulk::{BulkFilter, RefusedTask};

/// A request to preview a bulk rewind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CountRewindsRequest {
    /// The tasks to rewind. If `as_of` is set, later failures are ignored.
    pub filter: BulkFilter,
    /// Only tasks in which this step failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// Only tasks with a failure of this class: `retryable`, `permanent`, `rate_limited`,
    /// `timeout`, `cancelled`, `lost` or `rejected`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// The `next_cursor` of the previous page. Keep the other parameters unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// One page of a bulk rewind preview.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CountRewindsResponse {
    /// The number of tasks on this page that can be rewound.
    pub tasks: u64,
    /// The number of those tasks that have finished and would be reopened.
    pub ended: u64,
    /// The number of steps that would run again.
    pub steps: u64,
    /// The number of confirmed side effects of those steps, which would be kept.
    pub effects: u64,
    /// Matching tasks that cannot be rewound, or that the caller may not rewind.
    #[serde(default)]
    pub refused: Vec<RefusedTask>,
    /// The server time. Pass it as `as_of` to exclude tasks that fail after the preview.
    pub now: String,
    /// The cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// A request to rerun the failed steps of many tasks, along with their dependents.
///
/// Each call processes one page; repeat it with `next_cursor` until none is returned. An
/// interrupted operation can be restarted, because rewound steps no longer count as failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RewindManyRequest {
    /// The tasks to rewind. If `as_of` is set, later failures are ignored.
    pub filter: BulkFilter,
    /// Only tasks in which this step failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// Only tasks with a failure of this class: `retryable`, `permanent`, `rate_limited`,
    /// `timeout`, `cancelled`, `lost` or `rejected`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// The reason to record in each task's history. At most 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The task count from the preview. At most this many tasks are changed across all pages.
    pub expected: u64,
    /// The maximum number of tasks to rewind in this call, from 1 to 200. Defaults to 200.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// The `next_cursor` of the previous page. Only `limit` may change between pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The result of one page of a bulk rewind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RewindManyResponse {
    /// The number of tasks rewound by this call.
    pub rewound: u64,
    /// Matching tasks that were not rewound.
    #[serde(default)]
    pub refused: Vec<RefusedTask>,
    /// The cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}
