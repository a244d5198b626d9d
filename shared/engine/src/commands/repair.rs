//! Rebuilds a task's header, gate, step states and index entries from its event log.
//!
//! Each commit guards and rewrites the header, which invalidates other processes' cached views. An
//! interrupted repair can be repeated.
//!
//! Claims are not in the log. A damaged claim is replaced by one that no worker can renew, so the
//! attempt ends and a scheduler recovers the step.

mod changes;
mod copies;

use std::collections::BTreeSet;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{Commit, Scope};
use standfast_domain::ids::{Principal, StepId, TaskId, WorkerId};
use standfast_domain::state::index::{IndexEntry, entries_beside_claim};
use standfast_domain::state::record::{Claim, Key, ParentLink, Record, StepStatus};
use standfast_domain::time::{Span, Time};

use self::changes::RecordChanges;
use self::copies::RecordCopies;
use crate::blobs::{BlobError, BlobStore};
use crate::ports::{BATCH_MAX, StoreError};
use crate::queries::verify::{self, FoundRecord, TaskCheck, TaskVerification};
use crate::runtime::core::DeferredWork;
use crate::{Engine, EngineError};

/// Records per commit. Each step also has a claim and several index entries.
const RECORDS_PER_COMMIT: usize = 50;
/// The maximum number of tries for a commit that conflicts with changes to the task.
const TRIES_MAX: u32 = 64;
/// The placeholder worker ID in a claim that replaces a damaged one.
const UNKNOWN_WORKER: &str = "unknown";

/// A request to repair a task.
#[derive(Clone, Debug)]
pub struct RepairRequest {
    pub task: TaskId,
    pub by: Principal,
    /// How long a claim lasts unless renewed.
    pub claim_length: Span,
}

/// The result of a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskRepair {
    /// The names of the restored records.
    pub restored: Vec<String>,
    /// The names of the blobs that back up the previous contents.
    pub copies: Vec<String>,
    /// The result of verifying the task after the repair.
    pub verification: TaskVerification,
}

/// Why a repair was aborted. Its commits remain, and another repair continues with the rest.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The task does not exist, or the store failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The existing records could not be backed up, so they were not replaced.
    #[error(transparent)]
    Blobs(#[from] BlobError),
}

/// Repairs a task as far as its log allows, and resumes it.
#[boxed]
pub async fn repair(
    engine: &Engine,
    blobs: &BlobStore,
    request: &RepairRequest,
) -> Result<TaskRepair, RepairError> {
    let RepairRequest { task, by, .. } = request;
    let check = verify::check(engine, task).await?;
    let now = engine.now().await?;
    let (restored, copies) = (Vec::new(), Vec::new());
    let mut repair = Repair { engine, blobs, request, now, check, restored, copies };
    if !repair.check.is_log_unusable() {
        repair.restore_all().await?;
        repair.resume_task().await?;
    }
    let Repair { restored, copies, .. } = repair;
    let verification = verify::verify(engine, task).await?;
    let (records, left) = (restored.join(" "), verification.faults.len());
    tracing::warn!(%task, %by, records, copies = copies.join(" "), left, "task repaired");
    Ok(TaskRepair { restored, copies, verification })
}

/// A repair in progress.
struct Repair<'e> {
    engine: &'e Engine,
    blobs: &'e BlobStore,
    request: &'e RepairRequest,
    now: Time,
    check: TaskCheck<'e>,
    restored: Vec<String>,
    copies: Vec<String>,
}

impl Repair<'_> {
    /// Restores all records and index entries. The header comes first, with the records that share
    /// index entries. Claims come next, because the index entries of steps depend on them.
    async fn restore_all(&mut self) -> Result<(), RepairError> {
        let mut keys = vec![Key::Meta, Key::Owner, Key::Listing];
        self.restore(&keys).await?;
        while let Some(step) = self.check.damaged_claims.last().cloned() {
            self.restore(&[Key::Claim(step)]).await?;
            self.check.damaged_claims.pop();
        }
        let mut done = BTreeSet::from([Key::Header]);
        loop {
            done.extend(keys);
            let open = self.check.folded_keys().into_iter().filter(|key| !done.contains(key));
            keys = open.take(RECORDS_PER_COMMIT).collect();
            if keys.is_empty() {
                return Ok(());
            }
            self.restore(&keys).await?;
        }
    }

    async fn restore(&mut self, keys: &[Key]) -> Result<(), RepairError> {
        for _ in 0..TRIES_MAX {
            if self.try_restore(keys).await? {
                return Ok(());
            }
        }
        let text = "the task keeps changing; pause it and try again".to_owned();
        Err(EngineError::from(StoreError::Unavailable(text)).into())
    }

    /// Restores the header, the given records and their index entries. Returns false if the task
    /// has changed.
    async fn try_restore(&mut self, keys: &[Key]) -> Result<bool, RepairError> {
        let claims = keys.iter().filter_map(|key| match key {
            Key::Step(step) => Some(Key::Claim(step.clone())),
            _ => None,
        });
        let keys: Vec<Key> = keys.iter().cloned().chain(claims).collect();
        let found = self.check.read(&keys).await?;
        if self.check.is_log_unusable() {
            return Ok(true); // the final verification reports the reason
        }
        let unclaimed: BTreeSet<&Key> = keys
            .iter()
            .zip(&found.records)
            .filter_map(|(key, found)| matches!(found.content, Ok(None)).then_some(key))
            .collect();
        let mut changes = RecordChanges::default();
        let header = std::iter::once((&Key::Header, &found.header));
        for (key, found) in header.chain(keys.iter().zip(&found.records)) {
            let wanted = self.wanted(key, found).await?;
            let is_claimed = match key {
                Key::Step(step) => !unclaimed.contains(&Key::Claim(step.clone())),
                _ => false,
            };
            changes.add(key, found, wanted, |record| self.entries(key, record, is_claimed));
        }
        self.commit(changes).await
    }

    /// Returns the record that should be stored under a key.
    async fn wanted(&self, key: &Key, found: &FoundRecord) -> Result<Option<Record>, EngineError> {
        let expected = self.check.expected(key, found);
        Ok(match (key, expected) {
            // A concurrent start or end of an attempt also changes the lease or the header, so this
            // commit would conflict.
            (Key::Lease, Some(Record::Lease(mut lease))) => {
                lease.reserved = self.check.reserved().await?;
                Some(Record::Lease(lease))
            }
            (Key::Claim(step), None)
                if found.content.is_err() || self.check.damaged_claims.contains(step) =>
            {
                self.replacement(step).map(Record::Claim)
            }
            (_, expected) => expected,
        })
    }

    /// Builds the replacement for a damaged claim. Returns `None` if its attempt has ended.
    fn replacement(&self, step: &StepId) -> Option<Claim> {
        let view = &self.check.log.view;
        let state = view.step(step).ok()?;
        let StepStatus::Ready { .. } = state.status else { return None };
        let worker = WorkerId::new(UNKNOWN_WORKER).expect("the placeholder is a valid worker ID");
        let (epoch, length) = (view.gate().ok()?.epoch, self.request.claim_length);
        let claim = Claim::new(worker, state.attempt, epoch, self.now, length);
        Some(Claim { principal: self.request.by.clone(), ..claim })
    }

    /// Returns the index entries of a record. Steps have none once their task has ended.
    fn entries(&self, key: &Key, record: &Record, is_claimed: bool) -> Vec<IndexEntry> {
        let has_ended = self.check.log.view.header().is_ok_and(|header| header.state.is_final());
        match key {
            Key::Step(_) if has_ended => Vec::new(),
            _ => entries_beside_claim(&self.request.task, key, record, is_claimed),
        }
    }

    /// Backs up the old records and commits the changes. Returns false if the task has changed.
    async fn commit(&mut self, changes: RecordChanges) -> Result<bool, RepairError> {
        let RepairRequest { task, by, .. } = self.request;
        let (at, scope) = (self.now.rfc3339(), Scope::Task(task.clone()));
        let indexes = changes.index_changes();
        let RecordChanges { guards, writes, copies: records, restored, .. } = changes;
        let copy = match records.is_empty() {
            true => None,
            false => Some(RecordCopies { task, at, by, records }.keep(self.blobs).await?),
        };
        let (with, after) = indexes.split_at(indexes.len().min(BATCH_MAX));
        let commit = self.engine.new_commit(scope.clone()).change_indexes(with.iter().cloned());
        if !self.engine.commit_raw(Commit { guards, writes, ..commit }).await? {
            return Ok(false);
        }
        for part in after.chunks(BATCH_MAX) {
            self.engine.change_indexes(scope.clone(), part.to_vec()).await?;
        }
        self.restored.extend(restored);
        self.copies.extend(copy);
        Ok(true)
    }

    /// Resumes work that the damage may have stalled: wakes workers, advances the task and its
    /// child tasks, and notifies its parent.
    async fn resume_task(&self) -> Result<(), EngineError> {
        let (core, task) = (self.engine.core(), &self.request.task);
        self.engine.return_notices(task).await?;
        core.defer(DeferredWork::Continue(task.clone()));
        core.defer(DeferredWork::WakeReadySteps(task.clone()));
        core.defer(DeferredWork::MoveAllChildren(task.clone()));
        core.defer(DeferredWork::TakeNotices(task.clone()));
        let link = self.check.log.view.meta().ok().and_then(|meta| meta.parent.as_ref());
        if let Some(parent) = link.map(ParentLink::parent) {
            core.defer(DeferredWork::TakeNotices(parent.clone()));
        }
        core.notify_changed(task);
        Ok(())
    }
}
