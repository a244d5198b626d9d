//! The files of the recovery log. Each has one writer, and lines of JSON.
//!
//! An open segment has counters in the store. It is closed once a newer segment has some too.
//!
//! In a directory, an open segment is one file that grows. In a bucket, each write is a *part* of
//! its own, and closing joins them, so no object is written twice.

use std::collections::BTreeMap;

use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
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
const CONCURRENT_REQUESTS: usize = 16;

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

/// The latest counter of each home in a segment, and when it was logged. A part begins with this,
/// so a check for lost writes reads only the last part.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Counters {
    pub counters: BTreeMap<u8, (u64, Time)>,
}

impl Counters {
    pub fn add(&mut self, line: &Line) {
        self.counters.extend(line.homes.iter().map(|home| (home.0, (line.counter, line.at))));
    }

    pub fn get(&self, home: Home) -> Option<u64> {
        self.counters.get(&home.0).map(|(counter, _)| *counter)
    }

    pub fn is_empty(&self) -> bool {
        self.counters.is_empty()
    }

    /// Reads the last file of an open segment. Returns `None` if that has been closed.
    pub async fn read(blobs: &BlobStore, name: &str) -> Result<Option<Self>, BlobError> {
        let Some(bytes) = read(blobs, name).await? else { return Ok(None) };
        let mut counters = parse::<Self>(&bytes).next().unwrap_or_default();
        parse::<Line>(&bytes).for_each(|line| counters.add(&line));
        Ok(Some(counters))
    }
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

    pub fn part_name(&self, number: u32) -> String {
        format!("{}.{number:06}", self.open_name())
    }
}

/// The names of the files of each segment, in the order in which they were written.
pub(super) type Segments = BTreeMap<SegmentId, Vec<String>>;

/// Returns `None` if the file has been removed.
async fn read(blobs: &BlobStore, name: &str) -> Result<Option<Bytes>, BlobError> {
    match blobs.unless_unavailable(blobs.get(name)).await {
        Err(BlobError::Missing(_)) => Ok(None),
        bytes => bytes.map(Some),
    }
}

async fn read_all(blobs: &BlobStore, names: &[String]) -> Result<Vec<Option<Bytes>>, BlobError> {
    let reads = Vec::from_iter(names.iter().map(|name| read(blobs, name)));
    stream::iter(reads).buffered(CONCURRENT_REQUESTS).try_collect().await
}

/// Skips lines of another kind, and those that a crash has cut off.
fn parse<T: DeserializeOwned>(bytes: &[u8]) -> impl Iterator<Item = T> {
    bytes.split(|it| *it == b'\n').filter_map(|it| serde_json::from_slice(it).ok())
}

async fn list(blobs: &BlobStore, prefix: &str) -> Result<Segments, BlobError> {
    let id_in = |name: &str| {
        let (time, writer) = name.rsplit('/').next()?.split('.').next()?.split_once('-')?;
        Some(SegmentId { started_at: Time(time.parse().ok()?), writer: writer.to_owned() })
    };
    let mut segments = Segments::new();
    for name in blobs.unless_unavailable(blobs.list(prefix)).await?.into_keys() {
        if let Some(id) = id_in(&name) {
            segments.entry(id).or_default().push(name);
        }
    }
    Ok(segments)
}

pub(super) async fn list_open(blobs: &BlobStore) -> Result<Segments, BlobError> {
    list(blobs, OPEN).await
}

/// Returns the lines from `since` on, some perhaps twice, and when the log begins.
pub(super) async fn read_since(
    blobs: &BlobStore,
    since: Time,
) -> Result<(Vec<Line>, Option<Time>), BlobError> {
    let is_recent = |id: &SegmentId| id.started_at.after(SEGMENT_AGE_MAX) >= since;
    let (mut lines, mut starts) = (Vec::new(), Vec::new());
    // In this order, a segment that is closed meanwhile is not missed.
    for prefix in [OPEN, CLOSED] {
        let segments = list(blobs, prefix).await?;
        starts.extend(segments.keys().next().map(|it| it.started_at));
        let names = segments.into_iter().filter(|(id, _)| is_recent(id)).flat_map(|it| it.1);
        for bytes in read_all(blobs, &Vec::from_iter(names)).await?.into_iter().flatten() {
            lines.extend(parse::<Line>(&bytes).filter(|it| it.at >= since));
        }
    }
    Ok((lines, starts.into_iter().min()))
}

impl Engine {
    /// Joins the files of an open segment, and removes them and its counters. Idempotent.
    pub(super) async fn close_segment(
        &self,
        id: &SegmentId,
        files: &[String],
    ) -> Result<(), StoreError> {
        let blobs = self.core.blobs()?;
        // If a file is missing, another process has joined them already.
        if let Some(parts) = read_all(blobs, files).await?.into_iter().collect::<Option<Vec<_>>>() {
            let lines = parts.iter().flat_map(|part| {
                part.iter().skip_while(|byte| **byte != b'\n') // without its counters
            });
            let (name, joined) = (id.under(CLOSED), Bytes::from_iter(lines.copied()));
            blobs.unless_unavailable(blobs.put_once(&name, joined)).await?;
        }
        let removals = Vec::from_iter(files.iter().map(|name| blobs.remove(name)));
        stream::iter(removals).buffer_unordered(CONCURRENT_REQUESTS).try_collect::<()>().await?;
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
        let (blobs, now) = (self.core.blobs()?, self.now().await?);
        let closed = list(blobs, CLOSED).await.map_err(StoreError::from)?;
        let mut expired = Vec::from_iter(closed.into_keys());
        expired.retain(|it| now.since(it.started_at) > RETENTION);
        // The last of them shows that nothing is missing since.
        for id in expired.iter().take(expired.len().saturating_sub(1)) {
            blobs.remove(&id.under(CLOSED)).await.map_err(StoreError::from)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(counter: u64, home: u8) -> String {
        format!("\n{{\"at\":{},\"counter\":{counter},\"homes\":[{home}]}}", 100 + counter)
    }

    #[tokio::test]
    async fn whole_segments_of_earlier_releases_are_read_beside_parts() {
        let blobs = BlobStore::in_memory();
        let id = |writer: &str| SegmentId { started_at: Time(100), writer: writer.to_owned() };
        for (name, content) in [
            (id("a").under(CLOSED), line(1, 64)),
            (id("b").open_name(), line(2, 3) + &line(3, 64) + "\n{\"at\":1"),
            (id("c").part_name(9), r#"{"counters":{"3":[4,104]}}"#.to_owned() + &line(4, 3)),
            (id("c").part_name(10), r#"{"counters":{"3":[4,104]}}"#.to_owned() + &line(5, 64)),
        ] {
            blobs.append(&name, content.into(), true).await.unwrap();
        }
        let (lines, start) = read_since(&blobs, Time(0)).await.unwrap();
        assert_eq!(Vec::from_iter(lines.iter().map(|it| it.counter)), [2, 3, 4, 5, 1]);
        assert_eq!(start, Some(Time(100)));
        let mut counters = Vec::new();
        for files in list_open(&blobs).await.unwrap().into_values() {
            let read = Counters::read(&blobs, files.last().unwrap()).await.unwrap().unwrap();
            counters.push([read.get(Home(3)), read.get(Home::INSTALLATION)]);
        }
        assert_eq!(counters, [[Some(2), Some(3)], [Some(4), Some(5)]]);
    }
}
