//! A deterministic store in memory, for the test server and the simulator.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use standfast_domain::commit::{
    Commit, CommitId, CommitResult, Guard, IndexScope, Scope, StoredRecord,
};
use standfast_domain::ids::TaskId;
use standfast_domain::time::Time;
use standfast_ports::{
    BATCH_MAX, IndexRange, LoadRequest, MARKERS_MAX, ScopeContents, Store, StoreError, StoreHealth,
};

/// The record that makes a task exist for its claims; it is removed first.
const HEADER: &str = "header";

/// All that is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryStoreContents {
    /// Records by scope and field.
    pub records: BTreeMap<Scope, BTreeMap<String, StoredRecord>>,
    /// Events by scope and number.
    pub events: BTreeMap<Scope, BTreeMap<u64, Vec<u8>>>,
    /// Members of indexes; no index is empty.
    pub indexes: BTreeMap<IndexScope, BTreeMap<String, BTreeSet<String>>>,
}

/// The result of one commit.
pub struct AppliedCommit {
    /// What the store returns.
    pub answer: CommitResult,
    /// True if it was written now, false if it was refused or had been written before.
    pub written: bool,
}

/// The store.
pub struct MemoryStore {
    contents: Mutex<MemoryStoreContents>,
    latest: Mutex<Time>,
    clock: Box<dyn Fn() -> Time + Send + Sync>,
}

impl MemoryStore {
    /// Creates an empty store. Its time follows `clock`, but never goes back.
    pub fn new(clock: impl Fn() -> Time + Send + Sync + 'static) -> Self {
        let latest = Mutex::new(Time(0));
        Self { contents: Mutex::default(), latest, clock: Box::new(clock) }
    }

    /// Returns the time.
    pub fn time(&self) -> Time {
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        *latest = (*latest).max((self.clock)());
        *latest
    }

    /// Locks the contents.
    pub fn contents(&self) -> MutexGuard<'_, MemoryStoreContents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The synchronous form of [`Store::load`].
    pub fn load_now(&self, loads: &[LoadRequest]) -> Vec<Vec<Option<StoredRecord>>> {
        let contents = self.contents();
        let one = |load: &LoadRequest| {
            assert!(
                load.fields.len() <= BATCH_MAX + MARKERS_MAX,
                "a load names at most {BATCH_MAX} records"
            );
            load.fields.iter().map(|field| contents.record(&load.scope, field).cloned()).collect()
        };
        loads.iter().map(one).collect()
    }

    /// The synchronous form of [`Store::commit`].
    pub fn commit_now(&self, commits: &[Commit]) -> Vec<AppliedCommit> {
        let mut contents = self.contents();
        commits.iter().map(|commit| contents.commit(commit)).collect()
    }

    /// The synchronous form of [`Store::read_events`].
    pub fn events_now(&self, scope: &Scope, from: u64, limit: usize) -> Vec<Vec<u8>> {
        let contents = self.contents();
        let events = contents.events.get(scope).into_iter().flat_map(|events| events.range(from..));
        events.take(limit).map(|(_, event)| event.clone()).collect()
    }

    /// The synchronous form of [`Store::read_ranges`].
    pub fn ranges_now(&self, ranges: &[IndexRange]) -> Vec<Vec<String>> {
        let contents = self.contents();
        ranges.iter().map(|range| contents.range(range)).collect()
    }

    /// The synchronous form of [`Store::count_entries`].
    pub fn counts_now(&self, indexes: &[(IndexScope, String)]) -> Vec<u64> {
        let contents = self.contents();
        let count = |(home, index): &(IndexScope, String)| {
            let members = contents.indexes.get(home).and_then(|indexes| indexes.get(index));
            members.map_or(0, |members| members.len() as u64)
        };
        indexes.iter().map(count).collect()
    }

    /// The synchronous form of [`Store::read_records`].
    pub fn records_now(&self, scope: &Scope) -> Vec<(String, StoredRecord)> {
        self.contents().records.get(scope).cloned().into_iter().flatten().collect()
    }

    /// The synchronous form of [`Store::replace`].
    pub fn replace_now(&self, scope: &Scope, guard: &Guard, new: &ScopeContents) -> bool {
        let mut contents = self.contents();
        if contents.record(scope, &guard.field).map(|found| found.version) != guard.version {
            return false;
        }
        contents.records.remove(scope);
        contents.events.remove(scope);
        if !new.records.is_empty() {
            contents.records.insert(scope.clone(), new.records.iter().cloned().collect());
        }
        if !new.events.is_empty() {
            contents.events.insert(scope.clone(), (0..).zip(new.events.iter().cloned()).collect());
        }
        true
    }

    /// The synchronous form of [`Store::erase`].
    pub fn erase_now(&self, task: &TaskId, limit: usize) -> bool {
        self.contents().erase(&Scope::Task(task.clone()), limit)
    }
}

impl MemoryStoreContents {
    /// Returns one record.
    pub fn record(&self, scope: &Scope, field: &str) -> Option<&StoredRecord> {
        self.records.get(scope)?.get(field)
    }

    fn commit(&mut self, commit: &Commit) -> AppliedCommit {
        check(commit);
        let stands = self.was_applied(commit);
        let written = !stands && self.guards_hold(commit);
        if written {
            self.write(commit);
        }
        let record = |field: &String| self.record(&commit.scope, field).cloned();
        let records = commit.returns.iter().map(record).collect();
        AppliedCommit { answer: CommitResult { applied: stands || written, records }, written }
    }

    fn was_applied(&self, commit: &Commit) -> bool {
        if !commit.events.is_empty() {
            let events = self.events.get(&commit.scope);
            let found = events.and_then(|events| events.get(&commit.first_event));
            return found.is_some_and(|event| starts_with(event, commit.id));
        }
        let first = commit.writes.iter().find(|(_, bytes)| bytes.is_some());
        first
            .and_then(|(field, _)| self.record(&commit.scope, field))
            .is_some_and(|found| found.version == commit.id)
    }

    fn guards_hold(&self, commit: &Commit) -> bool {
        let guarded = commit.guards.iter().all(|guard| {
            let other = guard.task.clone().map(Scope::Task);
            let found = self.record(other.as_ref().unwrap_or(&commit.scope), &guard.field);
            found.map(|found| found.version) == guard.version
        });
        let events = self.events.get(&commit.scope);
        let last = events.and_then(|events| events.last_key_value());
        let next = last.map_or(0, |(number, _)| number + 1);
        guarded && (commit.events.is_empty() || next == commit.first_event)
    }

    fn write(&mut self, commit: &Commit) {
        for (task, field, bytes) in commit.replacements() {
            let record = StoredRecord { version: commit.id, bytes: bytes.to_vec() };
            self.records.entry(Scope::Task(task.clone())).or_default().insert(field.into(), record);
        }
        let records = self.records.entry(commit.scope.clone()).or_default();
        for (field, bytes) in &commit.writes {
            match bytes {
                Some(bytes) => {
                    let record = StoredRecord { version: commit.id, bytes: bytes.clone() };
                    records.insert(field.clone(), record);
                }
                None => drop(records.remove(field)),
            }
        }
        if records.is_empty() {
            self.records.remove(&commit.scope);
        }
        if !commit.events.is_empty() {
            let events = self.events.entry(commit.scope.clone()).or_default();
            events.extend((commit.first_event..).zip(commit.events.iter().cloned()));
        }
        let indexes = self.indexes.entry(commit.scope.index_scope()).or_default();
        for change in &commit.indexes {
            let members = indexes.entry(change.index.clone()).or_default();
            match change.add {
                true => drop(members.insert(change.member.clone())),
                false => drop(members.remove(&change.member)),
            }
            if members.is_empty() {
                indexes.remove(&change.index);
            }
        }
    }

    fn range(&self, range: &IndexRange) -> Vec<String> {
        assert!(range.limit <= BATCH_MAX, "a page has at most {BATCH_MAX} members");
        let members =
            self.indexes.get(&range.index_scope).and_then(|found| found.get(&range.index));
        let Some(members) = members else { return Vec::new() };
        let after = match range.after.is_empty() {
            true => Bound::Unbounded,
            false => Bound::Excluded(range.after.as_str()),
        };
        let before = range.before.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        if let (Bound::Excluded(after), Bound::Excluded(before)) = (after, before)
            && after >= before
        {
            return Vec::new();
        }
        let found = members.range::<str, _>((after, before));
        match range.reverse {
            true => found.rev().take(range.limit).cloned().collect(),
            false => found.take(range.limit).cloned().collect(),
        }
    }

    fn erase(&mut self, scope: &Scope, limit: usize) -> bool {
        let mut room = limit.max(1);
        let records = self.records.entry(scope.clone()).or_default();
        room -= usize::from(records.remove(HEADER).is_some());
        while room > 0 && records.pop_first().is_some() {
            room -= 1;
        }
        let events = self.events.entry(scope.clone()).or_default();
        while room > 0 && events.pop_first().is_some() {
            room -= 1;
        }
        let left = !records.is_empty() || !events.is_empty();
        self.records.retain(|_, records| !records.is_empty());
        self.events.retain(|_, events| !events.is_empty());
        left
    }
}

fn starts_with(event: &[u8], id: CommitId) -> bool {
    CommitId::parse_prefix(event).is_some_and(|(found, _)| found == id)
}

/// A breach is a bug of the caller, as it is for the stores of the product.
fn check(commit: &Commit) {
    let most =
        [commit.guards.len().saturating_sub(MARKERS_MAX), commit.writes.len(), commit.events.len()];
    let most = most.into_iter().chain([commit.indexes.len(), commit.returns.len()]).max();
    assert!(most <= Some(BATCH_MAX), "a commit changes at most {BATCH_MAX} of each");
    let fields: BTreeSet<&str> = commit.writes.iter().map(|(field, _)| field.as_str()).collect();
    assert!(fields.len() == commit.writes.len(), "commit {} writes a record twice", commit.id);
    let own = commit.events.iter().all(|event| starts_with(event, commit.id));
    assert!(own, "an event of commit {} does not start with its id", commit.id);
}

#[async_trait]
impl Store for MemoryStore {
    async fn load(
        &self,
        loads: &[LoadRequest],
    ) -> Result<(Time, Vec<Vec<Option<StoredRecord>>>), StoreError> {
        Ok((self.time(), self.load_now(loads)))
    }

    async fn commit(&self, commits: &[Commit]) -> Result<(Time, Vec<CommitResult>), StoreError> {
        let answers = self.commit_now(commits).into_iter().map(|applied| applied.answer);
        Ok((self.time(), answers.collect()))
    }

    async fn read_events(
        &self,
        scope: &Scope,
        from: u64,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        Ok(self.events_now(scope, from, limit))
    }

    async fn read_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        Ok(self.ranges_now(ranges))
    }

    async fn count_entries(
        &self,
        indexes: &[(IndexScope, String)],
    ) -> Result<Vec<u64>, StoreError> {
        Ok(self.counts_now(indexes))
    }

    async fn erase(&self, task: &TaskId, limit: usize) -> Result<bool, StoreError> {
        Ok(self.erase_now(task, limit))
    }

    async fn read_records(&self, scope: &Scope) -> Result<Vec<(String, StoredRecord)>, StoreError> {
        Ok(self.records_now(scope))
    }

    async fn replace(
        &self,
        scope: &Scope,
        guard: &Guard,
        contents: &ScopeContents,
    ) -> Result<bool, StoreError> {
        Ok(self.replace_now(scope, guard, contents))
    }

    async fn now(&self) -> Result<Time, StoreError> {
        Ok(self.time())
    }

    async fn health(&self) -> Result<StoreHealth, StoreError> {
        Ok(StoreHealth { product: "memory".to_owned(), ..StoreHealth::default() })
    }
}
