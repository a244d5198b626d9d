//! The open database, and its reopening.
//!
//! After an I/O error redb refuses everything until the database is opened again, which also
//! checks the file and drops what was half written. So an error here marks the database as
//! failed, and the next call opens it anew, at most once a second: a disk that was full heals
//! without a restart.

use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use ::redb::{Database, DatabaseError, Durability, Error, WriteTransaction};
use standfast_ports::StoreError;
use standfast_ports::disk::sync_folder;

use super::RedbOpenError;
use super::tables::{self, FORMAT};

/// Bytes of redb's page cache: the embedded mode shares its machine with other work.
const CACHE_BYTES: usize = 64 << 20;
/// The least time between two attempts to reopen, since each may read the whole file.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);

type DatabaseOpener = Box<dyn Fn() -> Result<Database, RedbOpenError> + Send + Sync>;

enum DatabaseState {
    Open(Database),
    /// The database must be opened before it can be used; when that last failed, and how.
    Failed(Option<(Instant, StoreError)>),
    Closed,
}

/// The database, for as long as the store lives.
pub(super) struct DatabaseFile {
    state: RwLock<DatabaseState>,
    opener: DatabaseOpener,
    /// Held until the database is closed.
    lock: Mutex<Option<std::fs::File>>,
}

impl DatabaseFile {
    /// Locks the directory and opens the database in it.
    pub(super) fn open(directory: &Path, path: PathBuf) -> Result<Self, RedbOpenError> {
        let lock = lock(directory)?;
        Self::with_opener(Some(lock), Box::new(move || open_database(&path)))
    }

    pub(super) fn with_opener(
        lock: Option<std::fs::File>,
        opener: DatabaseOpener,
    ) -> Result<Self, RedbOpenError> {
        let state = RwLock::new(DatabaseState::Open(opener()?));
        Ok(Self { state, opener, lock: Mutex::new(lock) })
    }

    /// Runs work on the database, opening it first if it failed earlier.
    pub(super) fn run<T>(
        &self,
        work: impl FnOnce(&Database) -> Result<T, Error>,
    ) -> Result<T, StoreError> {
        self.reopen_if_failed()?;
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        let database = match &*state {
            DatabaseState::Open(database) => database,
            DatabaseState::Failed(_) => {
                return Err(StoreError::Unavailable("the database failed recently".into()));
            }
            DatabaseState::Closed => {
                return Err(StoreError::Unavailable("the database is closed".into()));
            }
        };
        let result = catch_unwind(AssertUnwindSafe(|| work(database)));
        drop(state);
        let (error, reopen) = match result {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => classify_error(error),
            Err(_) => (StoreError::Corrupt("redb panicked while accessing its file".into()), true),
        };
        if reopen {
            tracing::warn!(%error, "reopening the database after an error");
            *self.state.write().unwrap_or_else(PoisonError::into_inner) =
                DatabaseState::Failed(None);
        }
        Err(error)
    }

    /// Waits for work under way, closes the database and frees the directory.
    pub(super) fn close(&self) {
        *self.state.write().unwrap_or_else(PoisonError::into_inner) = DatabaseState::Closed;
        self.lock.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    fn reopen_if_failed(&self) -> Result<(), StoreError> {
        let failed = |state: &DatabaseState| matches!(state, DatabaseState::Failed(_));
        if !failed(&self.state.read().unwrap_or_else(PoisonError::into_inner)) {
            return Ok(());
        }
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        let DatabaseState::Failed(last) = &*state else {
            return Ok(());
        };
        if let Some((at, error)) = last
            && at.elapsed() < REOPEN_PAUSE
        {
            return Err(error.clone());
        }
        match (self.opener)() {
            Ok(database) => {
                *state = DatabaseState::Open(database);
                Ok(())
            }
            Err(error) => {
                let error = match &error {
                    RedbOpenError::Io { source, .. } => classify_io_error(source),
                    RedbOpenError::Locked(_) => StoreError::Unavailable(error.to_string()),
                    RedbOpenError::Corrupt { .. } | RedbOpenError::Newer { .. } => {
                        StoreError::Corrupt(error.to_string())
                    }
                };
                *state = DatabaseState::Failed(Some((Instant::now(), error.clone())));
                Err(error)
            }
        }
    }
}

fn lock(directory: &Path) -> Result<std::fs::File, RedbOpenError> {
    let path = directory.join("standfast.lock");
    let io = |source| RedbOpenError::Io { path: path.clone(), source };
    std::fs::create_dir_all(directory).map_err(io)?;
    let options = std::fs::File::options().write(true).create(true).truncate(false).to_owned();
    let file = options.open(&path).map_err(io)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => Err(RedbOpenError::Locked(directory.to_owned())),
        Err(std::fs::TryLockError::Error(source)) => Err(io(source)),
    }
}

fn open_database(path: &Path) -> Result<Database, RedbOpenError> {
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_BYTES);
    let io = |source| RedbOpenError::Io { path: path.to_owned(), source };
    if path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        // redb cannot open a file whose creation was interrupted, so it gets its name afterwards.
        let partial = path.with_extension("redb.new");
        std::fs::File::create(&partial).map_err(io)?;
        drop(open_prepared(&partial, || builder.create(&partial))?);
        std::fs::rename(&partial, path).map_err(io)?;
    }
    let database = open_prepared(path, || builder.create(path))?;
    // The file may be new: without its folder's sync a crash of the machine can lose it whole.
    let whole = path.canonicalize();
    let synced = whole.and_then(|path| sync_folder(path.parent().unwrap_or(&path)));
    synced.map_err(io)?;
    Ok(database)
}

/// Opens a database, makes its tables and checks its format. redb may panic over a file that
/// someone else changed; that is damage, not a reason to end the process.
pub(super) fn open_prepared(
    path: &Path,
    open: impl FnOnce() -> Result<Database, DatabaseError>,
) -> Result<Database, RedbOpenError> {
    let result = catch_unwind(AssertUnwindSafe(|| {
        let database = open()?;
        let transaction = begin_write(&database)?;
        let found = tables::prepare(&transaction)?;
        if found == Some(FORMAT) {
            transaction.commit()?;
        } else {
            transaction.abort()?;
        }
        Ok((database, found))
    }));
    let path = path.to_owned();
    let corrupt =
        |reason: &str| RedbOpenError::Corrupt { path: path.clone(), reason: reason.into() };
    match result {
        Ok(Ok((database, Some(FORMAT)))) => Ok(database),
        Ok(Ok((_, Some(found)))) if found > FORMAT => {
            Err(RedbOpenError::Newer { path, found, known: FORMAT })
        }
        Ok(Ok(_)) => Err(corrupt("it is a redb file, but not a Standfast database")),
        Ok(Err(Error::DatabaseAlreadyOpen | Error::LockProtocolMismatch)) => {
            Err(RedbOpenError::Locked(path))
        }
        Ok(Err(Error::Io(source))) if source.kind() != ErrorKind::InvalidData => {
            Err(RedbOpenError::Io { path, source })
        }
        Ok(Err(error)) => Err(corrupt(&error.to_string())),
        Err(_) => Err(corrupt("the file is damaged (redb panicked)")),
    }
}

/// Begins a transaction that is on disk once it is committed.
pub(super) fn begin_write(database: &Database) -> Result<WriteTransaction, Error> {
    let mut transaction = database.begin_write()?;
    transaction.set_durability(Durability::Immediate)?;
    Ok(transaction)
}

/// Says what an error means, and whether the database must be opened anew.
fn classify_error(error: Error) -> (StoreError, bool) {
    match error {
        Error::Io(source) => (classify_io_error(&source), true),
        Error::PreviousIo | Error::DatabaseClosed => {
            (StoreError::Unavailable(error.to_string()), true)
        }
        Error::ValueTooLarge(_) => (StoreError::ReadOnly(error.to_string()), false),
        other => (StoreError::Corrupt(other.to_string()), false),
    }
}

fn classify_io_error(source: &std::io::Error) -> StoreError {
    match source.kind() {
        ErrorKind::StorageFull
        | ErrorKind::QuotaExceeded
        | ErrorKind::ReadOnlyFilesystem
        | ErrorKind::FileTooLarge
        | ErrorKind::PermissionDenied => StoreError::ReadOnly(source.to_string()),
        _ => StoreError::Unavailable(source.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use ::redb::StorageError;

    use super::*;

    #[test]
    fn a_disk_without_room_is_told_from_one_that_fails() {
        let full = Error::Io(std::io::Error::from(ErrorKind::StorageFull));
        assert!(matches!(classify_error(full), (StoreError::ReadOnly(_), true)));
        let broken = Error::Io(std::io::Error::other("broken"));
        assert!(matches!(classify_error(broken), (StoreError::Unavailable(_), true)));
        let damaged = Error::from(StorageError::Corrupted("x".into()));
        assert!(matches!(classify_error(damaged), (StoreError::Corrupt(_), false)));
    }
}
