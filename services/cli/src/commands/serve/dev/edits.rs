//! Decides when file changes restart the worker, and tells the user why.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep_until};

use super::file_watcher;
use super::loop_guard::{self, LoopGuard, Verdict};
use super::sources::{Change, Selection};
use crate::failure::CliError;
use crate::{output, text};

/// The file changes since the worker last started.
pub struct Edits {
    batches: Option<UnboundedReceiver<Vec<Change>>>,
    root: PathBuf,
    guard: LoopGuard,
    /// Files that keep changing, and when they count as quiet.
    deferred: BTreeMap<Option<PathBuf>, (Instant, PathBuf)>,
    /// Files that were reported as ignored.
    ignored: BTreeSet<Option<PathBuf>>,
}

impl Edits {
    /// Starts watching the selected files, if any.
    pub async fn watch(selection: Option<Selection>) -> Result<Self, CliError> {
        let (root, batches) = match selection {
            Some(selection) => {
                (selection.root.clone(), Some(file_watcher::watch(selection).await?))
            }
            None => (PathBuf::new(), None),
        };
        Ok(Self {
            batches,
            root,
            guard: LoopGuard::default(),
            deferred: BTreeMap::new(),
            ignored: BTreeSet::new(),
        })
    }

    /// Discards earlier changes, because the new process will load them.
    pub fn worker_starts(&mut self) {
        while self.batches.as_mut().is_some_and(|batches| batches.try_recv().is_ok()) {}
        self.deferred.clear();
        self.ignored.clear();
        self.guard.worker_starts(Instant::now());
    }

    /// Returns whether any files are watched.
    pub fn is_watching(&self) -> bool {
        self.batches.is_some()
    }

    /// Waits for a change that calls for a restart. Cancel safe.
    pub async fn require_restart(&mut self) {
        let path = loop {
            let Some(batches) = &mut self.batches else { return std::future::pending().await };
            let due = self.deferred.values().min();
            let batch = match due {
                Some((at, path)) => tokio::select! {
                    batch = batches.recv() => batch,
                    () = sleep_until(*at) => break path.clone(),
                },
                None => batches.recv().await,
            };
            match batch {
                Some(batch) => {
                    if let Some(path) = self.judge(batch) {
                        break path;
                    }
                }
                None => self.batches = None,
            }
        };
        output::note(&format!("{} changed; restarting the worker", self.name(&path)));
    }

    /// Returns the first file of a batch that calls for an immediate restart.
    fn judge(&mut self, batch: Vec<Change>) -> Option<PathBuf> {
        let mut cause = None;
        for change in batch {
            let name = self.name(&change.path);
            match self.guard.judge(&change, Instant::now()) {
                Verdict::Restart => cause = cause.or(Some(change.path)),
                Verdict::Defer(until) => {
                    if self.deferred.is_empty() {
                        output::note(&format!("{name} keeps changing; restarting when it stops"));
                    }
                    self.deferred.insert(loop_guard::key(&change), (until, change.path));
                }
                Verdict::Ignore => {
                    if self.ignored.insert(loop_guard::key(&change)) {
                        output::note(&format!(
                            "not restarting for {name}, which changes after every start; if the \
                             worker writes it, exclude it with --ignore"
                        ));
                    }
                }
            }
        }
        cause
    }

    fn name(&self, path: &Path) -> String {
        text::plain(&path.strip_prefix(&self.root).unwrap_or(path).to_string_lossy())
    }
}
