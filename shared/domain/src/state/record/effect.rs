//! Records of side effects: their intents and outcomes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Key, is_zero};
use crate::ids::{Principal, StepId, TaskId, WorkerId};
use crate::plan::EffectClass;
use crate::state::outcome::NotAppliedReason;
use crate::time::Time;

/// The maximum number of effects per step, over all rounds. They share one record, which each
/// intent rewrites.
pub const EFFECTS_MAX: usize = 64;
/// The name of the one effect that a step declares in its plan.
pub const MAIN_EFFECT: &str = "main";
/// The name under which an SDK records a whole handler as the effect that its step declares.
pub const HANDLER_EFFECT: &str = "main.handler";

/// Returns true for the names of a step's declared effect: `main`, or `main.…` in the SDKs.
pub(crate) fn is_declared(name: &str) -> bool {
    name.split('.').next() == Some(MAIN_EFFECT)
}

/// The status of a side effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "standing")]
pub enum EffectStatus {
    /// Its attempt is about to send it, or has.
    InFlight,
    /// Its attempt ended without reporting the outcome.
    Uncertain { since: Time },
    /// It has happened; never sent again.
    #[serde(rename = "landed")]
    Confirmed {
        /// When it was confirmed.
        at: Time,
        /// Digest of the receipt.
        receipt_sha256: String,
        /// The round whose output is the receipt; `None` if the receipt has its own record.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        output_round: Option<u32>,
        /// The number of its [`Confirmation`], if its step has an `undo`. If it is absent, only the
        /// confirmation refers to the effect.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        confirmation: Option<u32>,
    },
    /// It is known not to have happened.
    #[serde(rename = "not_landed")]
    NotApplied {
        /// When that was established.
        at: Time,
        how: NotAppliedReason,
    },
}

/// A side effect, in its latest generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Effect {
    pub class: EffectClass,
    /// Starts at 1, and increases each time the effect may be sent again under a new key.
    pub generation: u32,
    #[serde(flatten)]
    pub status: EffectStatus,
    /// Digest of the exact request that its step has made.
    pub request_sha256: String,
    /// The request that was sent, if the step has taken the receipt of an earlier one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_request: Option<Box<SentRequest>>,
    /// The attempt number under which the request is stored; `None` if the request is the step's
    /// resolved input.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_attempt: Option<u32>,
    /// The attempt that recorded the intent.
    pub attempt: u32,
    /// The worker of that attempt. No other worker may report a receipt.
    pub worker: WorkerId,
    /// The principal that claimed the attempt. No other principal may report the outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<Principal>,
    /// When the intent was recorded.
    pub intended_at: Time,
    /// The deadline for sending. The sender enforces it with its own monotonic clock.
    pub send_before: Time,
    /// The earliest time for a check or a resend: `send_before` plus the request timeout.
    pub settled_by: Time,
    /// True if an earlier attempt may also have sent it under the same key. It may then have
    /// happened even if this attempt did not send it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeated: bool,
    /// True from when its attempt ended with the handler still running, until the worker reports
    /// that the handler has returned.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_running: bool,
    /// True if an operator has completed the step, and may have performed the effect by hand. A
    /// rerun needs a decision, and the step's `undo` does not apply.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_manual: bool,
    /// The author's label for what the effect acts on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The author's description of the effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub says: Option<String>,
    /// True if it reached its current status after the task was stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub after_stop: bool,
    /// True if it is not part of the stop: its intent was recorded after the stop, or it was known
    /// not to have happened at the stop and changed status later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub intended_after_stop: bool,
    /// If it was uncertain at the stop and has changed since: when it became uncertain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uncertain_at_stop: Option<Time>,
    /// The other task that sent it, or may have. The effect keeps that task's idempotency key, and
    /// is undone there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<TaskId>,
    /// True if `origin` has ended without learning the outcome, and this task has replaced it. If
    /// this task confirms the effect, it has the only receipt and also undoes it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_orphaned: bool,
    /// The idempotency key of the earlier effect whose receipt it has taken, or that it resends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reused_key: Option<String>,
    /// True if its call has taken it over from a failed one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_retry: bool,
    /// The number of generations that other steps or an operator account for. They are not counted.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub inherited: u32,
}

/// The request that a reused receipt confirms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentRequest {
    pub sha256: String,
    /// Its JSON, which may be truncated; `None` if it was no longer stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shown: Option<String>,
}

impl Effect {
    /// Returns the digest of the request that the external system has received.
    pub fn sent_sha256(&self) -> &str {
        self.sent_request.as_ref().map_or(&self.request_sha256, |sent| &sent.sha256)
    }

    /// Returns the idempotency key, which is the same on every resend.
    pub fn key(&self, task: &TaskId, step: &StepId, name: &str) -> String {
        let own = || effect_key(self.origin.as_ref().unwrap_or(task), step, name, self.generation);
        self.reused_key.clone().unwrap_or_else(own)
    }

    /// Drops the key of another task or call.
    pub(crate) fn use_own_key(&mut self) {
        (self.origin, self.reused_key, self.is_retry) = (None, None, false);
    }

    /// Returns the record that holds its receipt, if it is confirmed.
    pub fn receipt_key(&self, step: &StepId, name: &str) -> Option<Key> {
        let EffectStatus::Confirmed { output_round, .. } = self.status else { return None };
        Some(match output_round {
            Some(round) => Key::Output(step.clone(), round),
            None => Key::Receipt(step.clone(), name.to_owned(), self.generation),
        })
    }

    /// True if its outcome is unknown and its class requires one, so the task cannot complete.
    pub fn is_unresolved(&self) -> bool {
        self.is_open() && self.class.needs_known_outcome()
    }

    /// True if a request may have been sent under its key, regardless of what a check or an
    /// operator has reported since.
    pub fn may_have_been_sent(&self) -> bool {
        match self.status {
            EffectStatus::InFlight | EffectStatus::Uncertain { .. } => true,
            EffectStatus::Confirmed { .. } => false,
            EffectStatus::NotApplied { how, .. } => match how {
                NotAppliedReason::Checked | NotAppliedReason::Answered => true,
                NotAppliedReason::NotSent
                | NotAppliedReason::Refused
                | NotAppliedReason::Undone
                | NotAppliedReason::Moved => self.repeated,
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

    /// True if it had happened, and was undone so that its step can send it again.
    pub fn is_undone(&self) -> bool {
        matches!(self.status, EffectStatus::NotApplied { how: NotAppliedReason::Undone, .. })
    }

    /// True if another call has taken over its uncertain request, and now accounts for it.
    pub fn is_moved(&self) -> bool {
        matches!(self.status, EffectStatus::NotApplied { how: NotAppliedReason::Moved, .. })
    }

    /// Returns its generation, or the one that a later call has taken over.
    pub(crate) fn sent_generation(&self) -> u32 {
        self.generation - u32::from(self.is_moved())
    }

    /// True once it is known to have happened.
    pub fn is_confirmed(&self) -> bool {
        matches!(self.status, EffectStatus::Confirmed { .. })
    }
}

/// A confirmed effect that can be undone. Confirmations are numbered in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confirmation {
    pub step: StepId,
    pub name: String,
    /// The confirmed generation.
    pub generation: u32,
    /// When it was confirmed.
    pub at: Time,
    /// The round whose output is the receipt; `None` if the receipt has its own record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_round: Option<u32>,
    /// The confirmation below it on the undo stack; 0 if there is none.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "below")]
    pub previous: u32,
    /// The revision of the step's definition whose `undo` applies.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revised: u32,
    /// Its idempotency key, if that names another task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited_key: Option<String>,
    /// Its undo turn, if that is later than `at`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub late_undo_turn: Option<Time>,
}

impl Confirmation {
    /// Returns the time by which it is ordered among the task's undos, the latest first.
    pub(crate) fn undo_turn(&self) -> Time {
        self.late_undo_turn.unwrap_or(self.at)
    }

    /// Returns the effect's idempotency key.
    pub(crate) fn key(&self, task: &TaskId) -> String {
        let own = || effect_key(task, &self.step, &self.name, self.generation);
        self.inherited_key.clone().unwrap_or_else(own)
    }
}

/// All effects of a step, by name.
pub type Effects = BTreeMap<String, Effect>;

/// Returns the idempotency key of an effect that `task` itself sends.
pub fn effect_key(task: &TaskId, step: &StepId, name: &str, generation: u32) -> String {
    format!("{task}/{step}/{name}/{generation}")
}

/// Returns the task and the step that have sent an effect under an idempotency key.
pub(crate) fn sender_of(key: &str) -> Option<(TaskId, &str)> {
    let mut parts = key.split('/');
    Some((TaskId::parse(parts.next()?).ok()?, parts.next()?))
}

/// The counts of a step's effects that the step and the header store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EffectCounts {
    /// The number of distinct effect names.
    pub all: u32,
    /// The number of effects that keep the task from completing.
    pub unresolved: u32,
    /// The number of generations confirmed in this task.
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
