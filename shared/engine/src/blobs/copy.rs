//! Copies all blobs to another location.

use async_recursion::async_recursion as boxed;
use futures::{StreamExt, TryStreamExt};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};

use super::{BlobError, BlobStore, OperationError};

/// Blobs in flight, to hide the latency of S3.
const CONCURRENT_COPIES: usize = 8;

/// The result of [`BlobStore::copy_to`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyCounts {
    /// Blobs that were written.
    pub copied: u64,
    /// The total size of the copied blobs.
    pub bytes: u64,
    /// Blobs that the target already had.
    pub skipped: u64,
}

impl BlobStore {
    /// Streams every blob that `other` lacks to it. Idempotent, so a repeated call resumes an
    /// interrupted one. Blobs that are written meanwhile may be missed.
    ///
    /// If both belong to one installation, its services accept `other` once this has returned.
    #[boxed]
    pub async fn copy_to(&self, other: &BlobStore) -> Result<CopyCounts, BlobError> {
        let mut blobs = self.store.list(None);
        let mut copies = futures::stream::FuturesUnordered::new();
        let mut counts = CopyCounts::default();
        while let Some(blob) = blobs.try_next().await? {
            // Markers and probes are the only files outside the directory of a task.
            if blob.location.as_ref().contains('/') {
                copies.push(self.copy_one(other, blob));
            }
            if copies.len() == CONCURRENT_COPIES
                && let Some(outcome) = copies.try_next().await?
            {
                counts.add(outcome);
            }
        }
        while let Some(outcome) = copies.try_next().await? {
            counts.add(outcome);
        }
        self.copy_location_id(other).await?;
        Ok(counts)
    }

    async fn copy_one(&self, other: &Self, blob: ObjectMeta) -> Result<CopyOutcome, BlobError> {
        let name = blob.location.as_ref();
        // The name identifies the content, and a segment of the recovery log only grows. A
        // directory may hold a truncated file after a crash.
        if other.store.head(&blob.location).await.is_ok_and(|found| found.size >= blob.size) {
            other.sync(name).await?;
            return Ok(CopyOutcome::Skipped);
        }
        let copied = other.run(|| async {
            let content = self.stream(name).await.map_err(OperationError::Local)?;
            other.write(name, blob.size, content.map_err(OperationError::Local).boxed()).await
        });
        match copied.await {
            Ok(()) => Ok(CopyOutcome::Copied(blob.size)),
            Err(BlobError::Missing(_)) => Ok(CopyOutcome::Deleted),
            Err(error) => Err(error),
        }
    }
}

enum CopyOutcome {
    Copied(u64),
    Skipped,
    /// Its task's retention ended during the copy.
    Deleted,
}

impl CopyCounts {
    fn add(&mut self, outcome: CopyOutcome) {
        match outcome {
            CopyOutcome::Copied(bytes) => {
                self.copied += 1;
                self.bytes += bytes;
            }
            CopyOutcome::Skipped => self.skipped += 1,
            CopyOutcome::Deleted => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use standfast_domain::ids::TaskId;

    use super::*;

    #[tokio::test]
    async fn a_copy_resumes_and_keeps_the_marker_of_the_target() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let source = BlobStore::open(from.path().to_str().unwrap(), "one").await.unwrap();
        let target = BlobStore::open(to.path().to_str().unwrap(), "two").await.unwrap();
        let mut names = Vec::new();
        for number in 0..20 {
            let blob = source.put(&TaskId::random([number; 16]), vec![number; 10].into()).await;
            names.push(blob.unwrap().name);
        }
        let counts = source.copy_to(&target).await.unwrap();
        assert_eq!(counts, CopyCounts { copied: 20, bytes: 200, skipped: 0 });

        std::fs::remove_file(to.path().join(&names[0])).unwrap();
        std::fs::write(to.path().join(&names[1]), "").unwrap();
        let counts = source.copy_to(&target).await.unwrap();
        assert_eq!(counts, CopyCounts { copied: 2, bytes: 20, skipped: 18 });
        for name in &names {
            assert_eq!(target.get(name).await.unwrap(), source.get(name).await.unwrap());
        }
        BlobStore::open(to.path().to_str().unwrap(), "two").await.unwrap();
    }
}
