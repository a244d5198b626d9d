//! Logs the records of `once` keys, and puts them back after a restore.

use standfast_domain::flow::once::{OnceKey, OnceRecord};
use standfast_domain::recovery::LogEntry;
use standfast_domain::rules::once::after_restore;

use crate::{Engine, EngineError, retry_on_conflict};

impl Engine {
    /// Waits until the log has the record under which an attempt has been claimed.
    pub(crate) async fn log_once(
        &self,
        key: &OnceKey,
        record: OnceRecord,
    ) -> Result<(), EngineError> {
        if !self.core.recovery.is_enabled() {
            return Ok(());
        }
        self.core.recovery.pending().changed.insert(key.partition());
        self.log(LogEntry::Once(key.clone(), Box::new(record))).await
    }

    /// Stores a logged record, unless the store has a later one.
    pub(super) async fn restore_once(
        &self,
        key: &OnceKey,
        logged: &OnceRecord,
    ) -> Result<(), EngineError> {
        let Some(task) = logged.holder.as_ref().map(|it| &it.ticket.task) else { return Ok(()) };
        retry_on_conflict(|| async {
            let (stored, version) = self.load_once(key).await?;
            if stored.as_ref().is_some_and(|it| it.changed_at > logged.changed_at) {
                return Ok(Some(()));
            }
            let record = self.query(task, |view| after_restore(view, logged)).await?;
            self.index_once(task, key).await?;
            let is_stored = stored.as_ref() == Some(&record)
                || self.store_once(key, version, Some(&record)).await?;
            Ok(is_stored.then_some(()))
        })
        .await
    }
}
