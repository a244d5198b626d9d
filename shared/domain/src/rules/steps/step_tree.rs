//! The edges that added steps contribute to a task's graph.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::DecideError;
use crate::ids::StepId;
use crate::plan::Fault;
use crate::state::record::Definition;
use crate::state::record::StepVersion;
use crate::state::view::View;

/// The added steps that are not withdrawn. Their edges are stored only in their own definitions.
pub(crate) struct StepTree<'v> {
    pub added: Vec<&'v Definition>,
    children: BTreeMap<&'v StepId, Vec<&'v StepId>>,
    readers: BTreeMap<&'v StepId, Vec<&'v StepId>>,
}

impl<'v> StepTree<'v> {
    /// Reads the whole graph of a task.
    pub fn read(view: &'v View) -> Result<Self, DecideError> {
        let definitions = view.definitions()?;
        view.require_edges(&definitions)?;
        let (children, readers) = (BTreeMap::new(), BTreeMap::new());
        let mut tree = Self { added: Vec::new(), children, readers };
        for definition in definitions {
            let step = &definition.plan.id;
            if let Some(by) = &definition.added_by
                && !view.step(step)?.is_withdrawn()
            {
                tree.added.push(definition);
                tree.children.entry(by).or_default().push(step);
                for need in view.needs_of(definition)? {
                    tree.readers.entry(need).or_default().push(step);
                }
            }
        }
        Ok(tree)
    }

    /// Returns the added steps that need a step, including those that it added.
    pub fn readers(&self, step: &StepId) -> &[&'v StepId] {
        self.readers.get(step).map_or(&[], Vec::as_slice)
    }

    /// Returns the steps that some steps have added, directly or indirectly.
    pub fn descendants<'s>(&self, of: impl Iterator<Item = &'s StepId>) -> BTreeSet<&'v StepId> {
        let children = |step: &StepId| self.children.get(step).cloned().unwrap_or_default();
        let (mut found, mut open) = (BTreeSet::new(), of.flat_map(children).collect::<Vec<_>>());
        while let Some(step) = open.pop() {
            if found.insert(step) {
                open.extend(children(step));
            }
        }
        found
    }
}

/// One step of an outcome.
pub(crate) struct AddedStep {
    /// Its index in `then`.
    pub index: usize,
    pub version: StepVersion,
    /// How many of its needs belong to the same outcome.
    pub waits: u32,
}

impl AddedStep {
    pub fn id(&self) -> &StepId {
        &self.version.definition.plan.id
    }
}

pub(crate) fn fault(pointer: impl Into<String>, message: impl Into<String>) -> Fault {
    Fault { pointer: pointer.into(), message: message.into() }
}
