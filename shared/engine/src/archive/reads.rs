//! Reads records and events of tasks that may be archived.

use std::sync::Arc;

use futures::future::try_join_all;
use sha2::{Digest, Sha256};
use standfast_domain::commit::{Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::state::record::{Key, Record};
use standfast_domain::time::Time;

use super::format::{Archive, FROZEN, MARKER, Stub, decode_archive, find};
use super::store::ArchivingStore;
use super::summary::META_SUMMARY;
use crate::ports::{LoadRequest, ScopeContents, StoreError};

/// Archives that one load downloads concurrently.
const DOWNLOADS_MAX: usize = 16;
/// Maximum reads of events that the header says exist. Each retry needs a concurrent restore or
/// commit.
const EVENT_READS_MAX: usize = 3;

/// The part of a load that found a stub.
struct StubLoad<'a> {
    task: &'a TaskId,
    marker: StoredRecord,
    fields: &'a [String],
    records: &'a mut [Option<StoredRecord>],
}

impl ArchivingStore {
    /// Loads each task's marker atomically with its records, so a stub is never taken for a task
    /// that lacks them.
    pub async fn load_records(
        &self,
        loads: &[LoadRequest],
    ) -> Result<(Time, Vec<Vec<Option<StoredRecord>>>), StoreError> {
        if !loads.iter().any(|load| matches!(load.scope, Scope::Task(_))) {
            return self.store.load(loads).await;
        }
        let requests: Vec<LoadRequest> = loads.iter().map(with_marker).collect();
        let (now, mut loaded) = self.store.load(&requests).await?;
        let mut stubs = Vec::new();
        for (load, records) in loads.iter().zip(&mut loaded) {
            if let Scope::Task(task) = &load.scope
                && let Some(marker) = records.pop().flatten().filter(|it| it.bytes != FROZEN)
            {
                stubs.push(StubLoad { task, marker, fields: &load.fields, records });
            }
        }
        for part in stubs.chunks_mut(DOWNLOADS_MAX) {
            let mut reads = Vec::with_capacity(part.len());
            for load in part {
                reads.push(Box::pin(self.fill_or_mark_damaged(load, loads.len() > 1)));
            }
            try_join_all(reads).await?;
        }
        Ok((now, loaded))
    }

    /// A damaged archive must not fail the other tasks of a batch. There, its records become
    /// references to a missing blob, which [`Record::decode`] reports.
    async fn fill_or_mark_damaged(
        &self,
        load: &mut StubLoad<'_>,
        is_batch: bool,
    ) -> Result<(), StoreError> {
        match self.fill(load).await {
            Err(StoreError::Corrupt(reason)) if is_batch => {
                tracing::error!(task = %load.task, reason, "failed to read an archived task");
                let name = format!("{}/{MARKER}", load.task);
                let bytes = [Record::IN_BLOB, name.as_bytes()].concat();
                load.records.fill(Some(StoredRecord { version: load.marker.version, bytes }));
                Ok(())
            }
            result => result,
        }
    }

    /// Replaces the stub's records with the task's.
    async fn fill(&self, load: &mut StubLoad<'_>) -> Result<(), StoreError> {
        let stub = Stub::decode(load.task, &load.marker).await?;
        let mut archive = None;
        for (field, record) in load.fields.iter().zip(load.records.iter_mut()) {
            let is_deleted = *field == Key::Header.field() && record.is_none();
            let is_stored = *field == Key::Gate.field() || field == MARKER;
            if is_deleted || is_stored || field.starts_with(Key::BLOB_PREFIX) {
                continue;
            }
            let whole = stored_field(field);
            if let Some(kept) = stub.kept.get(field).or_else(|| stub.kept.get(&whole)) {
                record.clone_from(kept);
                continue;
            }
            if archive.is_none() {
                archive = Some(self.open(load.task, &stub).await?.unwrap_or_default());
            }
            *record = archive.as_deref().and_then(|contents| find(contents, &whole)).cloned();
        }
        Ok(())
    }

    /// A stub has no events, so only an empty page requires checking for an archive.
    pub async fn load_events(
        &self,
        task: &TaskId,
        from: u64,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        let scope = Scope::Task(task.clone());
        for _ in 0..EVENT_READS_MAX {
            let events = self.store.read_events(&scope, from, limit).await?;
            if !events.is_empty() || limit == 0 {
                return Ok(events);
            }
            let state = match self.state(task).await {
                // A stub has a readable header, and the events of a damaged task must be readable.
                Err(StoreError::Corrupt(_) | StoreError::Unversioned(_)) => break,
                state => state?,
            };
            if let Some(marker) = state.stub() {
                let stub = Stub::decode(task, marker).await?;
                let archive = Box::pin(self.open(task, &stub)).await?.unwrap_or_default();
                let from = usize::try_from(from).unwrap_or(usize::MAX);
                return Ok(archive.events.iter().skip(from).take(limit).cloned().collect());
            }
            let header = state.header.map(|header| Record::decode(&Key::Header, &header.bytes));
            if !matches!(header, Some(Ok(Record::Header(header))) if header.next_event > from) {
                break;
            }
        }
        Ok(Vec::new())
    }

    /// Returns a stub's archive, or `None` if it is gone because the task is being deleted.
    pub(super) async fn open(
        &self,
        task: &TaskId,
        stub: &Stub,
    ) -> Result<Option<Arc<ScopeContents>>, StoreError> {
        let blob = match &stub.archive {
            Archive::Blob(name) => name,
            Archive::Inline(contents) => return Ok(Some(contents.clone())),
        };
        let download = self.download(task, blob);
        let damage = match self.cache.get(blob, self.clock.monotonic(), download).await {
            Err(error @ StoreError::Corrupt(_)) => error,
            result => return result.map(Some),
        };
        match self.state(task).await?.header {
            None => Ok(None),
            Some(header) if header.version == stub.version => Err(damage),
            Some(_) => Err(StoreError::Unavailable(format!("task {task} changed; try again"))),
        }
    }

    async fn download(&self, task: &TaskId, name: &str) -> Result<ScopeContents, StoreError> {
        let damaged = |what: &str| {
            StoreError::Corrupt(format!(
                "the archive of task {task} is {what}; restore blob `{name}` from a backup"
            ))
        };
        let bytes = self.blobs()?.get_archive(name).await?.ok_or_else(|| damaged("missing"))?;
        if !name.ends_with(&hex::encode(Sha256::digest(&bytes))) {
            return Err(damaged("damaged"));
        }
        decode_archive(task, &bytes).await.ok_or_else(|| damaged("unreadable"))
    }
}

fn with_marker(load: &LoadRequest) -> LoadRequest {
    let marker = matches!(load.scope, Scope::Task(_)).then(|| MARKER.to_owned());
    let fields = load.fields.iter().map(|field| stored_field(field)).chain(marker).collect();
    LoadRequest { scope: load.scope.clone(), fields }
}

fn stored_field(field: &str) -> String {
    if field == META_SUMMARY { Key::Meta.field() } else { field.to_owned() }
}
