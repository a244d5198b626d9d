//! Reads and derives a task's superseded work.

use super::View;
use crate::canonical::digest_of;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::StepPlan;
use crate::state::record::{EffectStatus, Key, Record};
use crate::state::superseded::{
    ParentStep, ReceiptLocation, SHARDS, Superseded, SupersededChildren, SupersededEffect,
};

/// Returns the key of a superseded effect's receipt, if it has one.
pub(crate) fn receipt_key(effect: &SupersededEffect) -> Option<Key> {
    let step = effect.step.clone();
    Some(match effect.receipt.as_ref()? {
        ReceiptLocation::Output(round) => Key::Output(step, *round),
        ReceiptLocation::Record(name) => Key::Receipt(step, name.clone(), effect.generation),
    })
}

/// Returns a digest of what a step calls and with which input, independent of its ID.
pub(crate) fn call_digest(step: &StepPlan) -> String {
    digest_of(&(&step.uses, &step.with))
}

impl View {
    /// Returns all shards of the task's superseded work.
    pub fn superseded(&self) -> Result<Vec<&Superseded>, DecideError> {
        let shards = if self.header()?.has_superseded { SHARDS } else { 0 };
        self.require((0..shards).map(Key::Superseded))?;
        (0..shards).filter_map(|shard| self.superseded_shard(shard).transpose()).collect()
    }

    /// Returns one shard of the task's superseded work.
    pub(crate) fn superseded_shard(&self, shard: u32) -> Result<Option<&Superseded>, DecideError> {
        if !self.header()?.has_superseded {
            return Ok(None);
        }
        Ok(match self.get(&Key::Superseded(shard))? {
            Some(Record::Superseded(listed)) => Some(listed),
            _ => None,
        })
    }

    /// Returns true if a step has recorded effects, or has child tasks that may have.
    pub(crate) fn has_work_to_supersede(&self, step: &StepId) -> Result<bool, DecideError> {
        let (definition, state) = (self.definition(step)?, self.step(step)?);
        let inherits = definition.inherits || definition.replaces.is_some();
        let inherits_children = inherits && definition.plan.uses.children().is_some();
        Ok(state.effects > 0 || state.children.is_some() || inherits_children)
    }

    /// Lists the effects and child tasks of steps that are being superseded.
    pub(crate) fn work_of(&self, steps: &[StepId]) -> Result<Superseded, DecideError> {
        self.require_steps(steps)?;
        self.require(steps.iter().cloned().map(Key::Effects))?;
        let mut work = Superseded::default();
        for step in steps {
            let definition = self.definition(step)?;
            if let Some(children) = definition.plan.uses.children() {
                work.children.push(SupersededChildren {
                    parent: ParentStep { task: self.task().clone(), step: step.clone() },
                    kind: children.plan.kind.clone(),
                    call_sha256: call_digest(&definition.plan),
                    at: self.step(step)?.status.settled_at().unwrap_or(self.header()?.changed_at),
                });
            }
            for (name, effect) in self.effects(step)? {
                let receipt = match effect.status {
                    EffectStatus::Confirmed { output_round: Some(round), .. } => {
                        Some(ReceiptLocation::Output(round))
                    }
                    EffectStatus::Confirmed { .. } => Some(ReceiptLocation::Record(name.clone())),
                    EffectStatus::InFlight | EffectStatus::Uncertain { .. } => None,
                    EffectStatus::NotApplied { .. } => continue,
                };
                work.effects.push(SupersededEffect {
                    step: step.clone(),
                    revised: definition.revised,
                    handler: definition.plan.uses.as_str().to_owned(),
                    key: effect.key(self.task(), step, &name),
                    name,
                    generation: effect.generation,
                    class: effect.class,
                    request_sha256: effect.request_sha256,
                    worker: effect.worker,
                    at: effect.intended_at,
                    receipt,
                    exact_only: false,
                });
            }
        }
        Ok(work)
    }
}
