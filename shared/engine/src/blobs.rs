//! The shared store for large outputs, artifacts and full logs.
//!
//! Blobs are named by task and SHA-256, so writes are idempotent. A marker file ties the location
//! to one installation.

mod folder;
mod records;
mod workspace;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path as BlobPath;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload, WriteMultipart};
use sha2::{Digest, Sha256};
use standfast_domain::ids::TaskId;
use tokio::io::AsyncReadExt;
use tokio_util::io::ReaderStream;

pub(crate) use self::records::BlobBackedStore;
pub use self::workspace::WorkspaceObjects;

/// Bytes that are read and hashed at a time.
const CHUNK_BYTES: usize = 256 * 1024;

/// Why a blob could not be kept or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlobError {
    /// The URL names no place that this program can use.
    #[error("open the blob store at `{url}`: {reason}")]
    Url {
        /// What was given.
        url: String,
        /// What was expected.
        reason: String,
    },
    /// The place belongs to another installation.
    #[error(
        "open the blob store: it belongs to installation {found}, not {wanted}; check `--blobs`"
    )]
    OtherInstallation {
        /// The installation that the store belongs to.
        wanted: String,
        /// The one that the place belongs to.
        found: String,
    },
    /// There is no such blob.
    #[error("find blob `{0}`")]
    Missing(String),
    /// Reading or writing failed; asking again may help.
    #[error("reach the blob store: {0}")]
    Unavailable(String),
}

impl From<object_store::Error> for BlobError {
    fn from(error: object_store::Error) -> Self {
        match error {
            object_store::Error::NotFound { path, .. } => Self::Missing(path),
            other => Self::Unavailable(other.to_string()),
        }
    }
}

impl From<std::io::Error> for BlobError {
    fn from(error: std::io::Error) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// A blob that was kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBlob {
    /// Its name.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// SHA-256 of its content, in hex.
    pub sha256: String,
}

/// The place of an installation's blobs. Cheap to clone.
#[derive(Clone, Debug)]
pub struct BlobStore {
    store: Arc<dyn ObjectStore>,
    /// The folder behind the store, which is synced; none in memory.
    root: Option<PathBuf>,
}

impl BlobStore {
    /// Opens the place at a `file:` URL or plain path; makes it, and its marker, if it is new.
    pub async fn open(url: &str, installation: &str) -> Result<Self, BlobError> {
        let fault =
            |reason: &str| BlobError::Url { url: url.to_owned(), reason: reason.to_owned() };
        let path = match url.split_once("://") {
            Some(("file", path)) => path,
            Some(_) => {
                return Err(fault("expected `file:///PATH`, a directory shared by all processes"));
            }
            None => url,
        };
        if path.is_empty() {
            return Err(fault("the path is empty"));
        }
        std::fs::create_dir_all(path).map_err(|error| fault(&error.to_string()))?;
        let root = std::fs::canonicalize(path).map_err(|error| fault(&error.to_string()))?;
        let store =
            LocalFileSystem::new_with_prefix(&root).map_err(|error| fault(&error.to_string()))?;
        let found = folder::take(&root, installation)?;
        if found != installation {
            return Err(BlobError::OtherInstallation { wanted: installation.to_owned(), found });
        }
        Ok(Self { store: Arc::new(store), root: Some(root) })
    }

    /// Makes a place in this process's memory: for simulations, which may touch no disk.
    pub fn in_memory() -> Self {
        Self { store: Arc::new(InMemory::new()), root: None }
    }

    /// Keeps bytes for a task. They are on disk when this returns.
    pub async fn put(&self, task: &TaskId, bytes: Bytes) -> Result<StoredBlob, BlobError> {
        let sha256 = hex::encode(Sha256::digest(&bytes));
        let kept = StoredBlob { name: name(task, &sha256), bytes: bytes.len() as u64, sha256 };
        let path = BlobPath::from(kept.name.as_str());
        self.store.put(&path, PutPayload::from_bytes(bytes)).await?;
        self.sync(&kept.name).await?;
        Ok(kept)
    }

    /// Keeps a file's content for a task. It is on disk when this returns.
    pub async fn put_file(&self, task: &TaskId, file: &Path) -> Result<StoredBlob, BlobError> {
        let (sha256, bytes) = digest_file(file).await?;
        let kept = StoredBlob { name: name(task, &sha256), bytes, sha256 };
        let path = BlobPath::from(kept.name.as_str());
        let reader = tokio::fs::File::open(file).await?;
        let content = ReaderStream::with_capacity(reader, CHUNK_BYTES);
        self.write(&path, content.map_err(BlobError::from)).await?;
        self.sync(&kept.name).await?;
        Ok(kept)
    }

    /// Gives a blob a second name, under another task: each of the two can be removed without the
    /// other. Nothing is copied unless the file system has no hard links.
    pub async fn link(&self, name: &str, to: &str) -> Result<(), BlobError> {
        let (from, path) = (BlobPath::from(name), BlobPath::from(to));
        if self.store.head(&path).await.is_ok() {
            return Ok(()); // an earlier try has come so far
        }
        match self.store.copy(&from, &path).await {
            Err(error @ object_store::Error::NotFound { .. }) => return Err(error.into()),
            Err(_) => {
                let content = self.store.get(&from).await?.into_stream();
                self.write(&path, content.map_err(BlobError::from)).await?;
            }
            Ok(()) => {}
        }
        self.sync(to).await
    }

    async fn write(
        &self,
        path: &BlobPath,
        content: impl Stream<Item = Result<Bytes, BlobError>>,
    ) -> Result<(), BlobError> {
        let mut writer = WriteMultipart::new(self.store.put_multipart(path).await?);
        let mut content = std::pin::pin!(content);
        while let Some(piece) = content.next().await {
            writer.put(piece?);
            writer.wait_for_capacity(4).await?;
        }
        writer.finish().await?;
        Ok(())
    }

    async fn sync(&self, name: &str) -> Result<(), BlobError> {
        let Some(root) = &self.root else { return Ok(()) };
        let (root, name) = (root.clone(), name.to_owned());
        let synced = tokio::task::spawn_blocking(move || folder::sync(&root, &name)).await;
        Ok(synced.map_err(std::io::Error::other)??)
    }

    /// Reads a blob whole.
    pub async fn get(&self, name: &str) -> Result<Bytes, BlobError> {
        Ok(self.store.get(&BlobPath::from(name)).await?.bytes().await?)
    }

    /// Reads a blob piece by piece.
    pub async fn stream(
        &self,
        name: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, BlobError>>, BlobError> {
        let result = self.store.get(&BlobPath::from(name)).await?;
        Ok(result.into_stream().map_err(BlobError::from).boxed())
    }

    /// Removes all blobs of a task. A crash leaves the rest for the next call.
    pub async fn remove_task(&self, task: &TaskId) -> Result<(), BlobError> {
        let prefix = BlobPath::from(task.as_str());
        let found = self.store.list(Some(&prefix)).map_ok(|meta| meta.location).boxed();
        let removed: Result<Vec<BlobPath>, _> = self.store.delete_stream(found).try_collect().await;
        removed?;
        let Some(root) = &self.root else { return Ok(()) };
        // A write that a crash has cut off may have left a file that no list shows.
        match tokio::fs::remove_dir_all(root.join(task.as_str())).await {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

fn name(task: &TaskId, sha256: &str) -> String {
    format!("{task}/{sha256}")
}

async fn digest_file(file: &Path) -> Result<(String, u64), BlobError> {
    let mut reader = tokio::fs::File::open(file).await?;
    let mut hash = Sha256::new();
    let mut bytes = 0;
    let mut piece = vec![0; CHUNK_BYTES];
    loop {
        let read = reader.read(&mut piece).await?;
        if read == 0 {
            return Ok((hex::encode(hash.finalize()), bytes));
        }
        hash.update(&piece[..read]);
        bytes += read as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_blob_reads_back_and_goes_with_its_task() {
        let place = tempfile::tempdir().unwrap();
        let url = format!("file://{}", place.path().display());
        let blobs = BlobStore::open(&url, "one").await.unwrap();
        let task = TaskId::random([1; 16]);
        let kept = blobs.put(&task, Bytes::from_static(b"hello")).await.unwrap();
        assert_eq!(blobs.get(&kept.name).await.unwrap(), "hello");
        let file = place.path().join("file");
        std::fs::write(&file, b"hello").unwrap();
        assert_eq!(blobs.put_file(&task, &file).await.unwrap(), kept);
        blobs.remove_task(&task).await.unwrap();
        assert!(blobs.get(&kept.name).await.is_err());
        blobs.remove_task(&task).await.unwrap();
    }

    #[tokio::test]
    async fn another_installation_is_refused() {
        let place = tempfile::tempdir().unwrap();
        let url = place.path().display().to_string();
        BlobStore::open(&url, "one").await.unwrap();
        let other = BlobStore::open(&url, "two").await.unwrap_err();
        assert!(matches!(other, BlobError::OtherInstallation { .. }), "{other}");
        assert!(matches!(BlobStore::open("s3://x", "one").await, Err(BlobError::Url { .. })));
    }
}
