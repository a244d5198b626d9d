//! The leases of a task's ancestors, which its commits read and update.

use super::View;
use crate::error::DecideError;
use crate::ids::{StepId, TaskId};
use crate::state::lease::LeaseState;
use crate::state::record::{Definition, Gate, Header, Key, Record, StepState};

impl View {
    /// Returns the ancestors whose leases would apply to this task, the root first.
    fn binding_ancestors(&self) -> Result<&[TaskId], DecideError> {
        if !self.header()?.is_child {
            return Ok(&[]);
        }
        let link = self.meta()?.parent.as_ref();
        Ok(link.and_then(|it| it.ancestors.get(it.leases_from? as usize..)).unwrap_or_default())
    }

    /// Returns the ancestors that have a lease which applies to this task, the nearest first.
    pub fn leased_ancestors(&self) -> Result<Vec<(&TaskId, &Gate)>, DecideError> {
        let (ancestors, mut found) = (self.binding_ancestors()?, Vec::new());
        self.require(ancestors.iter().cloned().map(Key::AncestorGate))?;
        for task in ancestors.iter().rev() {
            if let Some(Record::Gate(gate)) = self.get(&Key::AncestorGate(task.clone()))? {
                found.extend(gate.is_leased.then_some((task, gate)));
                if gate.left_tree {
                    break;
                }
            }
        }
        Ok(found)
    }

    /// Returns the leases of ancestors that apply to this task, the nearest first.
    pub fn ancestor_leases(&self) -> Result<Vec<(&TaskId, &LeaseState)>, DecideError> {
        let (ancestors, mut found) = (self.leased_ancestors()?, Vec::new());
        self.require(ancestors.iter().map(|(task, _)| Key::AncestorLease((*task).clone())))?;
        for (task, _) in ancestors {
            if let Some(Record::Lease(lease)) = self.get(&Key::AncestorLease(task.clone()))? {
                found.push((task, &**lease));
            }
        }
        Ok(found)
    }

    /// Returns all leases that apply to this task, its own first.
    pub fn leases(&self) -> Result<Vec<(&TaskId, &LeaseState)>, DecideError> {
        let own = self.lease()?.map(|lease| (self.task(), lease));
        Ok(own.into_iter().chain(self.ancestor_leases()?).collect())
    }

    /// Returns the leases of other tasks whose limits this task draws on: those of its ancestors,
    /// of the tasks that it was detached from, and of its conversation and tenant.
    pub fn shared_budgets(&self) -> Result<Vec<(&TaskId, &LeaseState)>, DecideError> {
        let (mut found, others) = (self.ancestor_leases()?, self.header()?.other_budgets());
        self.require(others.clone().cloned().map(Key::AncestorLease))?;
        for task in others {
            if let Some(Record::Lease(lease)) = self.get(&Key::AncestorLease(task.clone()))? {
                found.push((task, &**lease));
            }
        }
        Ok(found)
    }

    /// Returns the steps of any task, or none if it has been deleted.
    pub(crate) fn definitions_of(&self, task: &TaskId) -> Result<Vec<&Definition>, DecideError> {
        let key = |key: Key| self.key_of(task, key);
        let Some(Record::Header(header)) = self.get(&key(Key::Header))? else {
            return Ok(Vec::new());
        };
        let chunks = Vec::from_iter((0..header.order_chunks).map(|chunk| key(Key::Order(chunk))));
        self.require(chunks.iter().cloned())?;
        let mut keys = Vec::new();
        for chunk in &chunks {
            keys.extend(self.names(chunk)?.iter().map(|it| key(Key::Definition(it.clone()))));
        }
        self.require(keys.iter().cloned())?;
        let found = keys.iter().filter_map(|key| match self.get(key) {
            Ok(Some(Record::Definition(step))) => Some(&**step),
            _ => None,
        });
        Ok(found.collect())
    }

    /// Returns the header of this task or another, unless that has been deleted.
    pub fn header_of(&self, task: &TaskId) -> Result<Option<&Header>, DecideError> {
        Ok(match self.get(&self.key_of(task, Key::Header))? {
            Some(Record::Header(header)) => Some(header),
            _ => None,
        })
    }

    /// Returns the definition of a step of this task or another.
    pub(crate) fn definition_of(
        &self,
        task: &TaskId,
        step: &StepId,
    ) -> Result<Option<&Definition>, DecideError> {
        Ok(match self.get(&self.key_of(task, Key::Definition(step.clone())))? {
            Some(Record::Definition(definition)) => Some(definition),
            _ => None,
        })
    }

    /// Returns the stored state of a step of this task or another.
    pub(crate) fn state_of(
        &self,
        task: &TaskId,
        step: &StepId,
    ) -> Result<Option<&StepState>, DecideError> {
        Ok(match self.get(&self.key_of(task, Key::Step(step.clone())))? {
            Some(Record::Step(state)) => Some(state),
            _ => None,
        })
    }

    /// Changes an ancestor's lease in place, unless that task has been removed.
    pub fn edit_ancestor_lease(
        &mut self,
        task: &TaskId,
        edit: impl FnOnce(&mut LeaseState),
    ) -> Result<(), DecideError> {
        let key = Key::AncestorLease(task.clone());
        self.get(&key)?;
        if let Some(Record::Lease(lease)) = self.record_mut(key) {
            edit(lease);
        }
        Ok(())
    }

    /// Returns the keys of the loaded gates and leases of ancestors whose budget the task shares.
    pub fn shared_keys(&self) -> Vec<Key> {
        let meta = self.knows(&Key::Meta).then(|| self.meta().ok()).flatten();
        let link = meta.and_then(|it| it.parent.as_ref()).filter(|it| it.leases_from.is_some());
        let keys = |it: &TaskId| [Key::AncestorGate(it.clone()), Key::AncestorLease(it.clone())];
        let ancestors = link.into_iter().flat_map(|link| &link.ancestors);
        let header = self.knows(&Key::Header).then(|| self.header().ok()).flatten();
        let others = header.into_iter().flat_map(|header| header.other_budgets());
        let others = others.cloned().map(Key::AncestorLease);
        ancestors.flat_map(keys).chain(others).filter(|key| self.knows(key)).collect()
    }
}
