//! Records of side effects: their intents and outcomes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::is_zero;
use crate::ids::{Principal, StepId, TaskId, WorkerId};
use crate::plan::EffectClass;
use crate::state::outcome::NotAppliedReason;
use crate::time::Time;

/// Effects of one step over its whole life: they stand in one record, which each intent
/// rewrites.
pub const EFFECTS_MAX: usize = 64;
/// The name of the one effect that a step declares in its plan.
pub const MAIN_EFFECT: &str = "main";

/// Where an effect stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "standing")]
pub enum EffectStatus {
    /// Its attempt is about to send it, or has.
    InFlight,
    /// Its attempt has ended without saying what became of it.
    Uncertain {
        /// Since when.
        since: Time,
    },
    /// It has happened; never sent again.
    #[serde(rename = "landed")]
    Confirmed {
        /// Since when that is known.
        at: Time,
        /// Digest of the receipt.
        receipt_sha256: String,
        /// The round whose output is the receipt; none: it is a record of its own.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        output_round: Option<u32>,
        /// The number of its [`Confirmation`], if its step has an `undo`. Records that were
        /// written before this field have none either way.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        confirmation: Option<u32>,
    },
    /// It is known not to have happened.
    #[serde(rename = "not_landed")]
    NotApplied {
        /// Since when that is known.
        at: Time,
        /// How that is known.
        how: NotAppliedReason,
    },
}

/// One change to the outside world, in its newest generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Effect {
    /// Its class.
    pub class: EffectClass,
    /// Rises each time a person lets it be sent additionally; the first is 1.
    pub generation: u32,
    /// Where it stands.
    #[serde(flatten)]
    pub status: EffectStatus,
    /// Digest of the exact request.
    pub request_sha256: String,
    /// The attempt under which the request is a record of its own; none: the request is the
    /// step's resolved input.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_attempt: Option<u32>,
    /// The attempt that recorded the intent.
    pub attempt: u32,
    /// Who runs or ran that attempt: a receipt is taken from nobody else.
    pub worker: WorkerId,
    /// As whom it claimed: whoever comes as somebody else cannot speak for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<Principal>,
    /// When the intent was recorded.
    pub intended_at: Time,
    /// Nothing is sent after this; the sender keeps it on its own monotonic clock.
    pub send_before: Time,
    /// No check and no repeat before this: `send_before` and the longest time of the request.
    pub settled_by: Time,
    /// True if an earlier attempt may have sent it too, under the same key: that this one has not
    /// does not say that it has not happened.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeated: bool,
    /// Whom or what it touches, in the author's words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// What it does, in the author's words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub says: Option<String>,
    /// True if it came to stand where it stands after the task was stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub after_stop: bool,
    /// True if its intent was recorded after the task was stopped, or if what was known not to
    /// have happened came to stand elsewhere only then: it is no item of the stop.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub intended_after_stop: bool,
    /// Since when it was uncertain as the task was stopped, if it has come to stand elsewhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uncertain_at_stop: Option<Time>,
    /// The task that has sent it, or may have, if that was another one: it is known outside by the
    /// key that it had there, and is undone there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<TaskId>,
    /// Generations that have happened in other tasks: they are not counted here.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub inherited: u32,
}

impl Effect {
    /// Gives the key under which the outside world may know it, the same on every repeat.
    pub fn key(&self, task: &TaskId, step: &StepId, name: &str) -> String {
        effect_key(self.origin.as_ref().unwrap_or(task), step, name, self.generation)
    }

    /// True if it is open and its class does not let it rest: the task cannot complete.
    pub fn is_unresolved(&self) -> bool {
        self.is_open() && self.class.needs_durable_store()
    }

    /// True if a request may have gone out under its key, whatever a check or a person has said
    /// since.
    pub fn may_have_been_sent(&self) -> bool {
        match self.status {
            EffectStatus::InFlight | EffectStatus::Uncertain { .. } => true,
            EffectStatus::Confirmed { .. } => false,
            EffectStatus::NotApplied { how, .. } => match how {
                NotAppliedReason::Checked | NotAppliedReason::Answered => true,
                NotAppliedReason::NotSent
                | NotAppliedReason::Refused
                | NotAppliedReason::Undone => self.repeated,
            },
        }
    }

    /// True while it is not known whether it has happened.
    pub fn is_open(&self) -> bool {
        match self.status {
            EffectStatus::InFlight | EffectStatus::Uncertain { .. } => true,
            EffectStatus::Confirmed { .. } | EffectStatus::NotApplied { .. } => false,
        }
    }

    /// True if it was known not to have happened when the task was stopped.
    pub(crate) fn was_ruled_out(&self) -> bool {
        matches!(self.status, EffectStatus::NotApplied { .. }) && !self.after_stop
    }

    /// True if it had happened, and was undone so that its step can send it anew.
    pub fn is_undone(&self) -> bool {
        matches!(self.status, EffectStatus::NotApplied { how: NotAppliedReason::Undone, .. })
    }

    /// True once it is known to have happened.
    pub fn is_confirmed(&self) -> bool {
        matches!(self.status, EffectStatus::Confirmed { .. })
    }
}

/// A confirmed effect that can be undone. Its place in the order of confirmation is its number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    /// The step.
    pub step: StepId,
    /// The effect's name.
    pub name: String,
    /// The confirmed generation.
    pub generation: u32,
    /// When that became known.
    pub at: Time,
    /// The round whose output is the receipt; none: it is a record of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_round: Option<u32>,
    /// The confirmation before it whose undo had not begun when this one came; 0: none.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "below")]
    pub previous: u32,
    /// The revision of the step's definition whose `undo` applies.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revised: u32,
}

/// All effects of a step, by name.
pub type Effects = BTreeMap<String, Effect>;

/// Gives the key of an effect that its own task sends.
pub fn effect_key(task: &TaskId, step: &StepId, name: &str, generation: u32) -> String {
    format!("{task}/{step}/{name}/{generation}")
}

/// What step and header count of a step's effects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EffectCounts {
    /// All names.
    pub all: u32,
    /// Those that are owed.
    pub unresolved: u32,
    /// Generations that have happened here.
    pub confirmed: u32,
}

impl EffectCounts {
    /// Counts a step's effects. A generation is opened only once the one before is confirmed.
    pub fn of(effects: &Effects) -> Self {
        let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        let confirmed = |effect: &Effect| {
            effect.generation - u32::from(!effect.is_confirmed()) - effect.inherited
        };
        Self {
            all: count(effects.len()),
            unresolved: count(effects.values().filter(|effect| effect.is_unresolved()).count()),
            confirmed: effects.values().map(confirmed).sum(),
        }
    }
}
