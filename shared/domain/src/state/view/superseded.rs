//! Reads and derives a task's superseded work.

use super::View;
use crate::canonical::digest_of;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::plan::StepPlan;
use crate::state::record::{Key, Lineage, Record};
use crate::state::superseded::{
    Matched, ParentStep, SHARDS, Superseded, SupersededChildren, shard_of,
};

/// Returns a digest of what a step calls and with which input, independent of its ID.
pub(crate) fn call_digest(step: &StepPlan) -> String {
    digest_of(&(&step.uses, &step.with))
}

/// Returns the key of a record of this task, or of another task's `ledger`.
pub(crate) fn key_in(ledger: Option<&TaskId>, key: Key) -> Key {
    match ledger {
        Some(task) => Key::Foreign(task.clone(), Box::new(key)),
        None => key,
    }
}

impl View {
    /// Changes the task's links to the other tasks of its job.
    pub(crate) fn edit_lineage(
        &mut self,
        edit: impl FnOnce(&mut Lineage),
    ) -> Result<(), DecideError> {
        self.edit_header(|header| edit(header.lineage.get_or_insert_default()))
    }

    /// Updates a record of matches, and writes it only if it changes.
    pub(super) fn edit_matches(
        &mut self,
        key: Key,
        edit: impl FnOnce(&mut Matched),
    ) -> Result<(), DecideError> {
        let before = match self.get(&key)? {
            Some(Record::Matched(matched)) => matched.clone(),
            _ => Matched::new(),
        };
        let mut matched = before.clone();
        edit(&mut matched);
        if matched == before { Ok(()) } else { self.put(key, Some(Record::Matched(matched))) }
    }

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

    /// Returns true if a redo has left behind a run of an added step.
    pub(crate) fn is_redone(
        &self,
        task: &TaskId,
        step: &StepId,
        round: u32,
    ) -> Result<bool, DecideError> {
        if !self.header_of(task)?.is_some_and(|header| header.has_superseded) {
            return Ok(false);
        }
        let shard = self.get(&self.key_of(task, Key::Superseded(shard_of(step))))?;
        Ok(matches!(shard, Some(Record::Superseded(it)) if it.redone.get(step) == Some(&round)))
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
        let mut work = Superseded::default();
        for step in steps {
            let definition = self.definition(step)?;
            if let Some(children) = definition.plan.uses.children() {
                work.children.push(SupersededChildren {
                    parent: ParentStep::new(self.task(), step),
                    kind: children.plan.kind.clone(),
                    is_guessed: false,
                    call_sha256: call_digest(&definition.plan),
                    at: self.step(step)?.status.settled_at().unwrap_or(self.header()?.changed_at),
                });
            }
        }
        work.rewound = self.rewound_entries(steps.iter(), None)?;
        Ok(work)
    }
}
