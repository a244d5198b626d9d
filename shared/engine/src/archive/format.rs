//! The stored forms of an archived task: its blob, and the stub that stays in the store.
//!
//! Both are gzip streams of frames. A frame is a decimal length, a newline, that many bytes and
//! another newline, so `zcat` shows an archive. The stub of a compressed task holds the frames of
//! the archive itself.
//!
//! The numbers in the markers and the title are fixed tags. Each record inside has its format.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use standfast_domain::commit::{CommitId, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::state::record::Key;

use super::deflate;
use crate::ports::{ScopeContents, StoreError};

/// The record that marks a task as frozen or archived.
pub(crate) const MARKER: &str = "archive";
/// The marker of a task that is being copied to a blob.
pub(super) const FROZEN: &[u8] = b"12 frozen";
/// Precedes the compressed part of a stub's marker.
const STUB_PREFIX: &[u8] = b"12 stub ";
/// The same for a stub that holds its archive.
pub(super) const COMPRESSED_PREFIX: &[u8] = b"19 compressed ";
/// The `header` of a stub. It is not JSON, so it cannot be mistaken for a real header.
pub(super) const STUB_HEADER: &[u8] = b"12 archived";
/// Bytes compressed or decompressed between two yields: a few milliseconds of work.
const CHUNK_BYTES: usize = 64 * 1024;

/// The part of an archived task that stays in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stub {
    /// The version of its `header` and its marker. No record of the task has it.
    pub version: CommitId,
    pub archive: Archive,
    /// Copies of some records by field name. `None` means that the task has no such record.
    pub kept: BTreeMap<String, Option<StoredRecord>>,
}

/// Where a stub's task is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Archive {
    /// In the blob with this name, which ends in its SHA-256.
    Blob(String),
    /// In the stub.
    Inline(Arc<ScopeContents>),
}

impl Stub {
    /// Creates the stub of a compressed task.
    pub fn inline(version: CommitId, contents: Arc<ScopeContents>) -> Self {
        let header = find(&contents, &Key::Header.field()).cloned();
        let kept = [(Key::Header.field(), header)].into();
        Self { version, archive: Archive::Inline(contents), kept }
    }

    /// Returns the marker's bytes.
    #[boxed]
    pub async fn encode(&self, task: &TaskId) -> Vec<u8> {
        let blob = match &self.archive {
            Archive::Blob(name) => name,
            Archive::Inline(contents) => {
                let frames = archive_frames(task, self.version, contents);
                return [COMPRESSED_PREFIX, &deflate::compress(&frames)].concat();
            }
        };
        let mut frames = Vec::new();
        push_frame(&mut frames, &[blob.as_bytes()]);
        for (field, record) in &self.kept {
            push_record(&mut frames, field, record.as_ref());
        }
        [STUB_PREFIX, &compress(&frames).await].concat()
    }

    #[boxed]
    pub async fn decode(task: &TaskId, marker: &StoredRecord) -> Result<Self, StoreError> {
        let decoded = async {
            if let Some(compressed) = marker.bytes.strip_prefix(COMPRESSED_PREFIX) {
                let contents = parse_archive(task, &deflate::decompress(compressed)?)?;
                return Some(Self::inline(marker.version, Arc::new(contents)));
            }
            let bytes = decompress(marker.bytes.strip_prefix(STUB_PREFIX)?).await?;
            let mut frames = Frames(&bytes);
            let (blob, mut kept) = (frames.text()?.to_owned(), BTreeMap::new());
            while !frames.0.is_empty() {
                let (field, record) = frames.record()?;
                kept.insert(field, record);
            }
            Some(Self { version: marker.version, archive: Archive::Blob(blob), kept })
        };
        let damaged = || format!("record `{MARKER}` of task {task} is damaged");
        decoded.await.ok_or_else(|| StoreError::Corrupt(damaged()))
    }
}

/// Encodes a task's records and events. `freeze` makes the blob's name unique to one freeze.
pub(super) async fn encode_archive(
    task: &TaskId,
    freeze: CommitId,
    contents: &ScopeContents,
) -> Vec<u8> {
    compress(&archive_frames(task, freeze, contents)).await
}

fn archive_frames(task: &TaskId, freeze: CommitId, contents: &ScopeContents) -> Vec<u8> {
    let mut frames = Vec::new();
    push_frame(&mut frames, &[title(task).as_bytes()]);
    push_frame(&mut frames, &[&freeze.text()]);
    push_frame(&mut frames, &[contents.records.len().to_string().as_bytes()]);
    for (field, record) in &contents.records {
        push_record(&mut frames, field, Some(record));
    }
    for event in &contents.events {
        push_frame(&mut frames, &[event]);
    }
    frames
}

/// Returns `None` if the bytes are not an archive of this task.
pub(super) async fn decode_archive(task: &TaskId, blob: &[u8]) -> Option<ScopeContents> {
    parse_archive(task, &decompress(blob).await?)
}

fn parse_archive(task: &TaskId, bytes: &[u8]) -> Option<ScopeContents> {
    let mut frames = Frames(bytes);
    if frames.text()? != title(task) {
        return None;
    }
    let _freeze = frames.bytes()?;
    let mut contents = ScopeContents::default();
    for _ in 0..frames.text()?.parse::<usize>().ok()? {
        let (field, record) = frames.record()?;
        contents.records.push((field, record?));
    }
    while !frames.0.is_empty() {
        contents.events.push(frames.bytes()?.to_vec());
    }
    Some(contents)
}

/// Finds a record. The records must be in field order.
pub(super) fn find<'a>(contents: &'a ScopeContents, field: &str) -> Option<&'a StoredRecord> {
    let index = contents.records.binary_search_by(|(name, _)| name.as_str().cmp(field)).ok()?;
    Some(&contents.records[index].1)
}

/// Returns the uncompressed size in bytes.
pub(super) fn size(contents: &ScopeContents) -> usize {
    let records = contents.records.iter().map(|(field, record)| field.len() + record.bytes.len());
    records.chain(contents.events.iter().map(Vec::len)).sum()
}

fn title(task: &TaskId) -> String {
    format!("standfast archive 12 {task}")
}

fn push_frame(frames: &mut Vec<u8>, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    frames.extend_from_slice(format!("{length}\n").as_bytes());
    parts.iter().for_each(|part| frames.extend_from_slice(part));
    frames.push(b'\n');
}

fn push_record(frames: &mut Vec<u8>, field: &str, record: Option<&StoredRecord>) {
    push_frame(frames, &[field.as_bytes()]);
    match record {
        Some(record) => push_frame(frames, &[&record.version.text(), &record.bytes]),
        None => push_frame(frames, &[]),
    }
}

/// The frames that are not read yet. Each method returns `None` for malformed input.
struct Frames<'a>(&'a [u8]);

impl<'a> Frames<'a> {
    fn bytes(&mut self) -> Option<&'a [u8]> {
        let (length, rest) = self.0.split_at(self.0.iter().position(|byte| *byte == b'\n')?);
        let length = std::str::from_utf8(length).ok()?.parse().ok()?;
        let (frame, rest) = rest[1..].split_at_checked(length)?;
        self.0 = rest.strip_prefix(b"\n")?;
        Some(frame)
    }

    fn text(&mut self) -> Option<&'a str> {
        std::str::from_utf8(self.bytes()?).ok()
    }

    fn record(&mut self) -> Option<(String, Option<StoredRecord>)> {
        let (field, stored) = (self.text()?.to_owned(), self.bytes()?);
        if stored.is_empty() {
            return Some((field, None));
        }
        let (version, bytes) = CommitId::parse_prefix(stored)?;
        Some((field, Some(StoredRecord { version, bytes: bytes.to_vec() })))
    }
}

async fn compress(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    for chunk in bytes.chunks(CHUNK_BYTES) {
        encoder.write_all(chunk).expect("writing to memory does not fail");
        tokio::task::yield_now().await;
    }
    encoder.finish().expect("writing to memory does not fail")
}

async fn decompress(compressed: &[u8]) -> Option<Vec<u8>> {
    let (mut decoder, mut bytes) = (GzDecoder::new(compressed), Vec::new());
    while (&mut decoder).take(CHUNK_BYTES as u64).read_to_end(&mut bytes).ok()? == CHUNK_BYTES {
        tokio::task::yield_now().await;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(version: u64, bytes: &[u8]) -> StoredRecord {
        StoredRecord { version: CommitId(version), bytes: bytes.to_vec() }
    }

    #[tokio::test]
    async fn an_archive_keeps_any_bytes_and_belongs_to_one_task() {
        let (task, other) = (TaskId::random([1; 16]), TaskId::random([2; 16]));
        let records = [("a", record(1, b"")), ("b\n", record(u64::MAX, b"3\n\xff\n"))];
        let contents = ScopeContents {
            records: records.map(|(field, record)| (field.to_owned(), record)).into(),
            events: vec![Vec::new(), vec![b'\n'; 3 * CHUNK_BYTES]],
        };
        let blob = encode_archive(&task, CommitId(7), &contents).await;
        assert_ne!(blob, encode_archive(&task, CommitId(8), &contents).await);
        assert_eq!(decode_archive(&task, &blob).await, Some(contents));
        assert_eq!(decode_archive(&other, &blob).await, None);
        assert_eq!(decode_archive(&task, &blob[..blob.len() - 1]).await, None);
    }

    #[tokio::test]
    async fn a_damaged_stub_is_never_read_as_another_one() {
        let task = TaskId::random([1; 16]);
        let kept = [("header".to_owned(), Some(record(1, b"1 {}"))), ("lease".to_owned(), None)];
        let archive = Archive::Blob("name".to_owned());
        let records = vec![("header".to_owned(), record(1, b"1 {}"))];
        let contents = ScopeContents { records, events: vec![b"\xff\n".to_vec()] };
        for stub in [
            Stub { version: CommitId(2), archive, kept: kept.into() },
            Stub::inline(CommitId(2), Arc::new(contents)),
        ] {
            let marker = record(2, &stub.encode(&task).await);
            assert_eq!(Stub::decode(&task, &marker).await.unwrap(), stub);
            for index in 0..marker.bytes.len() {
                let mut flipped = marker.clone();
                flipped.bytes[index] ^= 1;
                for damaged in [flipped, record(2, &marker.bytes[..index])] {
                    let read = Stub::decode(&task, &damaged).await;
                    assert!(read.ok().is_none_or(|read| read == stub));
                }
            }
        }
    }
}
