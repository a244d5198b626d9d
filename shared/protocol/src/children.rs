//! Child tasks.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::states::TaskState;

/// The number of a step's child tasks in each state. The counts add up to `total`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChildCounts {
    /// All child tasks, including those not yet created.
    pub total: u64,
    /// Child tasks that are unfinished or not yet created.
    #[serde(default)]
    pub open: u64,
    /// Completed child tasks.
    #[serde(default)]
    pub completed: u64,
    /// Failed child tasks.
    #[serde(default)]
    pub failed: u64,
    /// Cancelled child tasks.
    #[serde(default)]
    pub cancelled: u64,
}

/// The task and step that started a child task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ParentView {
    /// The parent task's ID.
    pub id: String,
    /// The step that started the child task.
    pub step: String,
    /// The zero-based index among the step's child tasks.
    pub index: u64,
}

/// A child task.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ChildView {
    /// The task's ID.
    pub id: String,
    /// The zero-based index among the step's child tasks.
    pub index: u64,
    /// The task's current state.
    pub state: TaskState,
    /// The output of the completed task. Absent if it is too large to store inline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Value>,
    /// Why the task failed or was cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Query parameters for listing child tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ChildQuery {
    /// The page size, from 1 to 200. Defaults to 50.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// The `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A page of a step's child tasks, in item order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ChildPage {
    /// The child tasks created so far.
    pub children: Vec<ChildView>,
    /// The cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}
