//! A store that counts what is asked of it.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use standfast_domain::commit::{Commit, CommitResult, Guard, IndexScope, Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::time::Time;
use standfast_engine::ports::{
    IndexRange, LoadRequest, ScopeContents, Store, StoreError, StoreHealth,
};
use tokio::sync::Barrier;

/// Counts the calls to another store and keeps what was written.
pub(crate) struct CountingStore<S> {
    store: S,
    reads: AtomicUsize,
    records: AtomicUsize,
    ranges: AtomicUsize,
    commits: AtomicUsize,
    /// The scopes and fields of all commits and removals.
    written: Mutex<Vec<String>>,
    /// A field, and the barrier at which the next commit that writes it waits.
    pause: Mutex<Option<(String, Arc<Barrier>)>>,
    /// The same for the next load that reads it.
    read_pause: Mutex<Option<(String, Arc<Barrier>)>>,
}

impl<S: Store> CountingStore<S> {
    pub fn new(store: S) -> Self {
        let [reads, records, ranges, commits] = [0; 4].map(AtomicUsize::new);
        Self {
            store,
            reads,
            records,
            ranges,
            commits,
            written: Mutex::default(),
            pause: Mutex::default(),
            read_pause: Mutex::default(),
        }
    }

    /// Pauses the next commit that writes a field. Wait at the barrier once for that commit to
    /// arrive, and again to let it continue.
    pub fn pause_before(&self, field: String) -> Arc<Barrier> {
        let barrier = Arc::new(Barrier::new(2));
        *self.pause.lock().unwrap() = Some((field, barrier.clone()));
        barrier
    }

    /// Like [`Self::pause_before`], for the next load of a field.
    pub fn pause_before_read(&self, field: String) -> Arc<Barrier> {
        let barrier = Arc::new(Barrier::new(2));
        *self.read_pause.lock().unwrap() = Some((field, barrier.clone()));
        barrier
    }

    /// Gives how many calls have read, whatever each has read.
    pub fn reads(&self) -> usize {
        self.reads.load(Ordering::SeqCst)
    }

    /// Gives how many records were asked for.
    pub fn records(&self) -> usize {
        self.records.load(Ordering::SeqCst)
    }

    /// Gives how many ranges of indexes were asked for.
    pub fn ranges_read(&self) -> usize {
        self.ranges.load(Ordering::SeqCst)
    }

    /// Gives how many calls have written.
    pub fn commits(&self) -> usize {
        self.commits.load(Ordering::SeqCst)
    }

    /// Gives what was written so far.
    pub fn written(&self) -> Vec<String> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn count_read(&self) {
        self.reads.fetch_add(1, Ordering::SeqCst);
    }

    fn note(&self, what: String) {
        self.written.lock().unwrap_or_else(PoisonError::into_inner).push(what);
    }
}

#[async_trait]
impl<S: Store> Store for CountingStore<S> {
    async fn load(
        &self,
        loads: &[LoadRequest],
    ) -> Result<(Time, Vec<Vec<Option<StoredRecord>>>), StoreError> {
        self.count_read();
        let fields = loads.iter().map(|load| load.fields.len()).sum();
        self.records.fetch_add(fields, Ordering::SeqCst);
        let is_read = |field: &String| loads.iter().any(|load| load.fields.contains(field));
        let pause = self.read_pause.lock().unwrap().take_if(|it| is_read(&it.0));
        if let Some((_, barrier)) = pause {
            barrier.wait().await;
            barrier.wait().await;
        }
        self.store.load(loads).await
    }

    async fn commit(&self, commits: &[Commit]) -> Result<(Time, Vec<CommitResult>), StoreError> {
        self.commits.fetch_add(1, Ordering::SeqCst);
        for commit in commits {
            let fields: Vec<&String> = commit.writes.iter().map(|(field, _)| field).collect();
            self.note(format!("{:?}: {fields:?}, {} events", commit.scope, commit.events.len()));
            let pause = self.pause.lock().unwrap().take_if(|it| fields.contains(&&it.0));
            if let Some((_, barrier)) = pause {
                barrier.wait().await;
                barrier.wait().await;
            }
        }
        self.store.commit(commits).await
    }

    async fn read_events(
        &self,
        scope: &Scope,
        from: u64,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        self.count_read();
        self.store.read_events(scope, from, limit).await
    }

    async fn read_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        self.count_read();
        self.ranges.fetch_add(ranges.len(), Ordering::SeqCst);
        self.store.read_ranges(ranges).await
    }

    async fn count_entries(
        &self,
        indexes: &[(IndexScope, String)],
    ) -> Result<Vec<u64>, StoreError> {
        self.count_read();
        self.store.count_entries(indexes).await
    }

    async fn erase(&self, task: &TaskId, limit: usize) -> Result<bool, StoreError> {
        self.note(format!("{task}: erased"));
        self.store.erase(task, limit).await
    }

    async fn erase_remains(&self, task: &TaskId) -> Result<(), StoreError> {
        self.note(format!("{task}: erased"));
        self.store.erase_remains(task).await
    }

    async fn read_records(&self, scope: &Scope) -> Result<Vec<(String, StoredRecord)>, StoreError> {
        self.store.read_records(scope).await
    }

    async fn replace(
        &self,
        scope: &Scope,
        guard: &Guard,
        contents: &ScopeContents,
    ) -> Result<bool, StoreError> {
        self.store.replace(scope, guard, contents).await
    }

    async fn now(&self) -> Result<Time, StoreError> {
        self.count_read();
        self.store.now().await
    }

    async fn health(&self) -> Result<StoreHealth, StoreError> {
        self.store.health().await
    }
}
