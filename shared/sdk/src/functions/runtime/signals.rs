//! Keeps the signals that reached a wait which the code had dropped, for its next wait.

use serde_json::Value;
use standfast_protocol::functions::JournalEntry;

use super::CallSpec;

/// The signals that a wait accepts.
#[derive(Clone)]
pub(super) struct SignalWait {
    /// Covers the signal's name and key.
    fingerprint: String,
    senders: Vec<Value>,
}

impl SignalWait {
    /// Returns `None` for any other call.
    pub fn of(spec: &CallSpec) -> Option<Self> {
        (spec.step["uses"] == "signal").then(|| Self {
            fingerprint: spec.fingerprint.clone(),
            senders: spec.step["with"]["by"].as_array().cloned().unwrap_or_default(),
        })
    }

    /// Returns true if it accepts every signal that `other` does. Without senders, a wait accepts
    /// those of the task's owner and operators.
    pub fn covers(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
            && self.senders.is_empty() == other.senders.is_empty()
            && other.senders.iter().all(|sender| self.senders.contains(sender))
    }
}

/// A signal that the journal has delivered, and the code has not taken.
#[derive(Clone)]
pub(super) struct UnreadSignal {
    /// Its position in the journal.
    pub position: u32,
    /// The wait that the server gave it to.
    pub wait: SignalWait,
    pub entry: JournalEntry,
}
