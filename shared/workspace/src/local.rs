//! A worker's local directories.
//!
//! A directory belongs to one attempt at a time, and is reused only after a successful one. A
//! failed attempt may have left processes behind, so its directory's path is never used again.

mod index;
mod restore;

use std::collections::VecDeque;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{Seek, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use self::index::Index;
use crate::digest::Digest;
use crate::error::Error;

/// Directories that are kept between steps. Each can hold a whole workspace.
const IDLE_DIRECTORIES_MAX: usize = 8;

/// The directories of the tasks that a worker ran last. Dropping it deletes them.
#[derive(Debug)]
pub struct Cache {
    folder: PathBuf,
    /// The least recently used directory comes first.
    idle: Mutex<VecDeque<Workspace>>,
}

/// A task's directory, reserved for one attempt. Dropping it deletes the directory.
#[derive(Debug)]
pub struct Workspace {
    task: String,
    path: PathBuf,
    /// The snapshot that `index` describes.
    snapshot: Option<Digest>,
    index: Index,
}

impl Cache {
    /// Keeps directories in `folder`, which is created when it is first needed.
    pub fn new(folder: PathBuf) -> Self {
        Self { folder, idle: Mutex::default() }
    }

    /// Returns a directory with exactly the files of a snapshot.
    ///
    /// Unless the directory is cached, `fetch(from, to, out)` must write the missing changes.
    pub fn open(
        &self,
        task: &str,
        snapshot: Option<Digest>,
        mut fetch: impl FnMut(Option<Digest>, Digest, &mut dyn Write) -> Result<(), Error>,
    ) -> Result<Workspace, Error> {
        let cached = take(&mut self.idle(), task);
        if let Some(mut workspace) = cached.filter(Workspace::is_unchanged) {
            let is_current = workspace.snapshot == snapshot;
            // Whatever prevents an update, such as a read-only directory, a new directory avoids.
            if is_current || snapshot.is_some_and(|to| workspace.update(to, &mut fetch).is_ok()) {
                return Ok(workspace);
            }
        }
        let mut workspace = self.create(task)?;
        if let Some(to) = snapshot {
            workspace.update(to, &mut fetch)?;
        }
        Ok(workspace)
    }

    /// Caches the directory of a successful attempt, whose changes resulted in `snapshot`.
    pub fn keep(&self, mut workspace: Workspace, snapshot: Option<Digest>) {
        workspace.snapshot = snapshot;
        let mut idle = self.idle();
        let replaced = take(&mut idle, &workspace.task);
        idle.push_back(workspace);
        let evicted = (idle.len() > IDLE_DIRECTORIES_MAX).then(|| idle.pop_front());
        drop(idle); // Deleting is slow.
        drop((replaced, evicted));
    }

    fn create(&self, task: &str) -> Result<Workspace, Error> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.folder)?;
        let directory = tempfile::Builder::new()
            .prefix("")
            .rand_bytes(10)
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(self.folder.canonicalize()?)?;
        let (task, path) = (task.to_owned(), directory.keep());
        Ok(Workspace { task, path, snapshot: None, index: Index::default() })
    }

    fn idle(&self) -> MutexGuard<'_, VecDeque<Workspace>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn take(idle: &mut VecDeque<Workspace>, task: &str) -> Option<Workspace> {
    idle.remove(idle.iter().position(|workspace| workspace.task == task)?)
}

impl Workspace {
    /// Returns the directory's absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the change stream since the directory was opened, or `None` if nothing changed.
    ///
    /// Call this once, and then [`Cache::keep`] if the upload succeeded.
    pub fn changes(&mut self) -> Result<Option<File>, Error> {
        let current = Index::scan(&self.path)?;
        if current == self.index {
            return Ok(None);
        }
        let mut spool = self.spool()?;
        index::wait_for_tick(&spool)?;
        current.write_changes(&self.index, &self.path, &mut spool)?;
        spool.rewind()?;
        self.index = current;
        Ok(Some(spool))
    }

    fn is_unchanged(&self) -> bool {
        Index::scan(&self.path).is_ok_and(|current| current == self.index)
    }

    fn update(
        &mut self,
        to: Digest,
        fetch: &mut impl FnMut(Option<Digest>, Digest, &mut dyn Write) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut spool = self.spool()?;
        fetch(self.snapshot, to, &mut spool)?;
        spool.rewind()?;
        restore::restore(&self.path, &spool)?;
        self.index = Index::scan(&self.path)?;
        self.snapshot = Some(to);
        Ok(index::wait_for_tick(&spool)?)
    }

    /// Returns an unnamed file on the directory's file system.
    fn spool(&self) -> Result<File, Error> {
        Ok(tempfile::tempfile_in(self.path.parent().unwrap_or(&self.path))?)
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        if fs::remove_dir_all(&self.path).is_err() {
            make_writable(&self.path);
            // What still remains goes with the cache's folder.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

/// Some tools, such as Go, create read-only directories, whose entries cannot be removed.
fn make_writable(top: &Path) {
    let mut pending = vec![top.to_owned()];
    while let Some(path) = pending.pop() {
        if path.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
            let _ = fs::set_permissions(&path, Permissions::from_mode(0o700));
            pending.extend(fs::read_dir(&path).into_iter().flatten().flatten().map(|it| it.path()));
        }
    }
}
