//! Moves a task from the store to a blob or a compressed record, and back.

use std::sync::Arc;

use standfast_domain::commit::{Commit, CommitId, Guard, IndexChange, Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::state::index::task_member;
use standfast_domain::state::record::{Header, Key, Phase, Record};
use standfast_domain::time::{Span, Time};

use super::format::{
    Archive, COMPRESSED_PREFIX, FROZEN, MARKER, STUB_HEADER, Stub, encode_archive, find, size,
};
use super::store::{ArchivingStore, StoredState};
use super::summary::kept_records;
use crate::ports::crash;
use crate::ports::{BATCH_MAX, ScopeContents, StoreError};

/// The index of tasks to check again, with members `SINCE|TASK`. An entry is due once the
/// scheduler's archive delay has passed since its time.
pub const QUEUE: &str = "unarchived";
/// Prefixes of records that indicate work in progress. A task is not archived while it has any.
const PENDING_PREFIXES: [&str; 3] = ["claim/", "outgoing/", "delivery/"];

/// Where finished tasks go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// Into one compressed record in the store.
    Compressed,
    Blob,
}

impl Tier {
    /// Returns the size of the largest task that it takes.
    fn task_bytes_max(self) -> usize {
        match self {
            // Every read decompresses the whole task, also for a list.
            Self::Compressed => 256 * 1024,
            // A restore is one call that blocks the store.
            Self::Blob => 64 * 1024 * 1024,
        }
    }
}

/// Where a task is stored.
#[derive(Clone, Debug)]
pub enum TaskLocation {
    Missing,
    /// In the blob store.
    Archived,
    /// In the store, with a header that cannot be read.
    Damaged,
    /// In the store, and it still has work to do.
    Open {
        created_at: Time,
    },
    /// In the store, possibly compressed, and it can be archived.
    Finished(Box<FinishedTask>),
}

/// A finished task as it was read.
#[derive(Clone, Debug)]
pub struct FinishedTask {
    pub task: TaskId,
    pub header: Header,
    pub ended_at: Time,
    version: CommitId,
    /// The version of an existing freeze, left by a concurrent or earlier archiving attempt.
    freeze: Option<CommitId>,
    /// Its contents, if it is compressed. `version` is then that of the stub.
    pub(super) compressed: Option<Arc<ScopeContents>>,
}

/// The result of archiving a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchiveOutcome {
    /// This call archived it.
    Archived,
    /// It changed meanwhile, or it has undelivered messages. Try again later.
    Busy,
    /// It is too large for the tier or otherwise unsuitable, and stays as it is.
    Skipped,
}

impl ArchivingStore {
    pub(super) async fn locate(&self, tasks: &[TaskId]) -> Result<Vec<TaskLocation>, StoreError> {
        let mut found = Vec::with_capacity(tasks.len());
        for part in tasks.chunks(BATCH_MAX / 2) {
            match self.states(part).await {
                Ok(states) => {
                    for (task, state) in part.iter().zip(states) {
                        found.push(location(task, state).await);
                    }
                }
                Err(StoreError::Corrupt(_) | StoreError::Unversioned(_)) => {
                    for task in part {
                        found.push(self.locate_one(task).await?);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    async fn locate_one(&self, task: &TaskId) -> Result<TaskLocation, StoreError> {
        match self.state(task).await {
            Err(StoreError::Corrupt(_) | StoreError::Unversioned(_)) => Ok(TaskLocation::Damaged),
            state => Ok(location(task, state?).await),
        }
    }

    /// Any write removes the freeze first. If the freeze still exists at the replacement, the
    /// copy is therefore complete, although it was not read atomically.
    pub(super) async fn archive(
        &self,
        found: &FinishedTask,
        tier: Tier,
    ) -> Result<ArchiveOutcome, StoreError> {
        let task = &found.task;
        if let Some(contents) = &found.compressed {
            // A restore and a deletion both change the stub's header.
            let guard = (Key::Header.field(), found.version);
            return self.replace_with_stub(found, contents.clone(), guard, tier).await;
        }
        let Some(freeze) = self.freeze(found).await? else { return Ok(ArchiveOutcome::Busy) };
        crash::point("archive.frozen");
        match self.copy(found, tier.task_bytes_max()).await? {
            Ok(contents) => {
                let guard = (MARKER.to_owned(), freeze);
                self.replace_with_stub(found, Arc::new(contents), guard, tier).await
            }
            Err(outcome) => self.unfreeze(task, freeze).await.map(|()| outcome),
        }
    }

    /// `guard` is the field and version of a record that any change to the task replaces.
    async fn replace_with_stub(
        &self,
        found: &FinishedTask,
        contents: Arc<ScopeContents>,
        guard: (String, CommitId),
        tier: Tier,
    ) -> Result<ArchiveOutcome, StoreError> {
        let task = &found.task;
        let (field, version) = guard;
        let stub = match tier {
            Tier::Compressed => Stub::inline(self.new_version(), contents.clone()),
            Tier::Blob => {
                let archive = encode_archive(task, version, &contents).await;
                let archive = Archive::Blob(self.blobs()?.put_archive(task, archive.into()).await?);
                crash::point("archive.uploaded");
                let kept = kept_records(&found.header, &contents);
                Stub { version: self.new_version(), archive, kept }
            }
        };
        let stored = |bytes: Vec<u8>| StoredRecord { version: stub.version, bytes };
        let mut records = vec![
            (MARKER.to_owned(), stored(stub.encode(task).await)),
            (Key::Header.field(), stored(STUB_HEADER.to_vec())),
        ];
        let gate = Key::Gate.field();
        records.extend(find(&contents, &gate).map(|record| (gate.clone(), record.clone())));
        let replacement = ScopeContents { records, events: Vec::new() };
        let guard = Guard::new(field, Some(version));
        if !self.store.replace(&Scope::Task(task.clone()), &guard, &replacement).await? {
            if let Archive::Blob(blob) = &stub.archive {
                self.discard(task, blob).await?;
            }
            return Ok(ArchiveOutcome::Busy);
        }
        crash::point("archive.stored");
        Ok(ArchiveOutcome::Archived)
    }

    async fn freeze(&self, found: &FinishedTask) -> Result<Option<CommitId>, StoreError> {
        if found.freeze.is_some() {
            return Ok(found.freeze);
        }
        let commit = Commit { may_exceed_limit: true, ..self.new_commit(&found.task) }
            .guard(Key::Header.field(), Some(found.version))
            .guard(MARKER, None)
            .put(MARKER, FROZEN);
        let id = commit.id;
        let (_, results) = self.store.commit(&[commit]).await?;
        Ok(results.iter().all(|result| result.applied).then_some(id))
    }

    pub(super) async fn unfreeze(&self, task: &TaskId, freeze: CommitId) -> Result<(), StoreError> {
        let commit = self.new_commit(task).guard(MARKER, Some(freeze)).remove(MARKER);
        self.store.commit(&[commit]).await.map(drop)
    }

    /// Reads a frozen task, or returns why it stays in the store.
    async fn copy(
        &self,
        found: &FinishedTask,
        bytes_max: usize,
    ) -> Result<Result<ScopeContents, ArchiveOutcome>, StoreError> {
        let scope = Scope::Task(found.task.clone());
        let mut records = self.store.read_records(&scope).await?;
        records.retain(|(field, _)| field != MARKER);
        records.sort_by(|(a, _), (b, _)| a.cmp(b));
        let mut contents = ScopeContents { records, events: Vec::new() };
        let version = find(&contents, &Key::Header.field()).map(|header| header.version);
        let is_pending = |field: &str| PENDING_PREFIXES.iter().any(|it| field.starts_with(it));
        if version != Some(found.version) || contents.records.iter().any(|it| is_pending(&it.0)) {
            return Ok(Err(ArchiveOutcome::Busy));
        }
        let (mut bytes, mut is_complete) = (size(&contents), false);
        while !is_complete && bytes <= bytes_max {
            let from = contents.events.len() as u64;
            let page = self.store.read_events(&scope, from, BATCH_MAX).await?;
            is_complete = page.len() < BATCH_MAX;
            bytes += page.iter().map(Vec::len).sum::<usize>();
            contents.events.extend(page);
        }
        Ok(if bytes > bytes_max { Err(ArchiveOutcome::Skipped) } else { Ok(contents) })
    }

    /// Deletes an upload whose freeze is gone, so that nothing outlives a deleted task. Another
    /// scheduler may have installed the same blob, and readers may still use it after a restore,
    /// so it stays as long as the task has a header.
    async fn discard(&self, task: &TaskId, blob: &str) -> Result<(), StoreError> {
        let state = self.state(task).await?;
        if state.header.is_some() || state.marker.is_some() {
            return Ok(());
        }
        self.store.replicate().await?;
        Ok(self.blobs()?.remove_archive(blob).await?)
    }

    /// Puts a task back with its original versions. The blob stays until the task is deleted.
    pub(super) async fn restore(&self, task: &TaskId, stub: &Stub) -> Result<(), StoreError> {
        let Some(contents) = self.open(task, stub).await? else { return Ok(()) };
        // The first entry survives a crash. A scheduler that still finds the stub removes it.
        let queued = self.enqueue(task, self.store.now().await?).await?;
        crash::point("restore.before");
        let guard = Guard::new(Key::Header.field(), Some(stub.version));
        self.store.replace(&Scope::Task(task.clone()), &guard, &contents).await?;
        crash::point("restore.stored");
        self.enqueue(task, queued.after(Span::from_millis(1))).await.map(drop)
    }

    /// Returns the store's time.
    async fn enqueue(&self, task: &TaskId, since: Time) -> Result<Time, StoreError> {
        let entry = IndexChange::add((QUEUE, task_member(since, task)));
        Ok(self.store.commit(&[self.new_commit(task).change_indexes([entry])]).await?.0)
    }
}

async fn location(task: &TaskId, state: StoredState) -> TaskLocation {
    let Some(stored) = &state.header else { return TaskLocation::Missing };
    let compressed = match state.stub() {
        None => None,
        Some(marker) if !marker.bytes.starts_with(COMPRESSED_PREFIX) => {
            return TaskLocation::Archived;
        }
        Some(marker) => match Stub::decode(task, marker).await {
            Ok(Stub { archive: Archive::Inline(contents), .. }) => Some(contents),
            _ => return TaskLocation::Damaged,
        },
    };
    let own = compressed.as_ref().and_then(|it| find(it, &Key::Header.field())).unwrap_or(stored);
    let Ok(Record::Header(header)) = Record::decode(&Key::Header, &own.bytes) else {
        return TaskLocation::Damaged;
    };
    match header.phase {
        Phase::Ended { at, .. } if !header.has_stale_entries && header.cascade.is_none() => {
            let (task, version) = (task.clone(), stored.version);
            let freeze = state.marker.map(|marker| marker.version);
            let found = FinishedTask { task, header, ended_at: at, version, freeze, compressed };
            TaskLocation::Finished(Box::new(found))
        }
        _ => TaskLocation::Open { created_at: header.created_at },
    }
}
