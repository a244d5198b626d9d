//! The inputs and the result that all rules share.

use crate::ids::{Principal, StepId};
use crate::state::event::Change;
use crate::state::record::{Key, Record};
use crate::time::Time;

/// The inputs to a decision besides the view and the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecisionContext {
    /// The store's time.
    pub now: Time,
    pub actor: Principal,
    /// The approximate number of records that fit in one commit.
    pub changes_max: usize,
    pub pause: Option<crate::recovery::StorePause>,
    /// When the latest recovery from a restore began, if it is finished.
    pub recovered_at: Option<Time>,
    /// Whether retry delays get jitter.
    pub jitter: bool,
}

impl DecisionContext {
    /// Returns the context of a decision that is inspected, but not committed.
    pub fn dry_run(now: Time, actor: Principal, changes_max: usize) -> Self {
        Self { now, actor, changes_max, pause: None, recovered_at: None, jitter: true }
    }
}

/// The result of deciding a command.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decision {
    /// The changes to apply, in order.
    pub changes: Vec<Change>,
    /// Records to store with the changes, because no event contains them.
    pub payloads: Vec<(Key, Record)>,
}

impl Decision {
    /// The decision for a command that has no effect, or has already been applied.
    pub(super) fn unchanged() -> Self {
        Self::default()
    }

    /// Adds the changes and records of a later decision.
    pub(super) fn append(&mut self, later: Self) {
        self.changes.extend(later.changes);
        self.payloads.extend(later.payloads);
    }
}

impl From<Change> for Decision {
    fn from(change: Change) -> Self {
        Self { changes: vec![change], payloads: Vec::new() }
    }
}

impl From<Vec<Change>> for Decision {
    fn from(changes: Vec<Change>) -> Self {
        Self { changes, payloads: Vec::new() }
    }
}

pub(crate) fn step_keys(step: &StepId) -> [Key; 3] {
    [Key::Definition(step.clone()), Key::Step(step.clone()), Key::Claim(step.clone())]
}

/// Returns the digest by which events refer to a payload.
pub(crate) fn digest(value: &impl serde::Serialize) -> String {
    crate::canonical::digest_of(value)
}
