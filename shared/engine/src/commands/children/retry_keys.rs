//! Lists the retry keys of ended child tasks and turns where later calls find them.

use async_recursion::async_recursion as boxed;
use standfast_domain::error::DecideError;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::rules::lineage::{
    LineageCommand, discarded_child, keys_for_parent, keys_of_starts, keys_of_successful_calls,
    may_have_failed_calls, may_repeat_child, may_repeat_turn,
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
        let mut all = sources((turn, header), &self.descendants(turn, header).await?, starts);
        if may_repeat_turn(header) {
            all.extend(sources((turn, header), &self.all_started_tasks(turn).await?, payments));
        }
        for (source, read) in all {
            for keys in self.read_keys(&source, read).await?.chunks(LISTED_KEYS_MAX) {
                let list = LineageCommand::ListTurnKeys(header.round, keys.to_vec());
                self.command_lineage(turn, list).await?;
            }
        }
        Ok(())
    }

    /// Lists the keys of the `earlier` detached task that a task may repeat, if that has ended.
    #[boxed]
    pub(crate) async fn check_repeated_start(
        &self,
        task: &TaskId,
        earlier: &TaskId,
    ) -> Result<(), EngineError> {
        let mut members = self.with_repeated(earlier).await?;
        // A task that starts itself again repeats nothing, and must not wait for itself.
        if members.iter().any(|(member, _)| member == task) {
            members.clear();
        }
        if members.iter().any(|(_, it)| !it.state.is_final()) {
            return Ok(());
        }
        for (member, header) in &members {
            // Child tasks and earlier generations have passed on the keys of their failed calls.
            let is_last = !header.is_child && header.continued().is_none();
            let mut keys = Vec::new();
            if is_last && may_have_failed_calls(header) {
                keys = self.read_keys(member, keys_for_parent).await?;
            }
            if header.effects > 0 {
                keys.extend(self.read_keys(member, keys_of_successful_calls).await?);
            }
            for keys in keys.chunks(LISTED_KEYS_MAX) {
                let list = LineageCommand::ListEarlierKeys { keys: keys.to_vec(), is_last: false };
                self.command_lineage(task, list).await?;
            }
        }
        let finish = LineageCommand::ListEarlierKeys { keys: Vec::new(), is_last: true };
        self.command_lineage(task, finish).await.map(drop)
    }

    async fn pass_on_successful_calls(
        &self,
        parent: &TaskId,
        child: &ChildPosition,
        header: &Header,
    ) -> Result<(), EngineError> {
        let root = child.task(parent);
        let below = self.descendants(&root, header).await?;
        for (task, read) in
            [payments, starts].map(|it| sources((&root, header), &below, it)).concat()
        {
            self.list_keys(parent, child, &task, read).await?;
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

/// Selects how to read the keys of successful calls.
fn payments(header: &Header) -> Option<ReadKeys> {
    (header.effects > 0).then_some(keys_of_successful_calls)
}

/// Selects how to read the keys of detached starts.
fn starts(header: &Header) -> Option<ReadKeys> {
    (header.children > 0).then_some(keys_of_starts)
}

/// Returns the tasks among a root and its descendants for which `select` has a reader.
fn sources(
    root: (&TaskId, &Header),
    below: &[(TaskId, Header)],
    select: fn(&Header) -> Option<ReadKeys>,
) -> Vec<(TaskId, ReadKeys)> {
    let tasks = [root].into_iter().chain(below.iter().map(|(task, header)| (task, header)));
    tasks.filter_map(|(task, header)| Some((task.clone(), select(header)?))).collect()
}
