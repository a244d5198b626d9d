//! The blob operations that only archives need.

use object_store::ObjectStoreExt;
use object_store::path::Path as BlobPath;

use super::{BlobError, BlobStore, folder};

impl BlobStore {
    /// Fails if the directory is no longer the one that was opened. An unmounted volume looks like
    /// an empty directory, in which archives seem lost and new ones would be.
    pub(crate) async fn check_present(&self) -> Result<(), BlobError> {
        let Some(root) = &self.root else { return Ok(()) };
        if tokio::fs::try_exists(root.join(folder::MARKER)).await? {
            return Ok(());
        }
        let marker = folder::MARKER;
        Err(BlobError::Unavailable(format!("its directory has no `{marker}`; is it mounted?")))
    }

    /// Removes one blob. Idempotent.
    pub(crate) async fn remove(&self, name: &str) -> Result<(), BlobError> {
        match self.store.delete(&BlobPath::from(name)).await.map_err(BlobError::from) {
            Err(BlobError::Missing(_)) => Ok(()),
            result => result,
        }
    }
}
