//! Waits until the store's replicas have a task's changes.

use async_recursion::async_recursion as boxed;
use futures::future::try_join_all;
use standfast_domain::commit::{IndexChange, IndexScope, Scope};
use standfast_domain::ids::{Partition, TaskId};
use standfast_domain::state::record::{Key, Record};

use super::Engine;
use crate::EngineError;
use crate::ports::{HistoryMark, StoreError};
use crate::runtime::lane::ExecutionResult;

impl Engine {
    /// Waits for the replicas to confirm the state that a command wrote or read. This includes
    /// rejections: "already answered" acknowledges an earlier request that may be unconfirmed.
    pub(super) async fn confirm_result(
        &self,
        task: &TaskId,
        result: &Result<ExecutionResult, EngineError>,
    ) -> Result<(), EngineError> {
        match result {
            Ok(ExecutionResult { records, .. }) => {
                let header = records.header().ok().zip(records.version(&Key::Header));
                let mark = header.map(|(header, version)| HistoryMark {
                    task: task.clone(),
                    version,
                    events: header.next_event,
                });
                let home = IndexScope::Partition(task.partition());
                Ok(self.store().confirm(home, mark.as_ref()).await?)
            }
            Err(error @ EngineError::Refused(_)) if !error.is_not_found() => {
                self.confirm_task(task).await
            }
            Err(_) => Ok(()),
        }
    }

    /// Checks that every partition accepts writes and that its replicas confirm them.
    #[boxed]
    pub async fn probe_writes(&self) -> Result<(), StoreError> {
        let entry = ("probe", "probe");
        let probe = |partition| {
            let changes = [IndexChange::add(entry), IndexChange::remove(entry)];
            self.new_commit(Scope::Partition(partition)).change_indexes(changes)
        };
        self.store().commit(&Vec::from_iter(Partition::all().map(probe))).await?;
        let confirm = |partition| self.store().confirm(IndexScope::Partition(partition), None);
        try_join_all(Partition::all().map(confirm)).await.map(drop)
    }

    /// Waits until a failover cannot lose the task's current history.
    pub async fn confirm_task(&self, task: &TaskId) -> Result<(), EngineError> {
        let [stored] = self.load_stored(Scope::Task(task.clone()), [Key::Header.field()]).await?;
        let Some(stored) = stored else { return Ok(()) };
        let Ok(Record::Header(header)) = Record::decode(&Key::Header, &stored.bytes) else {
            return Err(StoreError::Corrupt(format!("the header of task {task}")).into());
        };
        let mark =
            HistoryMark { task: task.clone(), version: stored.version, events: header.next_event };
        Ok(self.store().confirm(IndexScope::Partition(task.partition()), Some(&mark)).await?)
    }
}
