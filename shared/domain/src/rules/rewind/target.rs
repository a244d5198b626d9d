//! Where a rewind starts, and which steps it runs again.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::ids::StepId;
use crate::state::record::Payload;

/// The steps at which a rewind starts.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum RewindTarget {
    /// All failed steps.
    #[default]
    Failed,
    Step(StepId),
    /// Those of these steps that have run.
    Steps(BTreeSet<StepId>),
    /// The dependents of this step, whose output is replaced.
    Output(StepId, Payload),
    /// The steps that read these input fields, which get new values. The batch finds those steps
    /// and adds them to the set.
    Input(Value, BTreeSet<StepId>),
}

impl RewindTarget {
    /// Returns the step whose output is replaced, if any.
    pub(super) fn corrected_step(&self) -> Option<&StepId> {
        if let Self::Output(step, _) = self { Some(step) } else { None }
    }
}

/// What a rerun step waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StepWaits {
    /// The number of needs and undos that must notify it.
    pub waits: u32,
    /// True if one of its needs runs again.
    pub follows: bool,
}

/// Steps that run again.
pub(crate) type StepsToRun = BTreeMap<StepId, StepWaits>;
