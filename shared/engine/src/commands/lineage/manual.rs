//! Passes an operator's completion of a step on to the child tasks that have failed below it.

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::batch::dry_run::steps_covered_by;
use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::rules::lineage::LineageCommand;
use standfast_domain::rules::{Command, DecisionContext};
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
        completion: &Command,
        actor: &Principal,
    ) -> Result<(), EngineError> {
        let given = DecisionContext::dry_run(self.now().await?, actor.clone(), 0);
        for parent in
            self.query(task, |view| steps_covered_by(view, completion, step, &given)).await?
        {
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
