//! The shared store for large outputs, artifacts and full logs.
//!
//! Blobs are named by task and SHA-256, so writes are idempotent. They live in a directory or an
//! S3 bucket, and marker files tie that location to one installation.

mod archives;
mod backup;
mod copy;
mod files;
mod folder;
mod markers;
mod outage;
mod pins;
mod s3;
mod upload;
mod workspace;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path as BlobPath;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt};
use sha2::{Digest, Sha256};
use standfast_domain::ids::TaskId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::io::ReaderStream;
use tokio_util::sync::CancellationToken;

pub use self::backup::{Backup, BackupError, Manifest};
pub use self::copy::CopyCounts;
use self::outage::OutageMonitor;
pub use self::workspace::WorkspaceObjects;

/// Bytes that are read and hashed at a time.
const CHUNK_BYTES: usize = 256 * 1024;

/// An error from storing or reading a blob.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlobError {
    /// The location cannot be used, for a reason that an operator must fix.
    #[error("open the blob store at `{url}`: {reason}")]
    Url {
        /// The configured location.
        url: String,
        /// The cause and the remedy.
        reason: String,
    },
    /// The location belongs to another installation.
    #[error(
        "open the blob store: it belongs to installation {found}, not {wanted}; check `--blobs`, \
         `--redis` and `--redis-prefix`. If they are right, this is data loss: the store has \
         started empty, so run `standfast restore --replace`"
    )]
    OtherInstallation {
        /// The installation of this process's store.
        wanted: String,
        /// The installation that owns the blob location.
        found: String,
    },
    #[error("find blob `{0}`")]
    Missing(String),
    /// A read or write failed. Retrying may succeed.
    #[error("reach the blob store: {0}")]
    Unavailable(String),
}

impl From<object_store::Error> for BlobError {
    fn from(error: object_store::Error) -> Self {
        match error {
            object_store::Error::NotFound { ref path, .. } if is_missing(&error) => {
                Self::Missing(path.clone())
            }
            other => Self::Unavailable(s3::describe(&other)),
        }
    }
}

/// A missing bucket or a proxy without a backend also responds with 404, and both can recover.
fn is_missing(error: &object_store::Error) -> bool {
    let object_store::Error::NotFound { source, .. } = error else { return false };
    let text = source.to_string();
    !text.contains("404 Not Found") || text.contains("NoSuchKey")
}

/// Why an operation failed. Only a failure of the backend indicates an outage.
#[derive(Debug)]
enum OperationError {
    Backend(object_store::Error),
    Local(BlobError),
}

impl From<object_store::Error> for OperationError {
    fn from(error: object_store::Error) -> Self {
        Self::Backend(error)
    }
}

impl From<std::io::Error> for OperationError {
    fn from(error: std::io::Error) -> Self {
        Self::Local(error.into())
    }
}

impl From<std::io::Error> for BlobError {
    fn from(error: std::io::Error) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// The name, size and digest of a stored blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBlob {
    pub name: String,
    pub bytes: u64,
    /// SHA-256 of its content, in hex.
    pub sha256: String,
}

/// The location of an installation's blobs. Cheap to clone.
#[derive(Clone, Debug)]
pub struct BlobStore {
    store: Arc<dyn ObjectStore>,
    /// The directory behind the store, if there is one. Writes to it are synced.
    root: Option<PathBuf>,
    is_remote: bool,
    /// The URL as it was given, for error messages.
    url: Arc<str>,
    monitor: Arc<OutageMonitor>,
    /// If set, operations wait for the end of an outage until this is cancelled.
    retry_until: Option<CancellationToken>,
}

impl StoredBlob {
    /// Describes the blob in which a task stores some bytes.
    pub(crate) fn of(task: &TaskId, bytes: &[u8]) -> Self {
        let sha256 = hex::encode(Sha256::digest(bytes));
        Self { name: name(task, &sha256), bytes: bytes.len() as u64, sha256 }
    }
}

impl BlobStore {
    /// Opens a path, `file:///PATH` or `s3://BUCKET/PREFIX` for an installation, and claims it if
    /// it is unused. S3 is configured by the `AWS_*` environment variables.
    ///
    /// Services use [`Self::open_shared`], which also requires the location of their peers.
    #[boxed]
    pub async fn open(url: &str, installation: &str) -> Result<Self, BlobError> {
        Self::open_with(url, installation, environment()).await
    }

    /// Like [`Self::open`], with these variables instead of the environment.
    pub async fn open_with(
        url: &str,
        installation: &str,
        variables: Vec<(String, String)>,
    ) -> Result<Self, BlobError> {
        let blobs = Self::connect(url, variables).await?;
        blobs.claim(installation).await?;
        Ok(blobs)
    }

    /// Opens a location without claiming it.
    #[boxed]
    pub async fn open_unclaimed(url: &str) -> Result<Self, BlobError> {
        Self::connect(url, environment()).await
    }

    async fn connect(url: &str, variables: Vec<(String, String)>) -> Result<Self, BlobError> {
        let unusable = |reason: String| BlobError::Url { url: url.to_owned(), reason };
        let path = match url.split_once("://") {
            // Such a URL is not repeated in the error, because it may contain a secret.
            Some((scheme, rest)) if scheme != "file" && rest.contains(['@', '?']) => {
                let reason = "expected no credentials or parameters; set the AWS_* variables";
                let url = format!("{scheme}://…");
                return Err(BlobError::Url { url, reason: reason.to_owned() });
            }
            Some(("s3", location)) => {
                let store = Box::pin(s3::connect(location, variables)).await.map_err(unusable)?;
                return Ok(Self { is_remote: true, ..Self::new(store, url) });
            }
            Some(("file", path)) => path,
            Some(_) => {
                return Err(unusable("expected `file:///PATH` or `s3://BUCKET/PREFIX`".to_owned()));
            }
            None => url,
        };
        if path.is_empty() {
            return Err(unusable("the path is empty".to_owned()));
        }
        std::fs::create_dir_all(path).map_err(|error| unusable(error.to_string()))?;
        let root = std::fs::canonicalize(path).map_err(|error| unusable(error.to_string()))?;
        let store =
            LocalFileSystem::new_with_prefix(&root).map_err(|error| unusable(error.to_string()))?;
        Ok(Self { root: Some(root), ..Self::new(Arc::new(store), url) })
    }

    /// Creates a store in this process's memory, for simulations.
    pub fn in_memory() -> Self {
        Self::new(Arc::new(InMemory::new()), "memory")
    }

    fn new(store: Arc<dyn ObjectStore>, url: &str) -> Self {
        let monitor = Arc::new(OutageMonitor::new(store.clone()));
        Self { store, root: None, is_remote: false, url: url.into(), monitor, retry_until: None }
    }

    /// Stores bytes for a task. They are durable when this returns.
    #[boxed]
    pub async fn put(&self, task: &TaskId, bytes: Bytes) -> Result<StoredBlob, BlobError> {
        let kept = StoredBlob::of(task, &bytes);
        self.put_named(&kept.name, bytes).await?;
        Ok(kept)
    }

    async fn put_named(&self, name: &str, bytes: Bytes) -> Result<(), BlobError> {
        self.run(|| {
            let content = futures::stream::iter([Ok(bytes.clone())]).boxed();
            self.write(name, bytes.len() as u64, content)
        })
        .await
    }

    /// Stores a file's content for a task. It is durable when this returns.
    #[boxed]
    pub async fn put_file(&self, task: &TaskId, file: &Path) -> Result<StoredBlob, BlobError> {
        self.put_file_in(task.as_str(), file).await
    }

    async fn put_file_in(&self, folder: &str, file: &Path) -> Result<StoredBlob, BlobError> {
        let (sha256, bytes) = digest_file(file).await?;
        let kept = StoredBlob { name: format!("{folder}/{sha256}"), bytes, sha256 };
        self.run(|| async {
            let reader = tokio::fs::File::open(file).await?;
            let content = ReaderStream::with_capacity(reader, CHUNK_BYTES);
            self.write(&kept.name, bytes, content.err_into().boxed()).await
        })
        .await?;
        Ok(kept)
    }

    /// Links a blob under a second name in another task, so that either can be removed without the
    /// other. A directory uses a hard link if it can, and S3 copies on the server. Idempotent.
    pub async fn link(&self, name: &str, to: &str) -> Result<(), BlobError> {
        let (from, path) = (BlobPath::from(name), BlobPath::from(to));
        self.run(|| async {
            if self.store.head(&path).await.is_ok() {
                return Ok(());
            }
            if self.store.copy(&from, &path).await.is_ok() {
                return Ok(self.sync(to).await?);
            }
            let source = self.store.get(&from).await?;
            self.write(to, source.meta.size, source.into_stream().err_into().boxed()).await
        })
        .await
    }

    async fn sync(&self, name: &str) -> std::io::Result<()> {
        let Some(root) = &self.root else { return Ok(()) };
        let (root, name) = (root.clone(), name.to_owned());
        let synced = tokio::task::spawn_blocking(move || folder::sync(&root, &name)).await;
        synced.map_err(std::io::Error::other)?
    }

    /// Reads a whole blob.
    pub async fn get(&self, name: &str) -> Result<Bytes, BlobError> {
        let path = BlobPath::from(name);
        self.run(|| async { Ok(self.store.get(&path).await?.bytes().await?) }).await
    }

    /// Reads up to `length` bytes of a blob. The result is empty if `offset` is at or past its end.
    pub async fn get_range(
        &self,
        name: &str,
        offset: u64,
        length: u64,
    ) -> Result<Bytes, BlobError> {
        let path = BlobPath::from(name);
        self.run(|| async {
            let options =
                GetOptions { range: Some((offset..offset + length).into()), ..<_>::default() };
            match self.store.get_opts(&path, options).await {
                Ok(part) => Ok(part.bytes().await?),
                // Backends report an unsatisfiable range in different ways.
                Err(error) => match self.store.head(&path).await {
                    Ok(blob) if offset >= blob.size => Ok(Bytes::new()),
                    Ok(_) | Err(_) => Err(error.into()),
                },
            }
        })
        .await
    }

    /// Writes a blob to a file, replacing its content.
    #[boxed]
    pub async fn get_file(&self, name: &str, file: &Path) -> Result<(), BlobError> {
        let path = BlobPath::from(name);
        self.run(|| async {
            let mut content = self.store.get(&path).await?.into_stream();
            let mut writer = tokio::fs::File::create(file).await?;
            while let Some(chunk) = content.try_next().await? {
                writer.write_all(&chunk).await?;
            }
            Ok(writer.flush().await?)
        })
        .await
    }

    /// Reads a blob in chunks.
    #[boxed]
    pub async fn stream(
        &self,
        name: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, BlobError>>, BlobError> {
        let path = BlobPath::from(name);
        let result = self.run(|| async { Ok(self.store.get(&path).await?) }).await?;
        Ok(result.into_stream().map_err(BlobError::from).boxed())
    }

    /// Removes all blobs of a task. A crash leaves the rest for the next call.
    pub async fn remove_task(&self, task: &TaskId) -> Result<(), BlobError> {
        let names = Vec::from_iter(self.list(task.as_str()).await?.into_keys());
        if !names.is_empty() {
            self.keep_for_backups(&names).await?;
        }
        self.remove_listed(task.as_str(), &names).await
    }

    async fn remove_folder(&self, folder: &str) -> Result<(), BlobError> {
        self.remove_listed(folder, &Vec::from_iter(self.list(folder).await?.into_keys())).await
    }

    async fn remove_listed(&self, folder: &str, names: &[String]) -> Result<(), BlobError> {
        self.run(|| async {
            let paths = Vec::from_iter(names.iter().map(|it| Ok(BlobPath::from(it.as_str()))));
            self.store
                .delete_stream(futures::stream::iter(paths).boxed())
                .try_collect::<Vec<BlobPath>>()
                .await?;
            Ok(())
        })
        .await?;
        let Some(root) = &self.root else { return Ok(()) };
        // A write interrupted by a crash may have left a temporary file that listings omit.
        match tokio::fs::remove_dir_all(root.join(folder)).await {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// Returns the environment variables that configure S3.
fn environment() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(name, _)| name.starts_with("AWS_"))
        .collect()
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
    async fn a_blob_round_trips_and_is_removed_with_its_task() {
        let place = tempfile::tempdir().unwrap();
        let url = format!("file://{}", place.path().display());
        let blobs = BlobStore::open(&url, "one").await.unwrap();
        let task = TaskId::random([1; 16]);
        let kept = blobs.put(&task, Bytes::from_static(b"hello")).await.unwrap();
        assert_eq!(blobs.get(&kept.name).await.unwrap(), "hello");
        let file = place.path().join("file");
        std::fs::write(&file, b"hello").unwrap();
        assert_eq!(blobs.put_file(&task, &file).await.unwrap(), kept);
        for (offset, expected) in [(0, "hel"), (3, "lo"), (5, ""), (9, "")] {
            assert_eq!(blobs.get_range(&kept.name, offset, 3).await.unwrap(), expected);
        }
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
    }

    #[tokio::test]
    async fn an_unsupported_url_is_rejected_without_its_secret() {
        for (url, expected) in [("gs://x", "s3://BUCKET/PREFIX"), ("gs://key:s3cret@x", "AWS_*")] {
            let error = BlobStore::open(url, "one").await.unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("s3cret"), "{error}");
        }
    }
}
