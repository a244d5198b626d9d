//! The files of the recovery log. Each has one writer, and lines of JSON.
//!
//! An open segment has counters in the store. It is closed once a newer segment has some too.

use async_recursion::async_recursion as boxed;
use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use standfast_domain::commit::Scope;
use standfast_domain::ids::{PARTITIONS, Partition};
use standfast_domain::recovery::LogEntry;
use standfast_domain::time::{Span, Time};

use crate::blobs::{BlobError, BlobStore};
use crate::ports::StoreError;
use crate::{Engine, EngineError};

const OPEN: &str = "recovery/open";
const CLOSED: &str = "recovery/closed";
/// The record with the start times of the last two segments.
pub(super) const POSITION: &str = "recovery-position";
/// How long a segment is written to.
pub(super) const SEGMENT_AGE_MAX: Span = Span::from_secs(10 * 60);
/// How long the log is kept. It covers a month of backups.
const RETENTION: Span = Span::from_secs(35 * 24 * 60 * 60);
const CONCURRENT_READS: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentId {
    pub started_at: Time,
    pub writer: String,
}

/// One write to a segment.
#[derive(Serialize, Deserialize)]
pub(super) struct Line {
    pub at: Time,
    /// The segment's counter, which the store has confirmed in `homes`.
    pub counter: u64,
    pub homes: Vec<Home>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub entries: Vec<LogEntry>,
}

/// The number of a partition, or one more than the last for the installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Home(pub u8);

impl Home {
    pub const INSTALLATION: Self = Self(PARTITIONS);

    /// Returns the parts of a store that can lose writes independently.
    pub fn all(engine: &Engine) -> Vec<Self> {
        let is_sharded = engine.store().replication().is_some_and(|it| it.is_sharded());
        (if is_sharded { 0 } else { PARTITIONS }..=PARTITIONS).map(Self).collect()
    }

    pub fn scope(self) -> Scope {
        Partition::new(self.0).map_or(Scope::Installation, Scope::Partition)
    }
}

impl SegmentId {
    fn under(&self, prefix: &str) -> String {
        format!("{prefix}/{:015}-{}", self.started_at.0, self.writer)
    }

    pub fn open_name(&self) -> String {
        self.under(OPEN)
    }

    pub fn counter_field(&self) -> String {
        self.under("recovery")
    }

    /// Returns `None` if it has been closed.
    pub async fn read_open(&self, blobs: &BlobStore) -> Result<Option<Vec<Line>>, BlobError> {
        read(blobs, &self.open_name()).await
    }
}

/// Skips a line that a crash has cut off.
async fn read(blobs: &BlobStore, name: &str) -> Result<Option<Vec<Line>>, BlobError> {
    let bytes = match blobs.unless_unavailable(blobs.get(name)).await {
        Err(BlobError::Missing(_)) => return Ok(None),
        bytes => bytes?,
    };
    let lines = bytes.split(|it| *it == b'\n');
    Ok(Some(lines.filter_map(|it| serde_json::from_slice(it).ok()).collect()))
}

async fn list(blobs: &BlobStore, prefix: &str) -> Result<Vec<SegmentId>, BlobError> {
    let parse = |name: String| {
        let (time, writer) = name.rsplit('/').next()?.split_once('-')?;
        Some(SegmentId { started_at: Time(time.parse().ok()?), writer: writer.to_owned() })
    };
    Ok(blobs.unless_unavailable(blobs.list(prefix)).await?.into_keys().filter_map(parse).collect())
}

pub(super) async fn list_open(blobs: &BlobStore) -> Result<Vec<SegmentId>, BlobError> {
    list(blobs, OPEN).await
}

/// Returns the lines from `since` on, and when the log begins.
pub(super) async fn read_since(
    blobs: &BlobStore,
    since: Time,
) -> Result<(Vec<Line>, Option<Time>), BlobError> {
    // In this order, a segment that is closed meanwhile is not missed.
    let mut all = [list(blobs, OPEN).await?, list(blobs, CLOSED).await?].concat();
    let start = all.iter().map(|it| it.started_at).min();
    all.retain(|it| it.started_at.after(SEGMENT_AGE_MAX) >= since);
    let reads = stream::iter(all).map(|id| async move {
        let lines = match id.read_open(blobs).await? {
            None => read(blobs, &id.under(CLOSED)).await?,
            lines => lines,
        };
        Ok::<_, BlobError>(Vec::from_iter(lines.into_iter().flatten().filter(|it| it.at >= since)))
    });
    Ok((reads.buffered(CONCURRENT_READS).try_concat().await?, start))
}

impl Engine {
    pub(super) async fn close_segment(&self, id: &SegmentId) -> Result<(), StoreError> {
        let blobs = self.core.large_records.blobs()?;
        match blobs.unless_unavailable(blobs.link(&id.open_name(), &id.under(CLOSED))).await {
            Ok(()) | Err(BlobError::Missing(_)) => blobs.remove(&id.open_name()).await?,
            Err(error) => return Err(error.into()),
        }
        let remove = |home: Home| self.new_commit(home.scope()).remove(id.counter_field());
        let removals = Vec::from_iter(Home::all(self).into_iter().map(remove));
        self.store().commit(&removals).await.map(drop)
    }

    /// Deletes the part of the log that is past its retention.
    #[boxed]
    pub async fn prune_recovery_log(&self) -> Result<(), EngineError> {
        if !self.core.recovery.is_enabled() || self.store_pause().await.is_some() {
            return Ok(());
        }
        let (blobs, now) = (self.core.large_records.blobs()?, self.now().await?);
        let mut expired = list(blobs, CLOSED).await.map_err(StoreError::from)?;
        expired.retain(|it| now.since(it.started_at) > RETENTION);
        // The last of them shows that nothing is missing since.
        for id in expired.iter().take(expired.len().saturating_sub(1)) {
            blobs.remove(&id.under(CLOSED)).await.map_err(StoreError::from)?;
        }
        Ok(())
    }
}
