//! Operations on named files, for the recovery log and backups.

use std::collections::BTreeMap;
use std::io::Write;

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

    /// Durably extends a file that has the content `before`. Only a directory can append.
    pub(crate) async fn append(
        &self,
        name: &str,
        before: &[u8],
        added: &[u8],
    ) -> Result<(), BlobError> {
        let Some(root) = self.root.clone() else {
            return self.put_named(name, [before, added].concat().into()).await;
        };
        let (name, added, is_new) = (name.to_owned(), added.to_vec(), before.is_empty());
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
