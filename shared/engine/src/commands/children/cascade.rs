//! Propagates a pause, resume or ownership transfer to all descendants of a task.
//!
//! The request stays in the task's header, and so in the `work` index, until all have been updated.

use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::rules::{Command, TreeCommand};
use standfast_domain::state::record::Key;

use super::buffered;
use super::detach::CONCURRENT_CHILDREN_MAX;
use crate::dispatch::claims::view_error;
use crate::{Engine, EngineError, ExecutionResult};

impl Engine {
    /// Applies a task's pending cascade, if it has one. Safe to run concurrently.
    pub async fn cascade(&self, task: &TaskId) -> Result<(), EngineError> {
        let view = self.view(task, &[Key::Header, Key::Meta, Key::Owner]).await?;
        let Ok(header) = view.header() else { return Ok(()) };
        let Some(cascade) = &header.cascade else { return Ok(()) };
        let owner = view.owner().map_err(view_error)?.owner;
        let mut commands = Vec::new();
        for (child, header) in self.descendants(task, header).await? {
            if !header.state.is_final() {
                commands.push((child.clone(), TreeCommand::FollowPause));
            }
            if !cascade.former_owners.is_empty() {
                let (from, to) = (cascade.former_owners.clone(), owner.clone());
                commands.push((child, TreeCommand::FollowOwner { from, to }));
            }
        }
        let sent = commands.into_iter().map(|(child, command)| async move {
            self.command_tree(&child, command).await.map(drop)
        });
        buffered(sent, CONCURRENT_CHILDREN_MAX).await.into_iter().collect::<Result<(), _>>()?;
        let finish = TreeCommand::FinishCascade { number: Some(cascade.number), owner };
        self.command_tree(task, finish).await.map(drop)
    }

    /// Executes a tree command. The result includes the task's header.
    pub(crate) async fn command_tree(
        &self,
        task: &TaskId,
        command: TreeCommand,
    ) -> Result<ExecutionResult, EngineError> {
        let (command, actor) = (Command::Tree(command), Principal::system());
        self.execute_with_chained_claim(task, command, actor, vec![Key::Header], None).await
    }
}
