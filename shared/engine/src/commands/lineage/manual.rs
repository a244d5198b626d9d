//! Passes an operator's completion of a step on to the child tasks that have failed below it.

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::lineage::{LineageCommand, covered_parent_steps};
use standfast_domain::state::record::TaskState;
use standfast_domain::state::superseded::{ParentStep, ReplacedTasks};

use crate::{Engine, EngineError};

impl Engine {
    /// Records that the operator may have performed the failed effects of those tasks. Call it
    /// before the completion, so that a crash in between costs a decision instead of a payment.
    #[boxed]
    pub(crate) async fn record_manual_effects_below(
        &self,
        task: &TaskId,
        step: &StepId,
    ) -> Result<(), EngineError> {
        for parent in self.query(task, |view| covered_parent_steps(view, step)).await? {
            let tasks = ReplacedTasks::in_use(ParentStep::new(task, &parent), None);
            for (member, header) in self.members(&tasks).await?.tasks {
                if header.state == TaskState::Failed && header.is_child {
                    self.command_lineage(&member, LineageCommand::CompletedManually).await?;
                }
            }
        }
        Ok(())
    }
}
