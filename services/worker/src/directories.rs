//! The port for attempt directories, and its adapter for the local file system. Simulations use
//! another adapter, because file operations run on separate threads in a nondeterministic order.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::outcome::Artifact;
use standfast_engine::blobs::BlobStore;
use tokio_util::sync::CancellationToken;

use crate::files::{self, FilesError};

/// Manages the directories of attempts.
#[async_trait]
pub trait AttemptDirectories: Send + Sync {
    /// Returns the path of the named directory, without creating it.
    fn path_of(&self, name: &str) -> PathBuf;

    /// Creates a fresh directory with the artifacts of needed steps at `inputs/STEP/NAME`.
    /// Leftovers of a crash under that name are removed first.
    async fn make(&self, name: &str, inputs: &[(StepId, Artifact)]) -> Result<PathBuf, FilesError>;

    /// Creates a subdirectory of an attempt's directory, which is removed with it.
    async fn make_within(&self, directory: &Path, name: &str) -> Result<PathBuf, FilesError>;

    /// Stores artifacts as blobs. Blobs orphaned by a crash are deleted with their task.
    async fn save_artifacts(
        &self,
        task: &TaskId,
        directory: &Path,
        names: &[String],
    ) -> Result<Vec<Artifact>, FilesError>;

    /// Removes a directory and its log spool file. After a crash, both remain until the name is
    /// reused.
    async fn remove(&self, directory: &Path);
}

/// Returns the path of the log spool file, next to the attempt's directory.
pub(crate) fn log_spool_path(directory: &Path) -> PathBuf {
    directory.with_added_extension("log")
}

/// Directories in one folder of the local file system.
pub struct LocalDirectories {
    root: PathBuf,
    blobs: BlobStore,
}

impl LocalDirectories {
    /// Creates directories in `root`, which is itself created on first use. During an S3 outage,
    /// artifact transfers retry until they are dropped.
    pub fn new(root: PathBuf, blobs: BlobStore) -> Self {
        Self { root, blobs: blobs.retrying_until(CancellationToken::new()) }
    }

    async fn fill(
        &self,
        directory: &Path,
        inputs: &[(StepId, Artifact)],
    ) -> Result<(), FilesError> {
        if tokio::fs::try_exists(directory).await? {
            tokio::fs::remove_dir_all(directory).await?;
        }
        tokio::fs::create_dir_all(directory).await?;
        files::write_inputs(&self.blobs, directory, inputs).await
    }
}

#[async_trait]
impl AttemptDirectories for LocalDirectories {
    fn path_of(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    async fn make(&self, name: &str, inputs: &[(StepId, Artifact)]) -> Result<PathBuf, FilesError> {
        let directory = self.path_of(name);
        match self.fill(&directory, inputs).await {
            Ok(()) => Ok(directory),
            Err(error) => {
                self.remove(&directory).await;
                Err(error)
            }
        }
    }

    async fn make_within(&self, directory: &Path, name: &str) -> Result<PathBuf, FilesError> {
        let within = directory.join(name);
        tokio::fs::create_dir_all(&within).await?;
        Ok(within)
    }

    async fn save_artifacts(
        &self,
        task: &TaskId,
        directory: &Path,
        names: &[String],
    ) -> Result<Vec<Artifact>, FilesError> {
        files::save_artifacts(&self.blobs, task, directory, names).await
    }

    async fn remove(&self, directory: &Path) {
        // The spool file may never have been created.
        let _ = tokio::fs::remove_file(log_spool_path(directory)).await;
        match tokio::fs::remove_dir_all(directory).await {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::debug!(directory = %directory.display(), %error, "cleanup failed");
            }
            Ok(()) | Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_whose_ids_differ_only_after_a_dot_have_their_own_spool_files() {
        let spool = log_spool_path(Path::new("/w/task-build.linux-1"));
        assert_eq!(spool, Path::new("/w/task-build.linux-1.log"));
    }
}
