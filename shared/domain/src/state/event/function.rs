//! Events of durable functions. Their calls use the events of ordinary steps.

use serde::{Deserialize, Serialize};

use crate::ids::{Build, StepId, WorkerId};
use crate::state::record::{Incompatibility, RepeatedCalls, StepPolicy};
use crate::time::Time;

/// A function's attempt ended without counting, because all its branches are waiting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspension {
    pub step: StepId,
    pub attempt: u32,
    pub worker: WorkerId,
    /// The build of its worker.
    #[serde(default, skip_serializing_if = "Build::is_default")]
    pub build: Build,
    pub started_at: Time,
}

/// Deployed code changed the approval, effect or undo of a step that has yet to run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PolicyChange {
    pub step: StepId,
    /// The policy from now on.
    pub policy: Box<StepPolicy>,
    /// Whether the step's approval request and its votes lapse.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub voids_approval: bool,
}

/// A change to a function or its journal, other than a new entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "change")]
pub enum JournalChange {
    /// A rewind removed entries.
    Cut {
        step: StepId,
        /// The number of leading entries that are unchanged.
        length: u32,
        /// The later entries that remain, because they did not depend on the removed ones.
        kept: Vec<StepId>,
        /// The calls that remain open.
        open: Vec<StepId>,
        /// The remaining calls that were abandoned. The code may now wait for them after all.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        awaited: Vec<StepId>,
    },
    /// The code did not repeat a recorded call.
    Mismatch {
        step: StepId,
        /// The call.
        call: StepId,
        /// The build that failed, and why. `None` if that was not recorded.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        incompatibility: Option<Box<Incompatibility>>,
    },
    /// Another build has made some of the open calls again.
    Repeated { step: StepId, progress: RepeatedCalls },
    /// Another build has made all of them again, so the function continues on that build.
    Adopted { step: StepId, build: Build },
    /// A build has used the results of these calls, although their arguments have changed.
    ResultsKept { step: StepId, build: Build, calls: Vec<StepId> },
    /// Only this build may replay the function next. `None` withdraws the offer.
    Offered { step: StepId, build: Option<Build> },
    /// An operator has let the incompatible builds try again, and has unpinned the function.
    Retried { step: StepId },
    /// An operator accepted the journal for the changed code.
    Kept { step: StepId },
    /// The code continued after it was suspended, so it needs a worker again.
    Woken { step: StepId },
    /// An open call was removed, so that the code can make another in its place.
    Withdrawn { step: StepId, call: StepId },
    /// The code no longer waits for a call that may have side effects, or for a child task.
    Cancelled { step: StepId, call: StepId },
    /// Like `Cancelled`, but the call continues, because it has only lost a race.
    Abandoned { step: StepId, call: StepId },
}
