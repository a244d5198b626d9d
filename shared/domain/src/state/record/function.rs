//! The stored state of durable functions and their calls.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Record, is_zero};
use crate::ids::{Principal, StepId};
use crate::plan::StepPlan;

/// The number of entries in one journal record. The unfinished chunk is rewritten with every call.
pub const JOURNAL_CHUNK: u32 = 32;

/// The progress of a function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FunctionState {
    /// The number of settled calls.
    pub length: u32,
    /// The journal entries after the last full chunk.
    pub tail: Vec<StepId>,
    /// The calls that have not settled, oldest first.
    pub open: Vec<StepId>,
    /// The open calls that only the function itself can run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub inline: Vec<StepId>,
    /// Whether it is waiting for its calls. It is then pending, with one need remaining.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_suspended: bool,
    /// Whether an operator has supplied the output of one of its handler calls.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_manual_output: bool,
    /// Calls without side effects before this position match any arguments.
    #[serde(skip_serializing_if = "is_zero")]
    pub kept_until: u32,
    /// The call that the last replay mismatch was about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mismatch: Option<StepId>,
}

/// How a call is executed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallKind {
    /// Like any other step.
    #[default]
    Step,
    /// By a closure in the function's process.
    Inline,
    /// Not at all: it records a value, such as the time.
    Value,
}

/// Marks a step as a call of the function that added it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The number of journal entries that the code had received when it made the call.
    pub seen: u32,
    /// The SDK's digest of the target and arguments.
    pub fingerprint: String,
    /// How it is executed.
    pub kind: CallKind,
    /// The number of [`Delta`]s between its input and a whole one. With 0, its input is whole.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub deltas: u32,
    /// The journal position of that whole input.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub deltas_from: u32,
}

/// Arguments without the parts that an earlier call already has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// The earlier call.
    pub base: StepId,
    /// By JSON Pointer, the number of leading items or bytes to take from it; `None` for all.
    pub shared: BTreeMap<String, Option<usize>>,
    /// The rest of the arguments.
    pub args: Value,
    /// The call's fingerprint, so that the digest of a delta identifies the whole arguments.
    pub fingerprint: String,
}

/// An approver's rejection of a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    pub by: Principal,
    /// The approver's note.
    pub note: Option<String>,
}

impl Record {
    /// Returns true if it contains a field that [`super::FUNCTIONS_FORMAT`] introduced.
    pub(super) fn needs_functions_format(&self) -> bool {
        match self {
            Self::Definition(step) => step.call.is_some() || runs_function(&step.plan),
            Self::Step(state) => {
                state.function.is_some() || state.position.is_some() || state.is_kept
            }
            Self::Inherited(step) => {
                let mut added = step.result.iter().flat_map(|result| &result.added);
                step.call.is_some()
                    || step.journal.is_some()
                    || added.any(|added| runs_function(&added.definition.plan))
            }
            _ => false,
        }
    }
}

fn runs_function(step: &StepPlan) -> bool {
    step.function || step.uses.children().is_some_and(|it| it.plan.steps.iter().any(runs_function))
}
