//! Tasks that steps of other tasks run.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::states::TaskState;

/// How many tasks of a step stand where; they add up to `total`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChildCounts {
    /// All that it runs, or is to run.
    pub total: u64,
    /// Those that have not ended, or were not created yet.
    #[serde(default)]
    pub open: u64,
    /// Those that completed.
    #[serde(default)]
    pub completed: u64,
    /// Those that failed.
    #[serde(default)]
    pub failed: u64,
    /// Those that were stopped.
    #[serde(default)]
    pub cancelled: u64,
}

/// What a task was started by, if a step of another one runs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ParentView {
    /// The other task's id.
    pub id: String,
    /// The step.
    pub step: String,
    /// Its place among the tasks of the step, from 0.
    pub index: u64,
}

/// One task that a step runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ChildView {
    /// Its id.
    pub id: String,
    /// Its place among the tasks of the step, from 0.
    pub index: u64,
    /// Where it stands.
    pub state: TaskState,
    /// What its last step gave, once it has completed; absent if that is kept by reference.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Value>,
    /// Why it failed, or was stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Query of a list of a step's tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ChildQuery {
    /// Tasks a page, 1 to 200; 50 when not given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// One page of the tasks of a step, in the order of their items.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ChildPage {
    /// The tasks; those that are not created yet are left out.
    pub children: Vec<ChildView>,
    /// Cursor of the next page; absent on the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}
