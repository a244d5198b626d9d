//! What is known about the work that a store has lost by going back in time.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::error::DecideError;
use crate::flow::once::{OnceKey, OnceRecord};
use crate::ids::{HandlerName, Principal, StepId, TaskId};
use crate::plan::EffectClass;
use crate::state::ledger::EntryStatus;
use crate::state::record::{Effect, Key, Payload, Record, StopMode};
use crate::state::view::{View, request_id};
use crate::time::Time;

/// Stands for the unknown worker that may have sent an effect in the lost period.
pub(crate) const LOST_WORKER: &str = "before-recovery";
/// The name under which an undo without an effect of its own is logged.
const PLAIN_UNDO: &str = "~undo";

impl Effect {
    /// Returns the key of the logged effect that it resembles. Its own key has never been sent.
    pub fn lost_key(&self) -> Option<&str> {
        self.target.as_deref().filter(|_| self.worker.as_str() == LOST_WORKER)
    }

    /// Returns the key to look up in the target system.
    pub fn sent_key(&self, task: &TaskId, step: &StepId, name: &str) -> String {
        self.lost_key().map_or_else(|| self.key(task, step, name), str::to_owned)
    }
}

/// Why some steps must not start now, in ascending order of severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StorePause {
    /// Too few replicas confirm writes.
    Unreplicated,
    /// The store may have been replaced, and has not been compared with the recovery log yet.
    Unverified,
    /// The store has gone back in time, and an operator has yet to reconcile.
    Recovering,
    /// The same, and cancellations have yet to be reapplied.
    Reapplying,
}

impl StorePause {
    /// Returns true if it stops an effect of this class, or a step that declares one.
    pub fn stops(self, class: EffectClass) -> bool {
        match self {
            Self::Unreplicated | Self::Unverified | Self::Recovering => class != EffectClass::None,
            Self::Reapplying => true,
        }
    }

    pub fn message(self) -> &'static str {
        match self {
            Self::Unreplicated => "side effects wait for Redis replicas; see `standfast doctor`",
            Self::Unverified => {
                "side effects wait for a check for lost writes; see `standfast doctor`"
            }
            Self::Recovering => "side effects wait in recovery mode; see `standfast recovery`",
            Self::Reapplying => "the store has gone back in time; see `standfast recovery`",
        }
    }
}

/// One occasion on which an effect was about to be sent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IntentId {
    pub key: String,
    pub intended_at: Time,
    pub task: TaskId,
    pub step: StepId,
    pub name: String,
    pub generation: u32,
}

impl IntentId {
    pub fn of(task: &TaskId, step: &StepId, name: &str, effect: &Effect) -> Self {
        Self {
            key: effect.key(task, step, name),
            intended_at: effect.intended_at,
            task: task.clone(),
            step: step.clone(),
            name: name.to_owned(),
            generation: effect.generation,
        }
    }

    /// Returns true if the step's stored effect has this very intent.
    pub fn is_latest_of(&self, stored: &Effect) -> bool {
        (stored.generation, stored.intended_at) == (self.generation, self.intended_at)
    }

    /// Identifies an undo that records no effect of its own, although it changes something outside.
    /// Returns `None` for any other step.
    pub fn of_plain_undo(
        view: &View,
        step: &StepId,
        at: Time,
    ) -> Result<Option<Self>, DecideError> {
        let definition = view.definition(step)?;
        let is_plain =
            definition.plan.effect_class() == EffectClass::None && view.step(step)?.effects == 0;
        Ok(definition.undo_of.as_ref().filter(|_| is_plain).map(|of| Self {
            // The ID of the undo's own step can differ when it is added again.
            key: format!("{}{PLAIN_UNDO}", of.key(view.task())),
            intended_at: at,
            task: view.task().clone(),
            step: step.clone(),
            name: PLAIN_UNDO.to_owned(),
            generation: 1,
        }))
    }

    /// Returns true if its task's records already keep it from being repeated.
    pub fn is_known_to(&self, view: &View) -> Result<bool, DecideError> {
        if self.name == PLAIN_UNDO {
            let stored = view.get(&Key::Step(self.step.clone()))?;
            return Ok(matches!(stored, Some(Record::Step(state)) if state.is_settled()));
        }
        Ok(view.effects(&self.step)?.get(&self.name).is_some_and(|stored| {
            self.is_latest_of(stored)
                || stored.generation + u32::from(stored.is_confirmed()) > self.generation
        }))
    }
}

/// An effect that may have been sent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LoggedEffect {
    #[serde(flatten)]
    pub id: IntentId,
    /// The conversation, the first task of the chain, or the root of its task. For a fork, it is
    /// that of the original.
    pub job: TaskId,
    /// See [`Job::fork`](crate::state::ledger::Job::fork).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork: Option<TaskId>,
    pub handler: String,
    pub request_sha256: String,
    /// Present if it is known to have happened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<Payload>,
    /// Whether its provider deduplicates requests by their key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_idempotent: bool,
}

impl LoggedEffect {
    /// Describes the effect that a step is about to send, if it has one. `job` is [`Self::job`].
    pub fn of(
        view: &View,
        step: &StepId,
        name: &str,
        job: &TaskId,
    ) -> Result<Option<Self>, DecideError> {
        let handler = view.definition(step)?.plan.uses.as_str().to_owned();
        let recorded = view.effects(step)?.remove(name);
        let (id, class, request_sha256) = match recorded.as_ref().filter(|it| it.is_open()) {
            Some(it) => (IntentId::of(view.task(), step, name, it), it.class, &it.request_sha256),
            // Its claim is the intent, which only the ledger has.
            None => {
                let entry = view.entry_of_key(&view.effect_key(step, name)?)?;
                let Some(entry) = entry.filter(|it| it.status == EntryStatus::Open) else {
                    return Ok(None);
                };
                let id = IntentId {
                    key: entry.key.clone(),
                    intended_at: entry.at,
                    task: view.task().clone(),
                    step: step.clone(),
                    name: name.to_owned(),
                    generation: recorded.as_ref().map_or(1, |it| it.generation),
                };
                (id, entry.class, &entry.request_sha256)
            }
        };
        let (job, request_sha256) = (job.clone(), request_sha256.clone());
        let is_idempotent = class == EffectClass::Idempotent;
        let fork = view.job()?.fork;
        Ok(Some(Self { id, job, fork, handler, request_sha256, receipt: None, is_idempotent }))
    }

    /// Returns true if the ledger of a view's job accounts for it. That has an idempotent effect
    /// under its key, and any other in an entry that stands for it.
    pub fn is_in_ledger(&self, view: &View) -> Result<bool, DecideError> {
        if self.is_idempotent {
            let entry =
                view.entry_of_key(&self.id.key)?.filter(|it| it.status != EntryStatus::NotSent);
            return Ok(entry.is_some_and(|it| it.request_sha256 == self.request_sha256));
        }
        let request = request_id(&self.handler, &self.id.name, &self.request_sha256);
        let identical = view.all_identical(&view.job()?, &request)?;
        Ok(identical.iter().any(|it| it.lost_key.as_ref() == Some(&self.id.key)))
    }

    /// Returns true if a step's effect has taken its place.
    pub fn is_reached_by(
        &self,
        view: &View,
        step: &StepId,
        name: &str,
    ) -> Result<bool, DecideError> {
        if self.is_idempotent {
            return Ok(view.effect_key(step, name)? == self.id.key && self.is_in_ledger(view)?);
        }
        Ok(view.effects(step)?.get(name).is_some_and(|it| {
            (it.is_confirmed() || it.is_open())
                && it.sent_key(view.task(), step, name) == self.id.key
                && it.request_sha256 == self.request_sha256
        }))
    }
}

/// An operator's decision that a task may do less.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Restriction {
    Stop(StopMode),
    StopTurn,
    RevokeLease,
    RevokeStanding(HandlerName),
}

/// An entry of the recovery log. It has no arguments or results, because it outlives a purge.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogEntry {
    Intent(LoggedEffect),
    /// The receipt of an intent, or `None` if its effect has not happened.
    Outcome(IntentId, Option<Payload>),
    /// `task` is the first of its chain.
    Restricted {
        task: TaskId,
        by: Principal,
        restriction: Restriction,
    },
    TokenRevoked(String),
    /// The record of a `once` key, when its holder was claimed.
    Once(OnceKey, Box<OnceRecord>),
}

/// Returns the outcome of each intent. A receipt wins, because it is accepted after a retraction.
pub fn outcomes<'e>(
    entries: impl Iterator<Item = &'e LogEntry>,
) -> BTreeMap<&'e IntentId, Option<&'e Payload>> {
    let mut outcomes = BTreeMap::new();
    for entry in entries {
        if let LogEntry::Outcome(id, receipt) = entry {
            let known: &mut Option<_> = outcomes.entry(id).or_default();
            *known = known.or(receipt.as_ref());
        }
    }
    outcomes
}

/// Returns the lost effects whose undo is not among them with a receipt.
pub fn without_undo(lost: &[LoggedEffect]) -> Vec<&LoggedEffect> {
    let (undos, mut effects): (Vec<_>, Vec<_>) =
        lost.iter().partition(|it| it.id.step.undo_target().is_some());
    let mut left = BTreeMap::new();
    for it in &effects {
        *left.entry((&it.id.task, it.id.step.clone())).or_insert(0) += 1;
    }
    let done = undos.iter().filter(|it| it.receipt.is_some()).map(|it| (&it.id.task, &it.id.step));
    for (task, undo) in BTreeSet::from_iter(done) {
        if let Some((step, _)) = undo.undo_target() {
            left.entry((task, step)).and_modify(|count| *count -= 1);
        }
    }
    effects.retain(|it| left[&(&it.id.task, it.id.step.clone())] > 0);
    effects
}
