//! Undoes the effects of child tasks that had ended when their parent was stopped with `undo`.

use std::cmp::Reverse;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use standfast_domain::ids::TaskId;
use standfast_domain::queries::stop_plan::{ChildEffects, child_effects};
use standfast_domain::rules::{TreeCommand, awaited_children};
use standfast_domain::state::record::Header;
use standfast_domain::state::view::View;
use standfast_domain::time::Time;

use super::buffered;
use super::detach::CONCURRENT_CHILDREN_MAX;
use crate::dispatch::claims::view_error;
use crate::runtime::drivers::Job;
use crate::{Engine, EngineError};

impl Engine {
    /// Starts the undo of the child tasks that are next in order, and records the finished ones.
    pub(crate) async fn undo_children(&self, task: &TaskId) -> Result<(), EngineError> {
        let Some(mut driver) = self.core.drivers.start_job(task, Job::Undo) else { return Ok(()) };
        loop {
            self.undo_next_children(task).await?;
            if driver.try_finish() {
                return Ok(());
            }
        }
    }

    async fn undo_next_children(&self, task: &TaskId) -> Result<(), EngineError> {
        let mut view = View::new(task.clone());
        let Some(until) = self.query_view(&mut view, awaited_children).await? else {
            return Ok(());
        };
        let header = view.header().map_err(view_error)?;
        let mut steps = self.parent_steps(task, header).await?;
        steps.retain(|step| header.children_undone_after.is_none_or(|done| step.turn <= done));
        steps.sort_by_key(|step| Reverse(step.turn));
        let mut after = Time(0);
        for step in steps {
            let mut is_done = step.turn > until;
            if is_done {
                let children = self.children_of(task, &step).await?.into_iter();
                let undone = children.map(|(child, header)| self.undo_child(child, header));
                for child_is_done in buffered(undone, CONCURRENT_CHILDREN_MAX).await {
                    is_done &= child_is_done?;
                }
            }
            if !is_done {
                after = step.turn;
                break;
            }
        }
        self.command_tree(task, TreeCommand::ChildrenUndone(after)).await.map(drop)
    }

    /// Reopens a child task if it or a descendant has effects to undo. Returns true once done.
    async fn undo_child(&self, child: TaskId, header: Header) -> Result<bool, EngineError> {
        if !header.state.is_final() {
            return Ok(false);
        }
        let has_work = |header: &Header| header.undo_top > 0 || !header.state.is_final();
        if !has_work(&header)
            && !self.descendants(&child, &header).await?.iter().any(|it| has_work(&it.1))
        {
            // Another process may have reopened it, and undone its descendants, since it was read.
            return Ok(header.children == 0 || self.has_ended(&child).await?);
        }
        let done = self.command_tree(&child, TreeCommand::Undo).await?;
        Ok(done.records.header().is_ok_and(|header| header.state.is_final()))
    }

    async fn has_ended(&self, task: &TaskId) -> Result<bool, EngineError> {
        Ok(self.read_header(task).await?.is_some_and(|header| header.state.is_final()))
    }

    /// Reads the effects of a task's descendants, for a stop plan or a settlement.
    pub(crate) fn descendant_effects<'a>(
        &'a self,
        task: &'a TaskId,
        header: &'a Header,
    ) -> BoxFuture<'a, Result<Vec<ChildEffects>, EngineError>> {
        async move {
            let mut reads = Vec::new();
            for step in self.parent_steps(task, header).await? {
                for (child, header) in self.children_of(task, &step).await? {
                    if header.effects > 0 || header.children > 0 {
                        reads.push((child, header, step.turn));
                    }
                }
            }
            let reads = reads.into_iter().map(|(child, header, turn)| async move {
                let below = self.descendant_effects(&child, &header).await?;
                let read = |view: &View| child_effects(view, turn, &below);
                Ok(self.read_consistent(&child, read).await?.0)
            });
            futures::stream::iter(reads).buffered(CONCURRENT_CHILDREN_MAX).try_collect().await
        }
        .boxed()
    }
}
