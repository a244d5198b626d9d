//! Buffered signals and the steps waiting for signals.

use serde::{Deserialize, Serialize};

use super::is_zero;
use crate::ids::{Principal, StepId};
use crate::state::hold::SignalName;
use crate::time::Time;

/// The maximum number of signals that a task buffers until a step waits for them.
pub const SIGNALS_KEPT_MAX: usize = 100;
/// The number of recent signal IDs kept for deduplication.
pub const SIGNAL_IDS_MAX: usize = 200;

/// The name of the signals that callback URLs send.
pub const CALLBACK_SIGNAL: &str = "standfast.callback";

impl super::Definition {
    /// Returns true if this call records a callback's URL.
    pub fn creates_callback(&self) -> bool {
        self.call.as_ref().is_some_and(|call| call.is_callback)
    }

    /// Returns the call that created a callback's URL, if this call waits for that callback.
    pub fn awaited_callback(&self) -> Option<StepId> {
        let call = self.plan.id.as_str().strip_suffix(".wait")?;
        let is_signal = matches!(self.plan.uses, crate::plan::Uses::Signal(_));
        StepId::new(call).ok().filter(|_| is_signal && self.plan.with["name"] == CALLBACK_SIGNAL)
    }
}

/// A task's signal state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signals {
    /// The waiting steps, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<(SignalName, StepId)>,
    /// Buffered signals that no step has consumed yet, in order of arrival.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<KeptSignal>,
    /// The number of the last buffered signal.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub last_number: u32,
    /// The IDs of the most recently accepted signals.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ids: Vec<String>,
}

/// A signal that was buffered because no step was waiting for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptSignal {
    /// The number of its payload record.
    pub number: u32,
    #[serde(flatten)]
    pub signal: SignalName,
    /// The sender's principals that are among the task's allowed senders.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub from: Vec<Principal>,
    /// True if its sender may answer the task's holds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_answer: bool,
    /// When it was received.
    pub at: Time,
    /// The size of its payload, if that is large.
    #[serde(default, skip_serializing_if = "super::is_zero_u64")]
    pub large_bytes: u64,
}

impl KeptSignal {
    /// True if a step that accepts signals from `senders` may consume it.
    pub fn is_from(&self, senders: &[Principal]) -> bool {
        match senders.is_empty() {
            true => self.may_answer,
            false => self.from.iter().any(|one| senders.contains(one)),
        }
    }
}
