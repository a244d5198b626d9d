//! Follows a job across its tasks: continuations, and the tasks that a rewind replaces.
//!
//! Every stage is idempotent and has an entry in the `work` index, so it resumes after a crash.

mod collection;
mod continuation;
mod gaps;
mod kept_generations;
mod manual;
mod members;
mod retention;

use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::rules::lineage::LineageCommand;
use standfast_domain::rules::{Command, TreeCommand};
use standfast_domain::state::index::parse_linked_task;
use standfast_domain::state::record::StopMode;

use crate::ports::IndexRange;
use crate::{Engine, EngineError};

impl Engine {
    pub(crate) async fn command_lineage(
        &self,
        task: &TaskId,
        command: LineageCommand,
    ) -> Result<bool, EngineError> {
        Ok(self.command_tree(task, TreeCommand::Lineage(command)).await?.changed)
    }

    /// Cancels a task, unless it is already ending.
    pub(crate) async fn cancel_as_system(
        &self,
        task: &TaskId,
        reason: String,
    ) -> Result<(), EngineError> {
        self.request_end(task, Command::Stop { reason: Some(reason), mode: StopMode::Halt }).await
    }

    async fn request_end(&self, task: &TaskId, stop: Command) -> Result<(), EngineError> {
        match self.execute(task, stop, Principal::system(), Vec::new()).await {
            Ok(_) | Err(EngineError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns a page of the tasks that an index links to `task`, and the cursor of the next page.
    pub(crate) async fn linked_tasks(
        &self,
        index: &str,
        task: &TaskId,
        cursor: Option<String>,
    ) -> Result<(Vec<TaskId>, Option<String>), EngineError> {
        let mut range = IndexRange::of_task(task, index);
        range.after = cursor.unwrap_or(range.after);
        let page = self.read_page(&range).await?;
        let next = range.next_page(&page).map(|next| next.after);
        Ok((page.iter().filter_map(|member| parse_linked_task(member)).collect(), next))
    }

    pub(crate) async fn all_linked_tasks(
        &self,
        index: &str,
        task: &TaskId,
    ) -> Result<Vec<TaskId>, EngineError> {
        self.read_members(vec![IndexRange::of_task(task, index)], parse_linked_task).await
    }
}
