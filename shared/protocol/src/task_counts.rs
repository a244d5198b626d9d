//! The number of tasks in each state.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::states::TaskState;

/// The number of matching tasks that the caller may see, by state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TaskCounts {
    /// One entry for each state.
    pub states: Vec<StateCount>,
}

/// The number of matching tasks in one state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct StateCount {
    /// The state.
    pub state: TaskState,
    /// The number of tasks.
    pub count: u64,
    /// False if there were too many tasks to examine, so that `count` is a lower bound.
    pub exact: bool,
}

impl StateCount {
    /// Creates an entry.
    pub fn new(state: TaskState, count: u64, exact: bool) -> Self {
        Self { state, count, exact }
    }
}
