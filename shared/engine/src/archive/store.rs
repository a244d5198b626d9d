//! The store decorator that hides archiving from the rest of the engine.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use standfast_domain::commit::{
    Commit, CommitId, CommitResult, Guard, IndexScope, Scope, StoredRecord,
};
use standfast_domain::ids::TaskId;
use standfast_domain::state::record::Key;
use standfast_domain::time::Time;

use super::cache::ArchiveCache;
use super::format::{FROZEN, MARKER};
use crate::blobs::BlobStore;
use crate::ports::{
    Clock, IndexRange, LoadRequest, RandomSource, Replication, ScopeContents, Store, StoreError,
    StoreHealth,
};

/// Serves reads of archived tasks, and restores them before a write.
pub(crate) struct ArchivingStore {
    pub(super) store: Arc<dyn Store>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) cache: ArchiveCache,
    ids: Arc<dyn RandomSource>,
    /// Set after the engine has started, because opening the blobs needs the installation's ID.
    blobs: OnceLock<BlobStore>,
}

/// A task's header and marker as they are stored, read atomically.
pub(super) struct StoredState {
    pub header: Option<StoredRecord>,
    pub marker: Option<StoredRecord>,
}

impl StoredState {
    /// Returns the marker if the task is archived.
    pub fn stub(&self) -> Option<&StoredRecord> {
        self.marker.as_ref().filter(|marker| marker.bytes != FROZEN)
    }
}

impl ArchivingStore {
    pub fn new(store: Arc<dyn Store>, clock: Arc<dyn Clock>, ids: Arc<dyn RandomSource>) -> Self {
        Self { store, clock, cache: ArchiveCache::default(), ids, blobs: OnceLock::new() }
    }

    pub fn attach(&self, blobs: &BlobStore) {
        self.blobs.get_or_init(|| blobs.clone());
    }

    pub(super) fn blobs(&self) -> Result<&BlobStore, StoreError> {
        let error =
            || StoreError::Unavailable("this process has not opened the blob store".to_owned());
        self.blobs.get().ok_or_else(error)
    }

    pub(super) fn new_version(&self) -> CommitId {
        CommitId(u128::from_be_bytes(self.ids.random()) as u64)
    }

    pub(super) fn new_commit(&self, task: &TaskId) -> Commit {
        Commit::new(self.new_version(), Scope::Task(task.clone()))
    }

    pub(super) async fn states(&self, tasks: &[TaskId]) -> Result<Vec<StoredState>, StoreError> {
        let load = |task: &TaskId| LoadRequest {
            scope: Scope::Task(task.clone()),
            fields: vec![Key::Header.field(), MARKER.to_owned()],
        };
        let loads: Vec<LoadRequest> = tasks.iter().map(load).collect();
        let state = |mut records: Vec<Option<StoredRecord>>| {
            let marker = records.pop().flatten();
            StoredState { header: records.pop().flatten(), marker }
        };
        Ok(self.store.load(&loads).await?.1.into_iter().map(state).collect())
    }

    pub(super) async fn state(&self, task: &TaskId) -> Result<StoredState, StoreError> {
        let state = self.states(std::slice::from_ref(task)).await?.pop();
        Ok(state.expect("one state per task"))
    }
}

#[async_trait]
impl Store for ArchivingStore {
    async fn load(
        &self,
        loads: &[LoadRequest],
    ) -> Result<(Time, Vec<Vec<Option<StoredRecord>>>), StoreError> {
        self.load_records(loads).await
    }

    async fn commit(&self, commits: &[Commit]) -> Result<(Time, Vec<CommitResult>), StoreError> {
        self.commit_guarded(commits).await
    }

    async fn read_events(
        &self,
        scope: &Scope,
        from: u64,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        match scope {
            Scope::Task(task) => self.load_events(task, from, limit).await,
            Scope::Partition(_) | Scope::Installation => {
                self.store.read_events(scope, from, limit).await
            }
        }
    }

    async fn read_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        self.store.read_ranges(ranges).await
    }

    async fn poll_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        self.store.poll_ranges(ranges).await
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

    async fn erase_remains(&self, task: &TaskId) -> Result<(), StoreError> {
        self.store.erase_remains(task).await
    }

    /// Returns the stored records, which for an archived task are those of its stub.
    async fn read_records(&self, scope: &Scope) -> Result<Vec<(String, StoredRecord)>, StoreError> {
        self.store.read_records(scope).await
    }

    async fn replace(
        &self,
        scope: &Scope,
        guard: &Guard,
        contents: &ScopeContents,
    ) -> Result<bool, StoreError> {
        self.store.replace(scope, guard, contents).await
    }

    fn replication(&self) -> Option<&dyn Replication> {
        self.store.replication()
    }

    fn generation(&self) -> u64 {
        self.store.generation()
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
