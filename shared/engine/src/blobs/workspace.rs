//! Stores the objects of a task's workspace snapshots as blobs under `TASK/workspace/`.

use std::io;

use futures::{StreamExt, TryStreamExt};
use object_store::path::Path as BlobPath;
use object_store::{ObjectMeta, ObjectStore};
use standfast_domain::ids::TaskId;
use standfast_workspace::{Digest, Objects};
use tokio::runtime::Handle;

use super::{BlobError, BlobStore};

/// Objects that a fork copies at a time, to hide the latency of S3.
const CONCURRENT_LINKS: usize = 16;

fn prefix(task: &TaskId) -> BlobPath {
    BlobPath::from(format!("{task}/workspace"))
}

/// The objects of one task. Its methods block, so call them with `spawn_blocking`.
pub struct WorkspaceObjects {
    blobs: BlobStore,
    task: TaskId,
    runtime: Handle,
}

impl WorkspaceObjects {
    fn name(&self, digest: &Digest) -> String {
        format!("{}/{digest}", prefix(&self.task))
    }
}

impl Objects for WorkspaceObjects {
    fn get(&self, digest: &Digest) -> io::Result<Vec<u8>> {
        match self.runtime.block_on(self.blobs.get(&self.name(digest))) {
            Ok(bytes) => Ok(bytes.into()),
            Err(error @ BlobError::Missing(_)) => {
                Err(io::Error::new(io::ErrorKind::NotFound, error))
            }
            Err(error) => Err(io::Error::other(error)),
        }
    }

    fn put(&self, bytes: Vec<u8>) -> io::Result<Digest> {
        let digest = Digest::of(&bytes);
        let name = self.name(&digest);
        let written = self.runtime.block_on(self.blobs.put_named(&name, bytes.into()));
        written.map(|()| digest).map_err(io::Error::other)
    }
}

impl BlobStore {
    /// Returns the objects of a task's workspace.
    pub fn workspace(&self, task: &TaskId) -> WorkspaceObjects {
        WorkspaceObjects { blobs: self.clone(), task: task.clone(), runtime: Handle::current() }
    }

    /// Shares the objects of a workspace with a fork.
    pub(crate) async fn link_workspace(&self, from: &TaskId, to: &TaskId) -> Result<(), BlobError> {
        let source = prefix(from);
        let objects: Vec<_> =
            self.run(|| async { Ok(self.store.list(Some(&source)).try_collect().await?) }).await?;
        futures::stream::iter(objects)
            .map(Ok)
            .try_for_each_concurrent(CONCURRENT_LINKS, |object: ObjectMeta| async move {
                let digest = object.location.filename().unwrap_or_default();
                self.link(object.location.as_ref(), &format!("{}/{digest}", prefix(to))).await
            })
            .await
    }
}
