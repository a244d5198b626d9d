//! The blob operations that only archives need.
//!
//! An unmounted volume looks like an empty directory: existing archives would appear lost, and new
//! ones would really be lost. These operations therefore also check the location's marker.

use bytes::Bytes;
use object_store::ObjectStoreExt;
use object_store::path::Path as BlobPath;
use standfast_domain::ids::TaskId;

use super::markers::INSTALLATION_MARKER;
use super::{BlobError, BlobStore};

impl BlobStore {
    /// Stores an archive durably, and returns its name.
    pub(crate) async fn put_archive(
        &self,
        task: &TaskId,
        bytes: Bytes,
    ) -> Result<String, BlobError> {
        let blob = self.put(task, bytes).await?;
        if self.root.is_some() {
            self.require_marker().await?;
        }
        Ok(blob.name)
    }

    /// Returns an archive, or `None` if it is lost or deleted.
    pub(crate) async fn get_archive(&self, name: &str) -> Result<Option<Bytes>, BlobError> {
        match self.unless_unavailable(self.get(name)).await {
            Err(BlobError::Missing(_)) if self.root.is_none() && !self.is_remote => Ok(None),
            Err(BlobError::Missing(_)) => self.require_marker().await.map(|()| None),
            bytes => bytes.map(Some),
        }
    }

    /// Removes an archive. Idempotent.
    pub(crate) async fn remove_archive(&self, name: &str) -> Result<(), BlobError> {
        match self.store.delete(&BlobPath::from(name)).await.map_err(BlobError::from) {
            Err(BlobError::Missing(_)) => Ok(()),
            result => result,
        }
    }

    async fn require_marker(&self) -> Result<(), BlobError> {
        match self.get(INSTALLATION_MARKER).await {
            Err(BlobError::Missing(_)) => Err(BlobError::Unavailable(format!(
                "`{INSTALLATION_MARKER}` is missing; check that the volume or bucket is in place"
            ))),
            marker => marker.map(drop),
        }
    }
}
