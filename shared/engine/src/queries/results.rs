//! Reads task results. The rules are in [`standfast_domain::queries::results`].

pub mod batch;
mod delivery;

use async_recursion::async_recursion as boxed;
use standfast_domain::error::{CommandRejection, DecideError};
use standfast_domain::ids::TaskId;
use standfast_domain::queries::results::{self, BlockedChildren, ResultStatus, TaskError};
use standfast_domain::state::record::{Key, Record, TaskState};
use standfast_domain::state::view::View;

pub use standfast_domain::queries::results::result_keys;

use crate::ports::BATCH_MAX;
use crate::{Engine, EngineError};

/// A task's result, or the reason why it has none.
#[derive(Clone, Debug, PartialEq)]
pub struct TaskResult {
    pub state: TaskState,
    /// The result or error.
    pub status: ResultStatus,
}

impl Engine {
    /// Reads a task's result. This takes one round trip to the store for a single handler call,
    /// and two for most other completed tasks.
    #[boxed]
    pub async fn task_result(&self, task: &TaskId) -> Result<TaskResult, EngineError> {
        self.task_result_from(&mut View::new(task.clone())).await
    }

    /// Like [`Engine::task_result`], reusing the records in `view`.
    pub async fn task_result_from(&self, view: &mut View) -> Result<TaskResult, EngineError> {
        let mut result = self.query_consistent(view, own_result).await?;
        if let ResultStatus::Failed(error) | ResultStatus::Blocked(error) = &mut result.status {
            self.find_origin(error).await?;
        } else if result.status == ResultStatus::Pending {
            for children in self.query_consistent(view, results::blocked_children).await? {
                if let Some(error) = self.blocking_error(&children).await? {
                    result.status = ResultStatus::Blocked(error);
                    break;
                }
            }
        }
        Ok(result)
    }

    /// Returns the error of a blocked child task if more are blocked than their step tolerates.
    async fn blocking_error(
        &self,
        children: &BlockedChildren,
    ) -> Result<Option<Box<TaskError>>, EngineError> {
        let mut blocked = 0;
        for tasks in children.tasks.chunks(BATCH_MAX) {
            let keys: Vec<_> = tasks.iter().map(|task| (task.clone(), Key::Header)).collect();
            for (task, header) in tasks.iter().zip(self.read_each(&keys).await?) {
                let Some(header) = header else { continue };
                let mut view = View::new(task.clone());
                view.load(Key::Header, Some(header), None);
                let child = Box::pin(self.task_result_from(&mut view)).await?;
                let ResultStatus::Blocked(error) = child.status else { continue };
                blocked += 1;
                if blocked > children.tolerated {
                    return Ok(Some(error));
                }
            }
        }
        Ok(None)
    }

    /// Replaces an error by that of the child task in which it originated.
    async fn find_origin(&self, error: &mut Box<TaskError>) -> Result<(), EngineError> {
        while let Some(child) = error.failed_child.take() {
            match self.query_consistent(&mut View::new(child), results::status).await {
                Ok(ResultStatus::Failed(origin)) => *error = origin,
                Ok(_) | Err(EngineError::Refused(CommandRejection::TaskNotFound(_))) => {}
                Err(other) => return Err(other),
            }
        }
        Ok(())
    }

    /// Runs a function of the domain, loading records on demand.
    async fn query_consistent<T>(
        &self,
        view: &mut View,
        function: impl Fn(&View) -> Result<T, DecideError>,
    ) -> Result<T, EngineError> {
        loop {
            let mut keys = match function(view) {
                Ok(value) => return Ok(value),
                Err(DecideError::Rejected(rejection)) => return Err(rejection.into()),
                Err(DecideError::MissingRecords(keys)) => keys,
            };
            keys.extend(result_keys().into_iter().filter(|key| !view.knows(key)));
            keys.push(Key::Header);
            keys.sort();
            keys.dedup();
            let records = self.read(view.task(), &keys).await?;
            // Records from before and after a rewind or the task's end must not be mixed. Other
            // changes are harmless, and restarting for them could starve the read of a busy task.
            if let (Ok(old), Some(Some(Record::Header(new)))) =
                (view.header(), records.get(&Key::Header))
                && (old.phase, old.round) != (new.phase, new.round)
            {
                view.forget_mutable();
            }
            for (key, record) in records {
                view.load(key, record, None);
            }
        }
    }
}

fn own_result(view: &View) -> Result<TaskResult, DecideError> {
    Ok(TaskResult { state: view.header()?.state, status: results::status(view)? })
}
