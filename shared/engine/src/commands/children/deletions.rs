//! Keeps a new child task from running if a task that it replaces has been deleted, because it
//! could repeat that task's side effects.

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::Submission;
use standfast_domain::rules::lineage::gaps::{Gap, is_deleted};
use standfast_domain::rules::lineage::{detached_tasks, is_collected_by_rewind};
use standfast_domain::state::event::Change;
use standfast_domain::state::record::{ChildPosition, Definition};
use standfast_domain::state::view::View;
use tokio::sync::OnceCell;

use super::predecessors::{EarlierTasks, Predecessors};
use crate::commands::fork::read_changes;
use crate::ports::StoreError;
use crate::queries::verify::LogFold;
use crate::{Engine, EngineError};

/// Checks the new child tasks of one run of a step.
pub(super) struct DeletionCheck {
    task: TaskId,
    step: StepId,
    is_call: bool,
    /// The other task that had started the predecessors.
    source: Option<TaskId>,
    /// The detached tasks of the step's previous run. It is read only if a task is missing.
    previous: OnceCell<BTreeSet<TaskId>>,
}

impl DeletionCheck {
    pub fn new(task: &TaskId, definition: &Definition, earlier: Option<&EarlierTasks>) -> Self {
        Self {
            task: task.clone(),
            step: definition.plan.id.clone(),
            is_call: definition.call.is_some(),
            source: earlier.and_then(EarlierTasks::source).filter(|it| *it != task).cloned(),
            previous: OnceCell::new(),
        }
    }

    /// Cancels the submission and its parent if its inheritance is incomplete. Call this after
    /// reading the inheritance, so that it detects a concurrent deletion.
    #[boxed]
    pub async fn check(
        &self,
        engine: &Engine,
        child: &TaskId,
        predecessors: &Predecessors,
        submission: &mut Submission,
    ) -> Result<(), EngineError> {
        let gap = match (self.missing(engine, predecessors).await?, predecessors.found.last()) {
            (None, Some(nearest)) => self.gap_at(engine, nearest, submission).await?,
            (gap, _) => gap,
        };
        let Some(gap) = gap else { return Ok(()) };
        let reason = format!("it cannot run again: {gap}");
        // Another process may have created it before the deletion.
        if engine.read_header(child).await?.is_none() {
            engine.cancel_as_system(&self.task, reason.clone()).await?;
        }
        submission.inherited.get_or_insert_default().cancelled.get_or_insert(reason);
        Ok(())
    }

    /// Checks the nearest predecessor, and those of its tasks that the new task will read.
    async fn gap_at(
        &self,
        engine: &Engine,
        nearest: &TaskId,
        submission: &mut Submission,
    ) -> Result<Option<Gap>, EngineError> {
        let is_collected = match engine.query(nearest, is_collected_by_rewind).await {
            Err(EngineError::Refused(CommandRejection::TaskNotFound(_))) => {
                return Ok(Some(Gap::Started(nearest.clone())));
            }
            result => result?,
        };
        let Some(inherited) = submission.inherited.as_mut().filter(|_| !is_collected) else {
            return Ok(None);
        };
        inherited.require_tasks_of(nearest);
        let replaced = inherited.replaced_tasks(&submission.plan).into_iter();
        let replaced = Vec::from_iter(replaced.filter(|it| it.parent.task == *nearest));
        Ok(engine
            .find_gap(&self.task, &[], &replaced)
            .await?
            .filter(|it| !matches!(it, Gap::Generations)))
    }

    /// Finds a missing predecessor that had been created.
    async fn missing(
        &self,
        engine: &Engine,
        predecessors: &Predecessors,
    ) -> Result<Option<Gap>, EngineError> {
        // The tasks of a call are checked when their effects are collected.
        if self.is_call {
            return Ok(None);
        }
        for (parent, position) in &predecessors.missing {
            if self.was_detached(engine, parent, position).await? {
                return Ok(Some(Gap::Started(position.task(parent))));
            }
        }
        // Other child tasks are deleted only after their parent.
        let Some(source) = &self.source else { return Ok(None) };
        let is_in_doubt = predecessors.found.is_empty() || !predecessors.missing.is_empty();
        // The tasks that were found belong to another job if that has reused the source's ID.
        let is_lost = |view: &View| {
            Ok(is_deleted(view, source)? && (is_in_doubt || view.header_of(source)?.is_some()))
        };
        Ok(engine.query(&self.task, is_lost).await?.then(|| Gap::Owner(source.clone())))
    }

    async fn was_detached(
        &self,
        engine: &Engine,
        parent: &TaskId,
        position: &ChildPosition,
    ) -> Result<bool, EngineError> {
        let (ChildPosition { step, index, .. }, task) = (position, position.task(parent));
        if *parent == self.task && *step == self.step {
            let previous = self.previous.get_or_try_init(|| self.read_previous(engine));
            return Ok(previous.await?.contains(&task));
        }
        let current = engine.query(parent, |view| detached_tasks(view, step, *index..index + 1));
        Ok(current.await?.contains(&task))
    }

    /// Replays the log up to the event that planned the current run, which has replaced the
    /// step's record of the previous one.
    async fn read_previous(&self, engine: &Engine) -> Result<BTreeSet<TaskId>, EngineError> {
        let (mut next, mut planned_at) = (0, 1);
        while let page @ [_, ..] = &read_changes(engine, &self.task, next).await?[..] {
            for change in page {
                if matches!(change, Change::ChildrenPlanned { step, .. } if *step == self.step) {
                    planned_at = next;
                }
                next += 1;
            }
        }
        let mut then = LogFold::new(engine, &self.task);
        then.advance(Some(planned_at)).await?;
        let tasks = then.ask(|view| detached_tasks(view, &self.step, 0..u32::MAX)).await?;
        tasks.ok_or_else(|| StoreError::Corrupt(format!("the log of task {}", self.task)).into())
    }
}
