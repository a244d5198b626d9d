//! Lists the retry keys of ended child tasks and turns where later calls find them.

use async_recursion::async_recursion as boxed;
use standfast_domain::error::DecideError;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::lineage::{
    LineageCommand, discarded_child, keys_for_parent, keys_of_successful_calls,
    may_have_failed_calls, may_repeat_child,
};
use standfast_domain::state::record::{ChildPosition, Header, RetryKey, TaskState};
use standfast_domain::state::view::View;

use crate::{Engine, EngineError};

/// The number of retry keys in one commit.
const LISTED_KEYS_MAX: usize = 100;

type ReadKeys = fn(&View) -> Result<Vec<RetryKey>, DecideError>;

impl Engine {
    /// Lists the keys of a child task before its end is recorded. `parent` has the call's state.
    #[boxed]
    pub(super) async fn pass_on_keys(
        &self,
        parent: &View,
        child: &ChildPosition,
        header: &Header,
    ) -> Result<(), EngineError> {
        let task = parent.task();
        if may_have_failed_calls(header) {
            self.list_keys(task, child, &child.task(task), keys_for_parent).await?;
        }
        if may_repeat_child(parent, &child.step, header).unwrap_or(false) {
            self.pass_on_successful_calls(task, child, header).await?;
        }
        Ok(())
    }

    /// Lists the keys of a child task that had completed when its function discarded the result.
    #[boxed]
    pub(crate) async fn pass_on_discarded_keys(
        &self,
        parent: &TaskId,
        call: &StepId,
    ) -> Result<(), EngineError> {
        if let Some(child) = self.query(parent, |view| discarded_child(view, call)).await?
            && let Some(header) = self.read_header(&child.task(parent)).await?
            && header.state == TaskState::Completed
        {
            self.pass_on_successful_calls(parent, &child, &header).await?;
        }
        Ok(())
    }

    /// Lists the keys of a turn that has ended early, before the next one inherits from it.
    #[boxed]
    pub(crate) async fn pass_on_keys_of_turn(
        &self,
        turn: &TaskId,
        header: &Header,
    ) -> Result<(), EngineError> {
        for source in with_effects(turn, header, self.all_started_tasks(turn).await?) {
            let keys = self.read_keys(&source, keys_of_successful_calls).await?;
            for keys in keys.chunks(LISTED_KEYS_MAX) {
                let list = LineageCommand::ListTurnKeys(header.round, keys.to_vec());
                self.command_lineage(turn, list).await?;
            }
        }
        Ok(())
    }

    async fn pass_on_successful_calls(
        &self,
        parent: &TaskId,
        child: &ChildPosition,
        header: &Header,
    ) -> Result<(), EngineError> {
        let root = child.task(parent);
        for task in with_effects(&root, header, self.descendants(&root, header).await?) {
            self.list_keys(parent, child, &task, keys_of_successful_calls).await?;
        }
        Ok(())
    }

    /// Lists the keys that `read` finds in `source`.
    async fn list_keys(
        &self,
        parent: &TaskId,
        child: &ChildPosition,
        source: &TaskId,
        read: ReadKeys,
    ) -> Result<(), EngineError> {
        for keys in self.read_keys(source, read).await?.chunks(LISTED_KEYS_MAX) {
            let list = LineageCommand::ListChildKeys(child.clone(), keys.to_vec());
            self.command_lineage(parent, list).await?;
        }
        Ok(())
    }

    async fn read_keys(
        &self,
        source: &TaskId,
        read: ReadKeys,
    ) -> Result<Vec<RetryKey>, EngineError> {
        match self.query(source, read).await {
            Err(EngineError::Refused(_)) => Ok(Vec::new()), // its records are gone
            keys => keys,
        }
    }
}

/// Returns those of a task and the tasks below it that have effects.
fn with_effects(root: &TaskId, header: &Header, below: Vec<(TaskId, Header)>) -> Vec<TaskId> {
    let tasks = [(root.clone(), header.clone())].into_iter().chain(below);
    tasks.filter(|(_, it)| it.effects > 0).map(|(task, _)| task).collect()
}
