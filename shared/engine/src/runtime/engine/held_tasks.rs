//! Finds the tasks whose ready steps cannot start.
//!
//! A pause writes only the task's gate, so its steps stay in the ready index. Readers of that index
//! exclude them with these sets, without reading a record per step.

use std::collections::{BTreeMap, BTreeSet};

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{Partition, StepId, TaskId};
use standfast_domain::state::hold::HoldReason;
use standfast_domain::state::index::{CHILDREN, held_index, parse_held_member, parse_step_member};

use super::Engine;
use crate::EngineError;
use crate::ports::IndexRange;

/// The reasons for which a whole task can be held while it has ready steps.
const TASK_HOLDS: [HoldReason; 3] =
    [HoldReason::Paused, HoldReason::LeaseExpired, HoldReason::Limit];

impl Engine {
    /// Returns the tasks of these partitions that are held as a whole.
    #[boxed]
    pub async fn held_tasks(
        &self,
        partitions: &[Partition],
    ) -> Result<BTreeSet<TaskId>, EngineError> {
        let mut held = BTreeSet::new();
        self.visit_indexes(&TASK_HOLDS.map(held_index), partitions, |member| {
            if let Some((_, task, None)) = parse_held_member(member) {
                held.insert(task);
            }
        })
        .await?;
        Ok(held)
    }

    /// Returns the held tasks of these partitions and their open descendants.
    pub(crate) async fn held_trees(
        &self,
        partitions: &[Partition],
    ) -> Result<BTreeSet<TaskId>, EngineError> {
        let mut held = self.held_tasks(partitions).await?;
        let mut parents: BTreeMap<TaskId, Vec<StepId>> = BTreeMap::new();
        self.visit_indexes(&[CHILDREN.to_owned()], &partitions_of(&held), |member| {
            if let Some((task, Some(step))) = parse_step_member(member) {
                parents.entry(task).or_default().push(step);
            }
        })
        .await?;
        let mut unvisited: Vec<TaskId> = held.iter().cloned().collect();
        while let Some(task) = unvisited.pop() {
            for step in parents.remove(&task).unwrap_or_default() {
                for position in self.open_children(&task, &step, 0, usize::MAX).await? {
                    let child = position.task(&task);
                    held.insert(child.clone());
                    unvisited.push(child);
                }
            }
        }
        Ok(held)
    }

    /// Calls `visit` with every member of some indexes in some partitions.
    pub(crate) async fn visit_indexes(
        &self,
        indexes: &[String],
        partitions: &[Partition],
        visit: impl FnMut(&str),
    ) -> Result<(), EngineError> {
        let ranges = indexes.iter().flat_map(|index| {
            partitions.iter().map(|partition| IndexRange::first_page(*partition, index))
        });
        self.visit_ranges(Vec::from_iter(ranges), visit).await
    }
}

/// Returns the distinct partitions of some tasks.
pub(crate) fn partitions_of<'t>(tasks: impl IntoIterator<Item = &'t TaskId>) -> Vec<Partition> {
    let distinct: BTreeSet<Partition> = tasks.into_iter().map(TaskId::partition).collect();
    distinct.into_iter().collect()
}
