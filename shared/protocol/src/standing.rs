//! Standing approvals, which allow a tool for the rest of a task.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One approver's standing approval.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct StandingApproval {
    /// The handler that it allows.
    pub tool: String,
    /// The approver.
    pub by: String,
    /// When it was granted.
    pub at: String,
}

/// The standing approvals of a task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct StandingApprovalList {
    /// The approvals, oldest first.
    pub items: Vec<StandingApproval>,
}
