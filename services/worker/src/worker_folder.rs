//! A worker's folder for attempt directories, and the cleanup of folders left by killed workers.
//!
//! ```text
//! ROOT/WORKER.lock   locked while the worker runs; the kernel releases it at exit
//! ROOT/WORKER/       the attempts of that worker
//! ```
//!
//! A folder whose lock is free has no owner and is removed. The worker's announcement cannot prove
//! this, because it also expires while the worker is disconnected from the store. The lock file is
//! created before the folder and removed after it.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use standfast_domain::ids::WorkerId;

const LOCK: &str = "lock";

/// A worker's folder, which is removed on drop.
#[derive(Debug)]
pub(crate) struct WorkerFolder {
    path: PathBuf,
    /// Kept open, because closing the file releases the lock.
    _lock: File,
}

impl WorkerFolder {
    /// Creates a worker's folder and removes those of dead workers. Their orphaned processes must
    /// have been terminated first.
    pub fn open(root: &Path, worker: &WorkerId) -> io::Result<Self> {
        std::fs::create_dir_all(root)?;
        remove_leftovers(root);
        let path = root.join(worker.as_str());
        let lock = own_lock(&lock_of(&path))?;
        std::fs::create_dir_all(&path)?;
        Ok(Self { path, _lock: lock })
    }

    /// Returns the parent directory of the attempt directories.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for WorkerFolder {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

fn lock_of(folder: &Path) -> PathBuf {
    folder.with_added_extension(LOCK)
}

/// Creates and locks the lock file. Retries because another starting worker may mistake it for a
/// leftover and remove it.
fn own_lock(path: &Path) -> io::Result<File> {
    loop {
        let file = File::create(path)?;
        match file.try_lock() {
            Ok(()) if path.exists() => return Ok(file),
            Ok(()) | Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
}

fn remove_leftovers(root: &Path) {
    let Ok(entries) = std::fs::read_dir(root) else { return };
    for path in entries.flatten().map(|entry| entry.path()) {
        if path.extension().is_none_or(|extension| extension != LOCK) {
            continue;
        }
        let Ok(lock) = File::open(&path) else { continue };
        match lock.try_lock() {
            Ok(()) => remove(&path.with_extension("")),
            Err(TryLockError::WouldBlock) => {} // its worker is still running
            Err(TryLockError::Error(error)) => {
                tracing::debug!(path = %path.display(), %error, "failed to check a directory lock");
            }
        }
    }
}

/// Removes a folder and then its lock file. If that fails, the next worker to start retries.
fn remove(folder: &Path) {
    let gone = match std::fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => std::fs::remove_file(lock_of(folder)),
    };
    if let Err(error) = gone {
        tracing::warn!(folder = %folder.display(), %error, "failed to remove a directory");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker(name: &str) -> WorkerId {
        WorkerId::new(name).unwrap()
    }

    fn names(root: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(root).unwrap();
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn only_the_folders_of_dead_workers_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let live = WorkerFolder::open(root.path(), &worker("live")).unwrap();
        std::fs::write(live.path().join("a"), "x").unwrap();
        // A killed process runs no destructors, but the kernel releases its lock.
        std::fs::write(root.path().join("killed.lock"), "").unwrap();
        std::fs::create_dir_all(root.path().join("killed/task-step-1/inputs")).unwrap();
        std::fs::create_dir_all(root.path().join("not-ours")).unwrap();
        let next = WorkerFolder::open(root.path(), &worker("next")).unwrap();
        let all = ["live", "live.lock", "next", "next.lock", "not-ours"];
        assert_eq!(names(root.path()), all);
        assert!(live.path().join("a").exists());
        drop((live, next));
        assert_eq!(names(root.path()), ["not-ours"]);
    }
}
