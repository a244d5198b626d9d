//! A store wrapper that lets a test delay, fail or alter individual calls.

use std::sync::Arc;

use async_trait::async_trait;
use standfast_domain::commit::{Commit, CommitResult, Guard, IndexScope, Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::time::Time;
use standfast_engine::ports::{
    IndexRange, LoadRequest, Replication, ScopeContents, Store, StoreError, StoreHealth, Timeline,
};

/// What happens around calls; nothing does unless a test says so.
#[async_trait]
pub trait StoreHook: Send + Sync + 'static {
    /// Comes before records are read.
    fn before_load(&self) {}

    /// Comes before commits are written; its error is answered in place of writing them.
    async fn before_commit(&self, _: &[Commit]) -> Result<(), StoreError> {
        Ok(())
    }

    /// Comes after commits were written; its error is answered although they stand.
    async fn after_commit(&self, _: &[Commit]) -> Result<(), StoreError> {
        Ok(())
    }

    /// Runs before replication is confirmed. Its error is returned instead.
    fn before_confirm(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Runs before a scope is replaced.
    async fn before_replace(&self) {}

    /// Comes after indexes were read, and may change what is answered.
    async fn after_ranges(&self, _: &[IndexRange], _: &mut Vec<Vec<String>>) {}
}

/// A store with a hook.
pub struct HookedStore<H> {
    store: Arc<dyn Store>,
    pub hook: H,
}

impl<H: StoreHook> HookedStore<H> {
    pub fn new(store: Arc<dyn Store>, hook: H) -> Arc<Self> {
        Arc::new(Self { store, hook })
    }
}

#[async_trait]
impl<H: StoreHook> Store for HookedStore<H> {
    async fn load(
        &self,
        loads: &[LoadRequest],
    ) -> Result<(Time, Vec<Vec<Option<StoredRecord>>>), StoreError> {
        self.hook.before_load();
        self.store.load(loads).await
    }

    async fn commit(&self, commits: &[Commit]) -> Result<(Time, Vec<CommitResult>), StoreError> {
        self.hook.before_commit(commits).await?;
        let answer = self.store.commit(commits).await?;
        self.hook.after_commit(commits).await?;
        Ok(answer)
    }

    async fn read_events(
        &self,
        scope: &Scope,
        from: u64,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        self.store.read_events(scope, from, limit).await
    }

    async fn read_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        let mut pages = self.store.read_ranges(ranges).await?;
        self.hook.after_ranges(ranges, &mut pages).await;
        Ok(pages)
    }

    async fn count_entries(
        &self,
        indexes: &[(IndexScope, String)],
    ) -> Result<Vec<u64>, StoreError> {
        self.store.count_entries(indexes).await
    }

    async fn erase(&self, task: &TaskId, limit: usize) -> Result<bool, StoreError> {
        self.store.erase(task, limit).await
    }

    async fn read_records(&self, scope: &Scope) -> Result<Vec<(String, StoredRecord)>, StoreError> {
        self.store.read_records(scope).await
    }

    async fn replace(
        &self,
        scope: &Scope,
        guard: &Guard,
        contents: &ScopeContents,
    ) -> Result<bool, StoreError> {
        self.hook.before_replace().await;
        self.store.replace(scope, guard, contents).await
    }

    fn replication(&self) -> Option<&dyn Replication> {
        Some(self)
    }

    async fn memory_used_percent(&self) -> Option<u8> {
        self.store.memory_used_percent().await
    }

    async fn now(&self) -> Result<Time, StoreError> {
        self.store.now().await
    }

    async fn health(&self) -> Result<StoreHealth, StoreError> {
        self.store.health().await
    }
}

#[async_trait]
impl<H: StoreHook> Replication for HookedStore<H> {
    async fn timeline(&self) -> Result<Timeline, StoreError> {
        Ok(Timeline::default())
    }

    async fn confirm(&self) -> Result<Timeline, StoreError> {
        self.hook.before_confirm().map(|()| Timeline::default())
    }
}
