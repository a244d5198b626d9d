//! The store for one process: one file, `standfast.redb`, in a directory of its own.
//!
//! A file `standfast.lock` beside it is locked for as long as the store lives, so a second
//! process is refused ([`RedbOpenError::Locked`]) even in the moment when the database is reopened
//! after an I/O error.
//!
//! Writing: one thread takes all calls that wait and makes one transaction of them
//! (`writer`), synced to disk before anyone is answered: the sync is nearly all of the cost.
//! Reading: a page may have to come from disk, so loads run on one thread (`reader`), and longer
//! reads on Tokio's blocking pool.
//!
//! Time is the later of the system's and the latest given, which each transaction stores.

mod file;
mod read;
mod reader;
mod snapshot;
mod tables;
mod writer;

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use standfast_domain::commit::{Commit, CommitResult, Guard, IndexScope, Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::time::{Span, Time};
use standfast_ports::{
    BATCH_MAX, IndexRange, Inventory, ListableStore, LoadRequest, ScopeContents, Store, StoreError,
    StoreHealth,
};

use self::file::DatabaseFile;
use self::reader::ReaderThread;
use self::writer::{WriteJob, WriterThread};
use crate::limits;

/// How far the system's clock may lag behind the latest time given before health says so.
const CLOCK_LAG_MAX: Span = Span::from_secs(5);

/// Why a directory could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum RedbOpenError {
    /// Another process holds the directory; only one may.
    #[error("open {}: another process is using it; stop that process first", .0.display())]
    Locked(PathBuf),
    /// The file system said no.
    #[error("open {}: {source}", path.display())]
    Io {
        /// What was opened.
        path: PathBuf,
        /// Why it failed.
        source: std::io::Error,
    },
    /// The file is not one of ours, or damaged: restore a copy.
    #[error("open {}: {reason}", path.display())]
    Corrupt {
        /// What was opened.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A newer version wrote the file: use that version.
    #[error("open {}: format {found} is newer than the supported format {known}", path.display())]
    Newer {
        /// What was opened.
        path: PathBuf,
        /// The format found.
        found: u64,
        /// The newest format known here.
        known: u64,
    },
}

/// The time that never goes back.
struct MonotonicTime {
    /// In milliseconds.
    given: AtomicI64,
    /// The system's clock; tests give another.
    system: Box<dyn Fn() -> Time + Send + Sync>,
}

impl MonotonicTime {
    fn now(&self) -> Time {
        let system = (self.system)();
        Time(system.0.max(self.given.fetch_max(system.0, Ordering::AcqRel)))
    }
}

fn system_time() -> Time {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// Keeps everything in one file. Methods need a tokio runtime; dropping the store waits for the
/// transaction under way and frees the directory.
pub struct RedbStore {
    path: PathBuf,
    file: Arc<DatabaseFile>,
    latest: Arc<MonotonicTime>,
    reader: ReaderThread,
    writer: WriterThread,
}

impl RedbStore {
    /// Opens a directory, making it and the file where they are missing. Blocks: after a crash
    /// the file is checked, which takes about as long as reading it.
    pub fn open(directory: &Path) -> Result<Self, RedbOpenError> {
        let path = directory.join("standfast.redb");
        Self::build(path.clone(), DatabaseFile::open(directory, path)?, Box::new(system_time))
    }

    fn build(
        path: PathBuf,
        file: DatabaseFile,
        system: Box<dyn Fn() -> Time + Send + Sync>,
    ) -> Result<Self, RedbOpenError> {
        let io = |source| RedbOpenError::Io { path: path.clone(), source };
        let stored = file.run(read::latest).map_err(|error| io(std::io::Error::other(error)))?;
        let file = Arc::new(file);
        let latest = Arc::new(MonotonicTime { given: AtomicI64::new(stored.0), system });
        let writer = WriterThread::start(Arc::clone(&file), Arc::clone(&latest)).map_err(io)?;
        let reader = ReaderThread::start(Arc::clone(&file)).map_err(io)?;
        Ok(Self { path, file, latest, reader, writer })
    }

    /// Copies everything into an empty store, while writes continue.
    pub async fn snapshot(&self, target: &Self) -> Result<(), StoreError> {
        let target = Arc::clone(&target.file);
        self.read(move |source| Ok(target.run(|target| snapshot::copy(source, target)))).await?
    }

    async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&::redb::Database) -> Result<T, ::redb::Error> + Send + 'static,
    ) -> Result<T, StoreError> {
        let file = Arc::clone(&self.file);
        tokio::task::spawn_blocking(move || file.run(work)).await.map_err(|error| {
            StoreError::Unavailable(format!("the read was interrupted: {error}"))
        })?
    }
}

impl Drop for RedbStore {
    fn drop(&mut self) {
        self.writer.stop();
        self.file.close();
    }
}

#[async_trait]
impl Store for RedbStore {
    async fn load(
        &self,
        loads: &[LoadRequest],
    ) -> Result<(Time, Vec<Vec<Option<StoredRecord>>>), StoreError> {
        limits::check_loads(loads);
        let records = self.reader.load(loads).await?;
        Ok((self.latest.now(), tables::decode_all(records)?))
    }

    async fn commit(&self, commits: &[Commit]) -> Result<(Time, Vec<CommitResult>), StoreError> {
        limits::check_commits(commits);
        let commits = commits.to_vec();
        self.writer.run_job(|reply| WriteJob::Commit { commits, reply }).await
    }

    async fn read_events(
        &self,
        scope: &Scope,
        from: u64,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        limits::check_size("events read", limit);
        let scope = scope.clone();
        self.read(move |database| read::events(database, &scope, from, limit)).await
    }

    async fn read_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        limits::check_ranges(ranges);
        let ranges = ranges.to_vec();
        self.read(move |database| read::ranges(database, &ranges)).await
    }

    async fn count_entries(
        &self,
        indexes: &[(IndexScope, String)],
    ) -> Result<Vec<u64>, StoreError> {
        let indexes = indexes.to_vec();
        self.read(move |database| read::counts(database, &indexes)).await
    }

    async fn erase(&self, task: &TaskId, limit: usize) -> Result<bool, StoreError> {
        limits::check_size("records and events erased", limit);
        let task = task.clone();
        self.writer
            .run_job(|reply| WriteJob::Erase { task, limit, only_remains: false, reply })
            .await
    }

    async fn erase_remains(&self, task: &TaskId) -> Result<(), StoreError> {
        let (limit, only_remains) = (BATCH_MAX, true);
        let job = |reply| WriteJob::Erase { task: task.clone(), limit, only_remains, reply };
        while self.writer.run_job(job).await? {}
        Ok(())
    }

    async fn read_records(&self, scope: &Scope) -> Result<Vec<(String, StoredRecord)>, StoreError> {
        let scope = scope.clone();
        let stored = self.read(move |database| read::all_records(database, &scope)).await?;
        stored.into_iter().map(|(field, record)| Ok((field, tables::decode(record)?))).collect()
    }

    async fn replace(
        &self,
        scope: &Scope,
        guard: &Guard,
        contents: &ScopeContents,
    ) -> Result<bool, StoreError> {
        let replacement = Box::new((scope.clone(), guard.clone(), contents.clone()));
        self.writer.run_job(|reply| WriteJob::Replace { replacement, reply }).await
    }

    async fn now(&self) -> Result<Time, StoreError> {
        self.read(read::latest).await?;
        Ok(self.latest.now())
    }

    async fn health(&self) -> Result<StoreHealth, StoreError> {
        self.now().await?;
        let mut health = StoreHealth {
            product: format!("redb {}", self.path.display()),
            ..StoreHealth::default()
        };
        let lag = self.latest.now().since((self.latest.system)());
        if lag > CLOCK_LAG_MAX {
            health.warnings.push(format!(
                "the system clock is {} s behind the last recorded time, which delays timers; \
                 correct the clock",
                lag.0 / 1_000
            ));
        }
        Ok(health)
    }
}

#[async_trait]
impl ListableStore for RedbStore {
    async fn inventory(&self) -> Result<Inventory, StoreError> {
        let (scopes, indexes) = self.read(read::names).await?;
        let index = |(home, index): (String, String)| {
            Ok((tables::parse_scope(&home)?.index_scope(), index))
        };
        Ok(Inventory {
            scopes: scopes
                .iter()
                .map(|name| tables::parse_scope(name))
                .collect::<Result<_, _>>()?,
            indexes: indexes.into_iter().map(index).collect::<Result<_, StoreError>>()?,
        })
    }
}
