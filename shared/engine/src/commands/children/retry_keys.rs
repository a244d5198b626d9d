//! Lists the retry keys of ended child tasks in the task of their function.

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

    async fn pass_on_successful_calls(
        &self,
        parent: &TaskId,
        child: &ChildPosition,
        header: &Header,
    ) -> Result<(), EngineError> {
        let root = child.task(parent);
        let mut tasks = vec![(root.clone(), header.clone())];
        tasks.extend(self.descendants(&root, header).await?);
        for (task, header) in tasks {
            if header.effects > 0 {
                self.list_keys(parent, child, &task, keys_of_successful_calls).await?;
            }
        }
        Ok(())
    }

    /// Lists the keys that `read` finds in `source`.
    async fn list_keys(
        &self,
        parent: &TaskId,
        child: &ChildPosition,
        source: &TaskId,
        read: fn(&View) -> Result<Vec<RetryKey>, DecideError>,
    ) -> Result<(), EngineError> {
        let keys = match self.query(source, read).await {
            Err(EngineError::Refused(_)) => Vec::new(), // its records are gone
            keys => keys?,
        };
        for keys in keys.chunks(LISTED_KEYS_MAX) {
            let list = LineageCommand::ListChildKeys(child.clone(), keys.to_vec());
            self.command_lineage(parent, list).await?;
        }
        Ok(())
    }
}
