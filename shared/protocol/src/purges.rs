//! Deleting finished tasks before their retention ends.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::bulk::{BulkFilter, RefusedTask};

/// A request to preview a bulk purge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CountPurgesRequest {
    /// The tasks to delete. It may be empty only if `ended_by` is set.
    #[serde(default)]
    pub filter: BulkFilter,
    /// Only tasks that finished at or before this time (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_by: Option<String>,
    /// The `next_cursor` of the previous page. Keep the other parameters unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// One page of a bulk purge preview.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CountPurgesResponse {
    /// The number of tasks on this page that would be deleted, without their child tasks.
    pub tasks: u64,
    /// The number of tasks on this page that match the filter but have not finished.
    pub unfinished: u64,
    /// The server time. Pass it as `ended_by` to exclude tasks that finish later.
    pub now: String,
    /// The cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// A request to delete many finished tasks.
///
/// Each call processes one page; repeat it with `next_cursor` until none is returned. An
/// interrupted operation can be restarted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PurgeManyRequest {
    /// The tasks to delete. It may be empty only if `ended_by` is set.
    #[serde(default)]
    pub filter: BulkFilter,
    /// Only tasks that finished at or before this time (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_by: Option<String>,
    /// The task count from the preview. At most this many tasks are deleted across all pages.
    pub expected: u64,
    /// The `next_cursor` of the previous page. Keep the other parameters unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The result of purging one task, or one page of tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PurgeResponse {
    /// The number of tasks that this call deleted, without their child tasks.
    pub purged: u64,
    /// How many of them still have data, because a store was unavailable. A scheduler deletes it,
    /// and their idempotency keys become free then.
    pub pending: u64,
    /// Matching tasks that were not deleted.
    #[serde(default)]
    pub refused: Vec<RefusedTask>,
    /// The cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}
