//! Reads the graph of a task's steps. Records are requested in bulk, so the number of loads does
//! not depend on the graph's depth.

use serde_json::Value;

use super::View;
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::state::record::{Definition, Dependent, Key, LIST_CHUNK, Record, StepVersion};

fn needs_keys(definition: &Definition) -> impl Iterator<Item = Key> {
    let chunks = 0..definition.needs_count.div_ceil(LIST_CHUNK as u32);
    chunks.map(|chunk| Key::Needs(definition.plan.id.clone(), chunk))
}

impl View {
    /// Returns the IDs of all steps, in the order in which they were first defined.
    pub fn step_ids(&self) -> Result<Vec<&StepId>, DecideError> {
        let chunks = (0..self.header()?.order_chunks).map(Key::Order);
        self.require(chunks.clone())?;
        let mut steps = Vec::new();
        for chunk in chunks {
            steps.extend(self.names(&chunk)?);
        }
        Ok(steps)
    }

    /// Requests the definitions and states of some steps.
    pub fn require_steps<'s>(
        &self,
        steps: impl IntoIterator<Item = &'s StepId>,
    ) -> Result<(), DecideError> {
        let keys = |step: &StepId| [Key::Definition(step.clone()), Key::Step(step.clone())];
        self.require(steps.into_iter().flat_map(keys))
    }

    /// Returns the definitions of all steps, and requests their states.
    pub fn definitions(&self) -> Result<Vec<&Definition>, DecideError> {
        let steps = self.step_ids()?;
        self.require_steps(steps.iter().copied())?;
        steps.into_iter().map(|step| self.definition(step)).collect()
    }

    /// Requests the needs and dependents of some steps.
    pub fn require_edges(&self, of: &[&Definition]) -> Result<(), DecideError> {
        self.require(of.iter().flat_map(|definition| {
            let key = |chunk| Key::Dependents(definition.plan.id.clone(), chunk);
            needs_keys(definition).chain((0..definition.dependents_chunks).map(key))
        }))
    }

    /// Returns all needs of a step.
    pub fn needs_of(&self, definition: &Definition) -> Result<Vec<&StepId>, DecideError> {
        self.require(needs_keys(definition))?;
        let mut needs = Vec::new();
        for key in needs_keys(definition) {
            needs.extend(self.names(&key)?);
        }
        Ok(needs)
    }

    /// Returns all dependents of a step.
    pub fn dependents_of(&self, step: &StepId) -> Result<Vec<&Dependent>, DecideError> {
        let definition = self.definition(step)?;
        let mut dependents: Vec<&Dependent> = definition.dependents.iter().collect();
        for chunk in 0..definition.dependents_chunks {
            dependents.extend(self.dependents(step, chunk)?);
        }
        Ok(dependents)
    }

    /// Returns the replaced versions of a step, newest first.
    pub fn former_versions(&self, step: &StepId) -> Result<Vec<&StepVersion>, DecideError> {
        let (mut versions, mut round) = (Vec::new(), self.definition(step)?.revised);
        while round > 0 {
            let version = match self.get(&Key::Revision(round))? {
                Some(Record::Revision(revision)) => revision.replaced(step),
                _ => None,
            };
            let version = version.filter(|version| version.definition.revised < round);
            let version = version.ok_or_else(|| CommandRejection::StepNotFound(step.clone()))?;
            round = version.definition.revised;
            versions.push(version);
        }
        Ok(versions)
    }

    /// Returns a step's definition as of a round.
    pub fn definition_at(&self, step: &StepId, round: u32) -> Result<&Definition, DecideError> {
        let current = self.definition(step)?;
        if current.revised <= round {
            return Ok(current);
        }
        let mut former = self.former_versions(step)?.into_iter().map(|it| &it.definition);
        Ok(former.find(|it| it.revised <= round).unwrap_or(current))
    }

    /// Returns the task's input as corrected in a round, or as submitted for round 0.
    pub fn input_at(&self, round: u32) -> Result<&Value, DecideError> {
        if round > 0
            && let Some(Record::Value(input)) = self.get(&Key::Input(round))?
        {
            return Ok(input);
        }
        let meta = self.meta()?;
        if meta.large_start_sha256.is_none() {
            return Ok(&meta.input);
        }
        match self.get(&Key::Input(0))? {
            Some(Record::Value(input)) => Ok(input),
            _ => Err(CommandRejection::TaskNotFound(self.task().clone()).into()),
        }
    }

    /// Returns the task's current input.
    pub fn input(&self) -> Result<&Value, DecideError> {
        self.input_at(self.header()?.input_round)
    }
}
