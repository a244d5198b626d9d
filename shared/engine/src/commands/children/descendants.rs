//! Aggregates all descendants of a task.

use std::collections::BTreeMap;

use standfast_domain::commit::IndexScope;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::queries::stop_plan::undo_turn;
use standfast_domain::state::index::{CLAIMS, ClaimEntry};
use standfast_domain::state::record::{Header, Key, Record, TaskState};
use standfast_domain::time::Time;

use crate::ports::{BATCH_MAX, IndexRange};
use crate::{Engine, EngineError};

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
pub(super) struct ParentStep {
    step: StepId,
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
        let mut children = Vec::new();
        for from in (0..step.places).step_by(BATCH_MAX) {
            let to = step.places.min(from + BATCH_MAX as u32);
            let tasks = self.tasks_ever_started(parent, &step.step, from..to).await?;
            let wants: Vec<_> = tasks.into_iter().map(|task| (task, Key::Header)).collect();
            for (record, (task, _)) in self.read_each(&wants).await?.into_iter().zip(wants) {
                if let Some(Record::Header(header)) = record
                    && header.is_child
                {
                    children.push((task, header));
                }
            }
        }
        Ok(children)
    }

    /// Counts the running attempts of a task's descendants by scanning all claims in its partition.
    pub async fn descendant_attempts(&self, root: &TaskId) -> Result<u64, EngineError> {
        let mut running: BTreeMap<TaskId, u64> = BTreeMap::new();
        let mut after = String::new();
        loop {
            let range = IndexRange {
                index_scope: IndexScope::Partition(root.partition()),
                index: CLAIMS.to_owned(),
                after,
                before: None,
                limit: BATCH_MAX,
                reverse: false,
            };
            let page = self.store().read_ranges(&[range]).await?.pop().unwrap_or_default();
            for claim in page.iter().filter_map(|member| ClaimEntry::parse(member)) {
                *running.entry(claim.task).or_default() += 1;
            }
            match page.last() {
                Some(last) if page.len() == BATCH_MAX => after = last.clone(),
                _ => break,
            }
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
            let branch = ancestors[place + 1..].iter().chain([task]);
            let headers: Vec<_> = branch.map(|task| (task.clone(), Key::Header)).collect();
            let is_child = |record: &Option<Record>| match record {
                Some(Record::Header(header)) => header.is_child,
                _ => false,
            };
            if self.read_each(&headers).await?.iter().all(is_child) {
                attempts += count;
            }
        }
        Ok(attempts)
    }

    /// Lists the steps that have run child tasks, each with its number of child indexes.
    pub async fn steps_that_ran_tasks(
        &self,
        task: &TaskId,
        header: &Header,
    ) -> Result<Vec<(StepId, u32)>, EngineError> {
        let steps = self.parent_steps(task, header).await?;
        Ok(steps.into_iter().map(|it| (it.step, it.places)).collect())
    }

    pub(super) async fn parent_steps(
        &self,
        task: &TaskId,
        header: &Header,
    ) -> Result<Vec<ParentStep>, EngineError> {
        let mut steps = Vec::new();
        if header.children == 0 {
            return Ok(steps);
        }
        for names in self.step_ids(task, header).await?.chunks(BATCH_MAX) {
            let keys: Vec<Key> = names.iter().cloned().map(Key::Step).collect();
            for (key, record) in self.read(task, &keys).await? {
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
        }
        Ok(steps)
    }
}
