//! Notifications that tasks have changed, as Server-Sent Events.
//!
//! ```text
//! event: tasks
//! data: {"tasks":[{"id":"t07-4k9v2mq8r5x1c","has_holds":true}]}
//!
//! event: resync
//! data: {}
//! ```
//!
//! Updates are hints for views that read the current state afterwards. They have no IDs and are not
//! replayed. For a complete history, use [`crate::events`].

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::is_false;

/// The type of the message whose data is a [`TaskUpdates`].
pub const SSE_TASKS: &str = "tasks";
/// The type of the message which means that any task may have changed. It starts every stream.
pub const SSE_RESYNC: &str = "resync";

/// Tasks that have changed and that the caller may see.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TaskUpdates {
    /// The tasks, including child tasks.
    pub tasks: Vec<TaskUpdate>,
}

/// A task that has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TaskUpdate {
    /// The task's ID.
    pub id: String,
    /// Whether the task or one of its steps is on hold.
    #[serde(default, skip_serializing_if = "is_false")]
    pub has_holds: bool,
}
