//! Writes a stream to the backend, in parts if it is large, and aborts uploads that fail.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use object_store::path::Path as BlobPath;
use object_store::{MultipartUpload, ObjectStoreExt, PutPayload};

use super::{BlobStore, OperationError, s3};

/// Bytes per part. S3 requires at least 5 MiB, and some services require equal sizes.
const PART_BYTES_MIN: u64 = 8 * 1024 * 1024;
/// S3's limit on the parts of an upload.
const PARTS_MAX: u64 = 10_000;
/// Parts in flight, which bounds the memory of an upload.
const CONCURRENT_PARTS: usize = 4;
/// Retries an abort for about an hour, because the outage that failed the upload also fails aborts.
const ABORT_BACKOFF: ExponentialBuilder =
    ExponentialBuilder::new().with_max_delay(Duration::from_secs(30)).with_max_times(120);

type Content<'a> = BoxStream<'a, Result<Bytes, OperationError>>;

impl BlobStore {
    /// Writes about `bytes` bytes. The blob appears completely or not at all.
    pub(super) async fn write(
        &self,
        name: &str,
        bytes: u64,
        content: Content<'_>,
    ) -> Result<(), OperationError> {
        let path = BlobPath::from(name);
        if bytes <= PART_BYTES_MIN {
            let chunks: Vec<Bytes> = content.try_collect().await?;
            self.store.put(&path, PutPayload::from_iter(chunks)).await?;
        } else {
            let part_bytes = PART_BYTES_MIN.max(bytes.div_ceil(PARTS_MAX));
            let parts = Parts { content, rest: Bytes::new(), part_bytes: part_bytes as usize };
            let mut upload = self.store.put_multipart(&path).await?;
            match self.is_remote {
                true => AbortOnDrop(Some(upload)).send(parts).await?,
                // A directory's upload removes its temporary file when it is dropped.
                false => send(upload.as_mut(), parts).await?,
            }
        }
        Ok(self.sync(name).await?)
    }
}

/// Splits content into parts of equal size.
struct Parts<'a> {
    content: Content<'a>,
    rest: Bytes,
    part_bytes: usize,
}

impl Parts<'_> {
    async fn next(mut self) -> Result<Option<(PutPayload, Self)>, OperationError> {
        let (mut chunks, mut remaining) = (Vec::new(), self.part_bytes);
        while remaining > 0 {
            if self.rest.is_empty() {
                let Some(chunk) = self.content.try_next().await? else { break };
                self.rest = chunk;
            }
            let chunk = self.rest.split_to(remaining.min(self.rest.len()));
            remaining -= chunk.len();
            chunks.push(chunk);
        }
        Ok((remaining < self.part_bytes).then(|| (PutPayload::from_iter(chunks), self)))
    }
}

async fn send(upload: &mut dyn MultipartUpload, parts: Parts<'_>) -> Result<(), OperationError> {
    let mut parts = Some(parts);
    let mut sending = tokio::task::JoinSet::new();
    loop {
        if sending.len() < CONCURRENT_PARTS
            && let Some(remaining) = parts.take()
        {
            if let Some((part, remaining)) = remaining.next().await? {
                sending.spawn(upload.put_part(part));
                parts = Some(remaining);
            }
            continue;
        }
        let Some(sent) = sending.join_next().await else { break };
        sent.map_err(std::io::Error::other)??;
    }
    upload.complete().await?;
    Ok(())
}

/// S3 keeps and bills the parts of an upload until it is completed or aborted.
struct AbortOnDrop(Option<Box<dyn MultipartUpload>>);

impl AbortOnDrop {
    async fn send(mut self, parts: Parts<'_>) -> Result<(), OperationError> {
        let upload = self.0.as_deref_mut().expect("it is only taken at the end");
        let sent = send(upload, parts).await;
        // The first abort is awaited, because a command may exit as soon as this returns.
        if sent.is_ok() || abort(upload).await.is_ok() {
            self.0 = None;
        }
        sent
    }
}

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        if let (Some(upload), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(abort_with_retries(upload));
        }
    }
}

async fn abort(upload: &mut dyn MultipartUpload) -> Result<(), String> {
    match upload.abort().await.map_err(|error| s3::describe(&error)) {
        Err(cause) if cause.starts_with("NoSuchUpload") => Ok(()),
        result => result,
    }
}

async fn abort_with_retries(mut upload: Box<dyn MultipartUpload>) {
    let mut delays = ABORT_BACKOFF.build();
    while let Err(error) = abort(upload.as_mut()).await {
        let Some(delay) = delays.next() else {
            tracing::warn!(error, "failed to abort an upload; its parts remain in the bucket");
            return;
        };
        tokio::time::sleep(delay).await;
    }
}
