//! Cancelling tasks in bulk, and cancelling a single attempt.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::bulk::{BulkFilter, RefusedTask};
use crate::steps::StepState;
use crate::tasks::StopMode;

/// A request to preview a bulk cancellation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CountStopsRequest {
    /// The tasks to cancel.
    pub filter: BulkFilter,
    /// The cancellation mode. Tasks already cancelled in this mode are not counted.
    #[serde(default)]
    pub mode: StopMode,
    /// The `next_cursor` of the previous page. Keep the other parameters unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// One page of a bulk cancellation preview.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StopsCounted)]
pub struct CountStopsResponse {
    /// The number of tasks on this page that would be cancelled.
    pub tasks: u64,
    /// Matching tasks that the caller may not cancel.
    #[serde(default)]
    pub refused: Vec<RefusedTask>,
    /// The server time. Pass it as `created_before` to exclude newer tasks, or as `as_of` to
    /// exclude newer holds.
    pub now: String,
    /// The cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// A request to cancel many tasks.
///
/// Each call processes one page; repeat it with `next_cursor` until none is returned. An
/// interrupted operation can be restarted, because cancelled tasks are skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StopManyRequest {
    /// The tasks to cancel.
    pub filter: BulkFilter,
    /// The cancellation mode. Defaults to `halt`.
    #[serde(default)]
    pub mode: StopMode,
    /// The reason to record in each task's history. At most 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The task count from the preview. At most this many tasks are changed across all pages.
    pub expected: u64,
    /// The `next_cursor` of the previous page. Keep the other parameters unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The result of one page of a bulk cancellation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = StopsDone)]
pub struct StopManyResponse {
    /// The number of tasks cancelled by this call.
    pub stopped: u64,
    /// The number of matching tasks that were already cancelled.
    pub already: u64,
    /// Matching tasks that were not cancelled.
    #[serde(default)]
    pub refused: Vec<RefusedTask>,
    /// The cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// A request to cancel one attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StopAttemptRequest {
    /// The reason to record in the task's history. At most 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The result of cancelling an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = AttemptStopped)]
pub struct StopAttemptResponse {
    /// The task's ID.
    pub task: String,
    /// The step's ID.
    pub step: String,
    /// The attempt number.
    pub attempt: u32,
    /// Whether this call cancelled the attempt. False if it had already ended.
    pub stopped: bool,
    /// The step's current state.
    pub state: StepState,
}
