//! Buffered signals and the steps waiting for signals.

use serde::{Deserialize, Serialize};

use super::is_zero;
use crate::ids::{Principal, StepId};
use crate::state::hold::SignalName;
use crate::time::Time;

/// Signals that a task keeps until a step waits for them.
pub const SIGNALS_KEPT_MAX: usize = 100;
/// Ids of the last signals, by which one that comes again is known.
pub const SIGNAL_IDS_MAX: usize = 200;

/// What a task knows of signals.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signals {
    /// Steps that wait, the longest wait first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<(SignalName, StepId)>,
    /// Signals that no step has waited for yet, in their order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<KeptSignal>,
    /// How many were ever kept.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub last_number: u32,
    /// Ids of the last ones that were taken.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ids: Vec<String>,
}

/// A signal that came before its step waited.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptSignal {
    /// Names the record of its payload.
    pub number: u32,
    /// What it is matched by.
    #[serde(flatten)]
    pub signal: SignalName,
    /// As whom its sender is one of those that steps take signals from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub from: Vec<Principal>,
    /// True if its sender may answer for the task.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_answer: bool,
    /// When.
    pub at: Time,
}

impl KeptSignal {
    /// True if a step takes it that wants one from `asked`.
    pub fn is_from(&self, asked: &[Principal]) -> bool {
        match asked.is_empty() {
            true => self.may_answer,
            false => self.from.iter().any(|one| asked.contains(one)),
        }
    }
}
