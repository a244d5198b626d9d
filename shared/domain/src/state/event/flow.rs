//! Events of flow control.

use serde::{Deserialize, Serialize};

use crate::flow::LimitId;
use crate::ids::StepId;

/// A ready step starts or stops waiting for a limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throttling {
    pub step: StepId,
    /// The limit. Absent if an unused permit was revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<LimitId>,
}
