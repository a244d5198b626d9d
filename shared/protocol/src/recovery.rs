//! Recovery mode, which follows a loss of stored writes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The latest recovery, and the effects that the store has no record of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RecoveryView {
    /// Whether side effects and schedules wait for an operator.
    pub active: bool,
    /// Whether the log is still being reapplied, so that the lists are incomplete.
    pub reapplying: bool,
    /// Why the recovery began. Null if there has never been one.
    pub cause: Option<String>,
    /// The store has everything before this time.
    pub since: Option<String>,
    /// When the recovery began.
    pub detected_at: Option<String>,
    /// Whether the recovery log reaches back to `since`.
    pub log_complete: bool,
    /// The effects whose outcome is unknown.
    pub uncertain: Vec<LostEffectView>,
    /// The effects that have happened, and whose receipts no step has taken yet.
    pub sent: Vec<LostEffectView>,
}

/// An effect from the recovery log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct LostEffectView {
    /// Its idempotency key.
    pub key: String,
    /// Its task, which the store may have lost too.
    pub task: String,
    /// Its step.
    pub step: String,
    /// The step's handler.
    pub handler: String,
    /// When it was about to be sent.
    pub at: String,
}

/// Changes a recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RecoveryRequest {
    /// The keys of effects to forget. A step that reaches one then sends it.
    pub dismiss: Vec<String>,
    /// Lets side effects and schedules continue.
    pub finish: bool,
    /// With `finish`: accepts that the log is incomplete, and effects may be repeated.
    pub without_log: bool,
}
