//! Deletes a task: its header, child tasks, ledger entries, blobs, records and then its events.
//!
//! A task ceases to exist in one commit that guards and removes its header, so a rewind either wins
//! or finds no task. Until the rest is gone, the store rejects a new task with the same ID. Every
//! step can be repeated, and none needs memory in the store.

use std::io;
use std::path::Path;

use async_recursion::async_recursion as boxed;
use futures::{StreamExt, TryStreamExt};
use standfast_domain::commit::{Commit, CommitId, IndexChange, Scope};
use standfast_domain::ids::TaskId;
use standfast_domain::state::index::entries;
use standfast_domain::state::record::{Header, Key, Record};
use standfast_domain::time::Time;

use crate::blobs::{BlobError, BlobStore};
use crate::ports::StoreError;
use crate::{Engine, EngineError};

/// Child tasks that are deleted concurrently: each takes several round trips.
const CONCURRENCY: usize = 64;

/// Deletes tasks.
#[derive(Clone, Copy)]
pub struct TaskRemover<'a> {
    pub engine: &'a Engine,
    pub blobs: &'a BlobStore,
    /// The directory with a folder of exported artifacts for each task, if there is one.
    pub artifacts: Option<&'a Path>,
}

impl TaskRemover<'_> {
    /// Reads a task's header and its version.
    #[boxed]
    pub async fn read_header(
        &self,
        task: &TaskId,
    ) -> Result<Option<(Header, CommitId)>, EngineError> {
        Ok(match self.engine.load_record(task, &Key::Header).await? {
            Some((Record::Header(header), version)) => Some((header, version)),
            _ => None,
        })
    }

    /// Removes a header and the task's index entries except its removal timer, and applies
    /// `timers`. Returns false if the task has changed.
    #[boxed]
    pub async fn remove_header(
        &self,
        task: &TaskId,
        header: Header,
        version: CommitId,
        timers: Vec<IndexChange>,
    ) -> Result<bool, EngineError> {
        let once_keys = self.engine.detach_once_keys(task).await?;
        let indexed: &[Key] = match header.is_child {
            true => &[Key::Owner, Key::Notice],
            false => &[Key::Meta, Key::Listing, Key::Owner],
        };
        let mut stale =
            entries(task, &Key::Header, &Record::Header(Header { remove_at: None, ..header }));
        let records = self.engine.read_summaries(std::slice::from_ref(task), indexed).await?;
        for (key, record) in records.iter().flatten() {
            stale.extend(entries(task, key, record));
        }
        let commit = self.engine.new_commit(Scope::Task(task.clone()));
        let commit = Commit { may_exceed_limit: true, ..commit }
            .guard(Key::Header.field(), Some(version))
            .remove(Key::Header.field())
            .change_indexes(stale.into_iter().map(IndexChange::remove).chain(timers));
        let is_removed = self.engine.commit_raw(commit).await?;
        if is_removed {
            self.engine.unindex_once_keys(task, &once_keys).await?;
        }
        Ok(is_removed)
    }

    /// Deletes the descendants of a task that was deleted at `deleted_at`, deepest first.
    #[boxed]
    pub async fn remove_children(
        &self,
        task: &TaskId,
        deleted_at: Time,
    ) -> Result<(), EngineError> {
        self.remove_below(task, task, deleted_at).await
    }

    #[boxed]
    async fn remove_below(
        &self,
        task: &TaskId,
        root: &TaskId,
        deleted_at: Time,
    ) -> Result<(), EngineError> {
        let children = self.engine.all_child_tasks(task).await?;
        let removals = children.into_iter().map(|child| self.remove_child(child, root, deleted_at));
        futures::stream::iter(removals).buffer_unordered(CONCURRENCY).try_collect().await
    }

    async fn remove_child(
        &self,
        task: TaskId,
        root: &TaskId,
        deleted_at: Time,
    ) -> Result<(), EngineError> {
        while let Some((header, version)) = self.read_header(&task).await? {
            // A new task may have the root's ID. Time alone cannot tell, because clocks go back.
            let is_new = header.created_at > deleted_at && self.read_header(root).await?.is_some();
            if !header.is_child || is_new {
                return Ok(());
            }
            if header.children > 0 {
                self.remove_below(&task, root, deleted_at).await?;
            }
            if self.remove_header(&task, header, version, Vec::new()).await? {
                break;
            }
        }
        self.erase_remains(&task).await
    }

    /// Deletes blobs, exported artifacts, records and events, unless a task exists under this ID.
    #[boxed]
    pub async fn erase_remains(&self, task: &TaskId) -> Result<(), EngineError> {
        let Some(is_archived) = self.engine.is_deleted_stub(task).await? else { return Ok(()) };
        if is_archived {
            // A failover must not bring back a stub whose archive is gone.
            self.engine.store().replicate().await?;
        }
        self.engine.release_entries(task).await?;
        self.blobs.remove_task(task).await.map_err(StoreError::from)?;
        self.remove_files(task).await.map_err(|error| StoreError::from(BlobError::from(error)))?;
        Ok(self.engine.store().erase_remains(task).await?)
    }

    async fn remove_files(&self, task: &TaskId) -> io::Result<()> {
        let Some(artifacts) = self.artifacts else { return Ok(()) };
        match tokio::fs::remove_dir_all(artifacts.join(task.as_str())).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}
