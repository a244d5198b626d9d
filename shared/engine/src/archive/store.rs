//! The layer above the store that hides archiving from the rest of the engine.

use std::sync::{Arc, OnceLock};

use standfast_domain::commit::{Commit, CommitId, Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::state::record::Key;

use super::cache::ArchiveCache;
use super::format::{FROZEN, MARKER};
use crate::blobs::BlobStore;
use crate::ports::{Clock, LoadRequest, RandomSource, Store, StoreError};

/// Serves reads of archived tasks, and restores them before a write.
pub(crate) struct ArchivingStore {
    /// The store itself, in which an archived task is a stub.
    pub store: Arc<dyn Store>,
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

    pub fn blobs(&self) -> Result<&BlobStore, StoreError> {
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
