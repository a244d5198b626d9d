//! Operations on named files, for the recovery log and backups.

use std::collections::BTreeMap;
use std::io::Write;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::ObjectStoreExt;
use object_store::path::Path as BlobPath;

use super::{BlobError, BlobStore, folder};

impl BlobStore {
    /// Returns the names and sizes of the files below a directory.
    pub(crate) async fn list(&self, prefix: &str) -> Result<BTreeMap<String, u64>, BlobError> {
        let prefix = BlobPath::from(prefix);
        self.run(|| async {
            let found = self.store.list(Some(&prefix)).map_ok(|it| (it.location.into(), it.size));
            Ok(found.try_collect().await?)
        })
        .await
    }

    /// Idempotent.
    pub(crate) async fn remove(&self, name: &str) -> Result<(), BlobError> {
        let path = BlobPath::from(name);
        match self.run(|| async { Ok(self.store.delete(&path).await?) }).await {
            Ok(()) | Err(BlobError::Missing(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns true for a directory. An object in a bucket can only be replaced.
    pub(crate) fn can_append(&self) -> bool {
        self.root.is_some()
    }

    /// Stores a file unless it is complete already. Buckets limit how often one key is written.
    pub(crate) async fn put_once(&self, name: &str, bytes: Bytes) -> Result<(), BlobError> {
        let stored = self.store.head(&BlobPath::from(name)).await;
        match stored.is_ok_and(|it| it.size >= bytes.len() as u64) {
            true => Ok(self.sync(name).await?),
            false => self.put_named(name, bytes).await,
        }
    }

    /// Durably extends a file in a directory, or creates one if `is_new`.
    pub(crate) async fn append(
        &self,
        name: &str,
        added: Vec<u8>,
        is_new: bool,
    ) -> Result<(), BlobError> {
        let Some(root) = self.root.clone() else {
            debug_assert!(is_new, "an object is written once");
            return self.put_named(name, added.into()).await;
        };
        let name = name.to_owned();
        let append = move || {
            let path = root.join(&name);
            root.metadata()?; // a volume that is gone must not be recreated
            std::fs::create_dir_all(path.parent().unwrap_or(&root))?;
            let mut file = std::fs::File::options().append(true).create(true).open(path)?;
            file.write_all(&added)?;
            if is_new { folder::sync(&root, &name) } else { file.sync_data() }
        };
        Ok(tokio::task::spawn_blocking(append).await.map_err(std::io::Error::other)??)
    }
}
