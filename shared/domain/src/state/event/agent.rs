//! Events of workspaces, data sources and standing approvals.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{HandlerName, Principal, StepId};
use crate::state::record::{ApprovalGuard, ApprovalRequestState};
use crate::time::Time;

/// The workspace after a step's success.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkspaceSaved {
    pub step: StepId,
    /// The ID of the snapshot; `None` for an empty directory.
    pub snapshot: Option<String>,
    /// Whether the step changed the content of files.
    pub changed: bool,
}

/// A change to a task's data sources.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum SourceChange {
    /// A step read a version of a source.
    Read {
        step: StepId,
        name: String,
        version: String,
        /// When its attempt started.
        since: Time,
    },
    /// An operator let the task continue with its old data.
    Accepted {
        /// By name, the announced versions that no longer block the task.
        versions: BTreeMap<String, String>,
    },
}

/// A change to a task's standing approvals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum StandingChange {
    /// The event's actor allowed a tool.
    Granted {
        /// The handler.
        tool: HandlerName,
        /// The approvers of the request that was decided.
        approvers: ApprovalGuard,
    },
    /// A step was approved without a request.
    Used {
        step: StepId,
        /// The digest of what runs, and the votes.
        ask: Box<ApprovalRequestState>,
    },
    /// A tool needs approval again.
    Revoked {
        /// The handler.
        tool: HandlerName,
        /// The approver whose vote is removed; `None` for all.
        of: Option<Principal>,
    },
}
