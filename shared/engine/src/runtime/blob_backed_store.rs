//! Keeps large records in blobs, invisibly to the code that reads and writes them.
//!
//! The store holds only the blob's name. The domain still sees whole values, so digests, approvals
//! and forks work the same at every size.

use std::borrow::Cow;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use sha2::{Digest, Sha256};
use standfast_domain::commit::{
    Commit, CommitId, CommitResult, Guard, IndexScope, Scope, StoredRecord,
};
use standfast_domain::ids::TaskId;
use standfast_domain::json::{OUTPUT_INLINE_BYTES_MAX, PLAN_BYTES_MAX};
use standfast_domain::state::format::FORMAT;
use standfast_domain::state::record::{Key, Record};
use standfast_domain::time::Time;

use crate::archive::ArchivingStore;
use crate::blobs::BlobError;
use crate::ports::{
    IndexRange, LoadRequest, Replication, ScopeContents, Store, StoreError, StoreHealth,
};

/// Bytes of an input or result that stays in the store: an inline output and its envelope.
const VALUE_BYTES_MAX: usize = OUTPUT_INLINE_BYTES_MAX + 64;
/// Maximum bytes of a task's or step's definition that stays in the store. These are read often, so
/// the limit is high enough that only run-time data can exceed it, never a submitted plan.
const DEFINITION_BYTES_MAX: usize = 2 * PLAN_BYTES_MAX;

/// A store that moves large records to blobs, serves [`Key::Blob`], and reads archived tasks.
pub(crate) struct BlobBackedStore {
    archives: Arc<ArchivingStore>,
}

impl BlobBackedStore {
    pub fn new(archives: Arc<ArchivingStore>) -> Self {
        Self { archives }
    }

    /// Returns `None` for a missing or damaged blob, which must not fail other tasks' reads.
    async fn read(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        let blobs = self.archives.blobs()?;
        match blobs.unless_unavailable(blobs.get(name)).await {
            Ok(bytes) => Ok(name.ends_with(&hex::encode(Sha256::digest(&bytes))).then_some(bytes)),
            Err(BlobError::Missing(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Replaces references by their records. [`Record::decode`] reports one that remains.
    async fn restore(&self, records: &mut [Option<StoredRecord>]) -> Result<(), StoreError> {
        for record in records.iter_mut().flatten() {
            let Some(name) = record.bytes.strip_prefix(Record::IN_BLOB) else { continue };
            let name = String::from_utf8_lossy(name).into_owned();
            if let Some(bytes) = Box::pin(self.read(&name)).await? {
                record.bytes = bytes.into();
            }
        }
        Ok(())
    }

    async fn move_out(&self, commits: &mut [Commit]) -> Result<(), StoreError> {
        for commit in commits {
            let Scope::Task(task) = &commit.scope else { continue };
            for write in &mut commit.writes {
                if is_large(write)
                    && let Some(bytes) = write.1.take()
                {
                    let blobs = self.archives.blobs()?;
                    let blob = blobs.unless_unavailable(blobs.put(task, bytes.into())).await?;
                    write.1 = Some([Record::IN_BLOB, blob.name.as_bytes()].concat());
                }
            }
        }
        Ok(())
    }
}

/// Only immutable records move, because a blob is not removed before its task.
fn is_large((field, bytes): &(String, Option<Vec<u8>>)) -> bool {
    let bytes = bytes.as_ref().map_or(0, Vec::len);
    bytes > VALUE_BYTES_MAX
        && match field.split('/').next() {
            Some("with" | "check" | "out" | "receipt" | "result" | "signal" | "input") => true,
            Some("meta" | "def" | "inherited") => bytes > DEFINITION_BYTES_MAX,
            _ => false,
        }
}

impl From<BlobError> for StoreError {
    fn from(error: BlobError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

#[async_trait]
impl Store for BlobBackedStore {
    async fn load(
        &self,
        loads: &[LoadRequest],
    ) -> Result<(Time, Vec<Vec<Option<StoredRecord>>>), StoreError> {
        let (now, mut loaded) = self.archives.load_records(loads).await?;
        for (load, records) in loads.iter().zip(&mut loaded) {
            self.restore(records).await?;
            for (field, record) in load.fields.iter().zip(records) {
                let Some(name) = field.strip_prefix(Key::BLOB_PREFIX) else { continue };
                *record = Box::pin(self.read(name)).await?.map(|json| StoredRecord {
                    version: CommitId(0),
                    bytes: [format!("{FORMAT} ").as_bytes(), &json].concat(),
                });
            }
        }
        Ok((now, loaded))
    }

    async fn commit(&self, commits: &[Commit]) -> Result<(Time, Vec<CommitResult>), StoreError> {
        let mut commits = Cow::Borrowed(commits);
        if commits.iter().any(|commit| commit.writes.iter().any(is_large)) {
            Box::pin(self.move_out(commits.to_mut())).await?;
        }
        let (now, mut results) = self.archives.commit_guarded(&commits).await?;
        for result in &mut results {
            // The commit is stored. A reference that remains is loaded again when it is needed.
            let _ = self.restore(&mut result.records).await;
        }
        Ok((now, results))
    }

    async fn read_events(
        &self,
        scope: &Scope,
        from: u64,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        match scope {
            Scope::Task(task) => self.archives.load_events(task, from, limit).await,
            Scope::Partition(_) | Scope::Installation => {
                self.archives.store.read_events(scope, from, limit).await
            }
        }
    }

    async fn read_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        self.archives.store.read_ranges(ranges).await
    }

    async fn poll_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        self.archives.store.poll_ranges(ranges).await
    }

    async fn count_entries(
        &self,
        indexes: &[(IndexScope, String)],
    ) -> Result<Vec<u64>, StoreError> {
        self.archives.store.count_entries(indexes).await
    }

    async fn erase(&self, task: &TaskId, limit: usize) -> Result<bool, StoreError> {
        self.archives.store.erase(task, limit).await
    }

    async fn erase_remains(&self, task: &TaskId) -> Result<(), StoreError> {
        self.archives.store.erase_remains(task).await
    }

    /// Returns the stored records, which for an archived task are those of its stub.
    async fn read_records(&self, scope: &Scope) -> Result<Vec<(String, StoredRecord)>, StoreError> {
        self.archives.store.read_records(scope).await
    }

    async fn replace(
        &self,
        scope: &Scope,
        guard: &Guard,
        contents: &ScopeContents,
    ) -> Result<bool, StoreError> {
        self.archives.store.replace(scope, guard, contents).await
    }

    fn replication(&self) -> Option<&dyn Replication> {
        self.archives.store.replication()
    }

    fn generation(&self) -> u64 {
        self.archives.store.generation()
    }

    async fn memory_used_percent(&self) -> Option<u8> {
        self.archives.store.memory_used_percent().await
    }

    async fn now(&self) -> Result<Time, StoreError> {
        self.archives.store.now().await
    }

    async fn health(&self) -> Result<StoreHealth, StoreError> {
        self.archives.store.health().await
    }
}
