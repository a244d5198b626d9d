//! Aggregates all descendants of a task.

use std::collections::BTreeMap;

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::queries::stop_plan::undo_turn;
use standfast_domain::state::index::{CLAIMS, ClaimEntry};
use standfast_domain::state::record::{Header, Key, Record, TaskState};
use standfast_domain::time::Time;

use crate::ports::IndexRange;
use crate::{Engine, EngineError};

/// The chunks of step IDs that are read at a time. Each call of a function adds one.
const ORDER_CHUNKS_PER_READ: u32 = 32;

/// Totals of the activity and side effects of a task's descendants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DescendantSummary {
    /// The number of descendants, including replaced ones.
    pub tasks: u64,
    /// Descendants that have not ended.
    pub open: u64,
    /// Running attempts.
    pub attempts: u64,
    pub effects_confirmed: u64,
    /// Side effects that are in flight or uncertain.
    pub effects_unresolved: u64,
    /// One of the blocked descendants.
    pub blocked: Option<TaskId>,
}

/// A step that has run child tasks.
pub(crate) struct ParentStep {
    pub step: StepId,
    places: u32,
    /// See [`undo_turn`].
    pub turn: Time,
}

impl Engine {
    /// Aggregates a task's descendants. Reads the header of each one.
    pub async fn summarize_descendants(
        &self,
        root: &TaskId,
        header: &Header,
    ) -> Result<DescendantSummary, EngineError> {
        let attempts = self.descendant_attempts(root).await?;
        let mut below = DescendantSummary { attempts, ..DescendantSummary::default() };
        for (task, header) in self.descendants(root, header).await? {
            if header.state == TaskState::Blocked {
                below.blocked = Some(task);
            }
            below.tasks += 1;
            below.open += u64::from(!header.state.is_final());
            below.effects_confirmed += u64::from(header.effects_confirmed);
            below.effects_unresolved += u64::from(header.effects_unresolved);
        }
        Ok(below)
    }

    /// Returns all descendants of a task, including ended and replaced ones.
    pub(crate) async fn descendants(
        &self,
        root: &TaskId,
        header: &Header,
    ) -> Result<Vec<(TaskId, Header)>, EngineError> {
        let (mut parents, mut all) = (vec![(root.clone(), header.clone())], Vec::new());
        while let Some((parent, header)) = parents.pop() {
            for step in self.parent_steps(&parent, &header).await? {
                let children = self.children_of(&parent, &step).await?;
                parents.extend(children.iter().filter(|it| it.1.children > 0).cloned());
                all.extend(children);
            }
        }
        Ok(all)
    }

    /// Returns all tasks that a step has ever started, except detached ones.
    pub(super) async fn children_of(
        &self,
        parent: &TaskId,
        step: &ParentStep,
    ) -> Result<Vec<(TaskId, Header)>, EngineError> {
        let tasks = self.tasks_ever_started(parent, &step.step, 0..step.places).await?;
        self.tasks_where(tasks, |header| header.is_child).await
    }

    /// Counts the running attempts of a task's descendants by scanning all claims in its partition.
    pub async fn descendant_attempts(&self, root: &TaskId) -> Result<u64, EngineError> {
        let mut running: BTreeMap<TaskId, u64> = BTreeMap::new();
        let claims = IndexRange::first_page(root.partition(), CLAIMS);
        for claim in self.read_members(vec![claims], ClaimEntry::parse).await? {
            *running.entry(claim.task).or_default() += 1;
        }
        let (wants, counts): (Vec<_>, Vec<u64>) =
            running.into_iter().map(|(task, count)| ((task, Key::Meta), count)).unzip();
        let mut attempts = 0;
        for (((task, _), meta), count) in
            wants.iter().zip(self.read_each(&wants).await?).zip(counts)
        {
            let Some(Record::Meta(meta)) = meta else { continue };
            let ancestors = meta.parent.map(|parent| parent.ancestors).unwrap_or_default();
            let Some(place) = ancestors.iter().position(|above| above == root) else { continue };
            let branch = Vec::from_iter(ancestors[place + 1..].iter().chain([task]).cloned());
            let length = branch.len();
            if self.tasks_where(branch, |header| header.is_child).await?.len() == length {
                attempts += count;
            }
        }
        Ok(attempts)
    }

    pub(super) async fn parent_steps(
        &self,
        task: &TaskId,
        header: &Header,
    ) -> Result<Vec<ParentStep>, EngineError> {
        match header.children {
            0 => Ok(Vec::new()),
            _ => self.stored_parent_steps(task).await,
        }
    }

    /// Lists the steps that have run child tasks. The task's header may already be deleted.
    #[boxed]
    pub(crate) async fn stored_parent_steps(
        &self,
        task: &TaskId,
    ) -> Result<Vec<ParentStep>, EngineError> {
        let mut steps = Vec::new();
        for first in (0..).step_by(ORDER_CHUNKS_PER_READ as usize) {
            let order = Vec::from_iter((first..first + ORDER_CHUNKS_PER_READ).map(Key::Order));
            let chunks = self.read(task, &order).await?;
            let is_last = chunks.values().any(Option::is_none);
            let names = chunks.into_values().flat_map(|chunk| match chunk {
                Some(Record::Names(names)) => names,
                _ => Vec::new(),
            });
            for (key, record) in self.read(task, &Vec::from_iter(names.map(Key::Step))).await? {
                if let (Key::Step(step), Some(Record::Step(state))) = (key, record)
                    && let Some(children) = &state.children
                {
                    steps.push(ParentStep {
                        step,
                        places: children.places(),
                        turn: undo_turn(&state),
                    });
                }
            }
            if is_last {
                break;
            }
        }
        Ok(steps)
    }

    /// Lists every task that a task's steps have started, in any round, including detached ones.
    /// The task's header may already be deleted.
    #[boxed]
    pub async fn all_child_tasks(&self, task: &TaskId) -> Result<Vec<TaskId>, EngineError> {
        let mut tasks = Vec::new();
        for ParentStep { step, places, .. } in self.stored_parent_steps(task).await? {
            tasks.extend(self.tasks_ever_started(task, &step, 0..places).await?);
        }
        Ok(tasks)
    }
}
