//! Tracks the store's health, so that an outage is logged once at its start and once at its end.
//!
//! An unavailable store has recovered after any response. A read-only store (out of memory, a
//! replica, a full disk) has recovered only after a successful write.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use standfast_domain::commit::{Commit, CommitResult, Guard, IndexScope, Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::time::Time;

use crate::ports::{
    Clock, IndexRange, LoadRequest, Replication, ScopeContents, Store, StoreError, StoreHealth,
};

/// A read that fails within this time did not time out, so it is retried once.
const FAST_FAILURE_MAX: Duration = Duration::from_secs(1);
/// The delay before that retry.
const READ_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The kind of an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoreOutage {
    Unavailable,
    ReadOnly,
}

/// The access that a successful call has demonstrated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoreAccess {
    /// The store responds.
    Read,
    /// The store accepts writes.
    Write,
}

#[derive(Default)]
struct MonitorState {
    /// The current outage, and its monotonic start time.
    outage: Option<(StoreOutage, Duration)>,
    /// When the last outage ended. Failures of calls that started earlier are ignored.
    healthy_since: Duration,
}

/// The store's observed health, for logs, health checks and metrics.
#[derive(Default)]
pub struct StoreMonitor {
    state: Mutex<MonitorState>,
    failures: AtomicU64,
    outages: AtomicU64,
}

impl StoreMonitor {
    /// Returns true unless there is an outage.
    pub fn is_healthy(&self) -> bool {
        self.lock().outage.is_none()
    }

    /// Returns the number of calls that failed because the store was unavailable or read-only.
    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// Returns the number of outages. The store may lose recent writes in one, so data that was
    /// cached before it must be reloaded.
    pub fn outages(&self) -> u64 {
        self.outages.load(Ordering::Acquire)
    }

    fn lock(&self) -> MutexGuard<'_, MonitorState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record_failure(&self, error: &StoreError, started_at: Duration, now: Duration) {
        let trouble = match error {
            StoreError::Unavailable(_) => StoreOutage::Unavailable,
            StoreError::ReadOnly(_) => StoreOutage::ReadOnly,
            // These concern one request, whose caller reports them.
            StoreError::Corrupt(_) | StoreError::Unversioned(_) | StoreError::Unreplicated(_) => {
                return;
            }
        };
        self.failures.fetch_add(1, Ordering::Relaxed);
        let mut state = self.lock();
        let known = state.outage.map(|(known, _)| known);
        if started_at < state.healthy_since || known == Some(trouble) {
            return;
        }
        let since = state.outage.map_or(now, |(_, since)| since);
        state.outage = Some((trouble, since));
        drop(state);
        self.outages.fetch_add(u64::from(known.is_none()), Ordering::Release);
        match trouble {
            StoreOutage::Unavailable => {
                tracing::warn!(%error, "the store is unavailable; waiting for it to recover");
            }
            StoreOutage::ReadOnly => {
                tracing::warn!(%error, "the store is rejecting writes; waiting for it to recover");
            }
        }
    }

    fn record_success(&self, proof: StoreAccess, started_at: Duration, now: Duration) {
        let mut state = self.lock();
        let Some((trouble, since)) = state.outage else { return };
        // A call that started before the outage does not prove recovery.
        if started_at < since || (trouble == StoreOutage::ReadOnly && proof == StoreAccess::Read) {
            return;
        }
        *state = MonitorState { outage: None, healthy_since: now };
        drop(state);
        let seconds = now.saturating_sub(since).as_secs();
        tracing::info!(seconds, "the store has recovered; resuming work");
    }
}

/// Returns whether an applied commit proves that the store accepts writes. One that only removes
/// data also succeeds when the store is out of memory.
fn proves_write(commit: &Commit) -> bool {
    commit.writes.iter().any(|(_, bytes)| bytes.is_some())
        || !commit.events.is_empty()
        || commit.indexes.iter().any(|change| change.add)
}

/// A store decorator that reports the outcome of each call to a [`StoreMonitor`].
pub(crate) struct MonitoredStore {
    pub store: Arc<dyn Store>,
    pub clock: Arc<dyn Clock>,
    pub monitor: Arc<StoreMonitor>,
}

impl MonitoredStore {
    async fn observe<T>(
        &self,
        call: impl Future<Output = Result<T, StoreError>> + Send,
        proof: impl FnOnce(&T) -> StoreAccess,
    ) -> Result<T, StoreError> {
        let started_at = self.clock.monotonic();
        let answer = call.await;
        let now = self.clock.monotonic();
        match &answer {
            Ok(value) => self.monitor.record_success(proof(value), started_at, now),
            Err(error) => self.monitor.record_failure(error, started_at, now),
        }
        answer
    }
}

impl MonitoredStore {
    /// Runs a read, and retries it once if it fails fast. The connection may have been closed while
    /// it was idle, which should not fail a request.
    async fn read<T, F>(&self, call: impl Fn() -> F + Send + Sync) -> Result<T, StoreError>
    where
        T: Send,
        F: Future<Output = Result<T, StoreError>> + Send,
    {
        let started_at = self.clock.monotonic();
        match self.observe(call(), proves_read).await {
            Err(StoreError::Unavailable(_))
                if self.clock.monotonic().saturating_sub(started_at) < FAST_FAILURE_MAX =>
            {
                self.clock.sleep(READ_RETRY_PAUSE).await;
                self.observe(call(), proves_read).await
            }
            answer => answer,
        }
    }
}

fn proves_read<T>(_: &T) -> StoreAccess {
    StoreAccess::Read
}

#[async_trait]
impl Store for MonitoredStore {
    async fn load(
        &self,
        loads: &[LoadRequest],
    ) -> Result<(Time, Vec<Vec<Option<StoredRecord>>>), StoreError> {
        self.read(|| self.store.load(loads)).await
    }

    async fn commit(&self, commits: &[Commit]) -> Result<(Time, Vec<CommitResult>), StoreError> {
        let proof = |(_, given): &(Time, Vec<CommitResult>)| {
            let mut pairs = commits.iter().zip(given);
            match pairs.any(|(commit, answer)| {
                answer.applied && !commit.may_exceed_limit && proves_write(commit)
            }) {
                true => StoreAccess::Write,
                false => StoreAccess::Read,
            }
        };
        self.observe(self.store.commit(commits), proof).await
    }

    async fn read_events(
        &self,
        scope: &Scope,
        from: u64,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        self.read(|| self.store.read_events(scope, from, limit)).await
    }

    async fn read_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        self.read(|| self.store.read_ranges(ranges)).await
    }

    async fn poll_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        self.read(|| self.store.poll_ranges(ranges)).await
    }

    async fn count_entries(
        &self,
        indexes: &[(IndexScope, String)],
    ) -> Result<Vec<u64>, StoreError> {
        self.read(|| self.store.count_entries(indexes)).await
    }

    async fn erase(&self, task: &TaskId, limit: usize) -> Result<bool, StoreError> {
        self.observe(self.store.erase(task, limit), proves_read).await
    }

    async fn erase_remains(&self, task: &TaskId) -> Result<(), StoreError> {
        self.observe(self.store.erase_remains(task), proves_read).await
    }

    async fn read_records(&self, scope: &Scope) -> Result<Vec<(String, StoredRecord)>, StoreError> {
        self.read(|| self.store.read_records(scope)).await
    }

    async fn replace(
        &self,
        scope: &Scope,
        guard: &Guard,
        contents: &ScopeContents,
    ) -> Result<bool, StoreError> {
        self.observe(self.store.replace(scope, guard, contents), proves_read).await
    }

    /// A missing replica is not an outage of the store, so failures are not recorded.
    fn replication(&self) -> Option<&dyn Replication> {
        self.store.replication()
    }

    fn generation(&self) -> u64 {
        self.store.generation()
    }

    async fn memory_used_percent(&self) -> Option<u8> {
        self.store.memory_used_percent().await
    }

    async fn now(&self) -> Result<Time, StoreError> {
        self.read(|| self.store.now()).await
    }

    /// Not monitored, because health checks use their own connections and also run while the store
    /// is otherwise idle.
    async fn health(&self) -> Result<StoreHealth, StoreError> {
        self.store.health().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn unavailable() -> StoreError {
        StoreError::Unavailable("gone".into())
    }

    fn read_only() -> StoreError {
        StoreError::ReadOnly("full".into())
    }

    #[test]
    fn many_failed_calls_count_as_one_outage() {
        let standing = StoreMonitor::default();
        for ms in 10..20 {
            standing.record_failure(&unavailable(), at(ms), at(ms + 5));
        }
        assert_eq!(
            (standing.is_healthy(), standing.outages(), standing.failures()),
            (false, 1, 10)
        );
        standing.record_success(StoreAccess::Read, at(30), at(31));
        assert_eq!((standing.is_healthy(), standing.outages()), (true, 1));
    }

    #[test]
    fn calls_started_before_a_state_change_are_ignored() {
        let standing = StoreMonitor::default();
        standing.record_failure(&unavailable(), at(10), at(20));
        standing.record_success(StoreAccess::Write, at(15), at(21)); // predates the outage
        assert!(!standing.is_healthy());
        standing.record_success(StoreAccess::Write, at(25), at(26));
        standing.record_failure(&unavailable(), at(12), at(27)); // from the old connection
        assert_eq!((standing.is_healthy(), standing.outages()), (true, 1));
        standing.record_failure(&unavailable(), at(28), at(29));
        assert_eq!((standing.is_healthy(), standing.outages()), (false, 2));
    }

    #[test]
    fn only_a_write_ends_a_read_only_outage() {
        let standing = StoreMonitor::default();
        standing.record_failure(&read_only(), at(1), at(2));
        standing.record_success(StoreAccess::Read, at(3), at(4));
        assert!(!standing.is_healthy());
        standing.record_failure(&unavailable(), at(5), at(6)); // it gets worse: still one outage
        standing.record_failure(&read_only(), at(7), at(8));
        assert_eq!(standing.outages(), 1);
        standing.record_success(StoreAccess::Write, at(9), at(10));
        assert!(standing.is_healthy());
    }

    #[test]
    fn a_corrupt_record_is_not_an_outage() {
        let standing = StoreMonitor::default();
        standing.record_failure(&StoreError::Corrupt("bytes".into()), at(1), at(2));
        assert_eq!((standing.is_healthy(), standing.failures()), (true, 0));
    }
}
