//! Waits for the store's replicas before anything is acknowledged.

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::ids::Partition;

use super::Engine;
use crate::EngineError;
use crate::ports::{StoreError, Timeline};

/// How long receipts wait after replication has stopped. A failover takes less.
const RECEIPT_WAIT_MAX: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Engine {
    /// Returns the value to pass to [`Self::confirm`] after some work.
    pub async fn timeline(&self) -> Result<Timeline, EngineError> {
        self.core.recovery.require_data()?;
        let Some(replication) = self.store().replication() else { return Ok(Timeline::default()) };
        Ok(replication.timeline().await?)
    }

    /// Waits until a failover cannot lose anything that was read or written since `timeline`.
    pub async fn confirm(&self, timeline: Timeline) -> Result<(), EngineError> {
        if self.store().replication().is_some() && self.confirm_now().await? != timeline {
            let cause = "Redis has failed over or restarted meanwhile".to_owned();
            return Err(StoreError::Unreplicated(cause).into());
        }
        Ok(())
    }

    /// Runs `work`, and returns its result once a failover cannot lose it.
    pub async fn confirmed<T>(
        &self,
        work: impl Future<Output = Result<T, EngineError>>,
    ) -> Result<T, EngineError> {
        let timeline = self.timeline().await?;
        let result = work.await?;
        self.confirm(timeline).await.map(|()| result)
    }

    /// Fails if writes cannot be confirmed now.
    pub async fn check_replicas(&self) -> Result<(), EngineError> {
        self.confirm_now().await.map(drop)
    }

    #[boxed]
    async fn confirm_now(&self) -> Result<Timeline, EngineError> {
        let Some(replication) = self.store().replication() else { return Ok(Timeline::default()) };
        let confirmed = replication.confirm().await;
        self.core.recovery.note_confirmation(&confirmed, self.clock().monotonic());
        Ok(confirmed?)
    }

    /// Confirms the outcome of an effect, so that its worker repeats it after a failover. In a long
    /// outage of the replicas it succeeds anyway, to free the worker.
    #[boxed]
    pub(crate) async fn confirm_receipt(&self, timeline: Timeline) -> Result<(), EngineError> {
        loop {
            let since = self.core.recovery.status().unreplicated.map(|(since, _)| since);
            if since.is_some_and(|it| self.clock().monotonic() > it + RECEIPT_WAIT_MAX) {
                return Ok(());
            }
            match self.confirm(timeline).await {
                Err(EngineError::Store(StoreError::Unreplicated(_)))
                    if self.timeline().await? == timeline =>
                {
                    self.clock().sleep(RETRY_DELAY).await
                }
                result => return result,
            }
        }
    }

    /// Checks that every partition accepts writes.
    #[boxed]
    pub async fn probe_writes(&self) -> Result<(), StoreError> {
        let entry = ("probe", "probe");
        let probe = |partition| {
            let changes = [IndexChange::add(entry), IndexChange::remove(entry)];
            self.new_commit(Scope::Partition(partition)).change_indexes(changes)
        };
        self.store().commit(&Vec::from_iter(Partition::all().map(probe))).await.map(drop)
    }
}
