//! Keeps what a process has read in order to mask responses.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use standfast_domain::ids::TaskId;
use standfast_domain::masking::SensitiveData;
use standfast_domain::plan::sensitive::DeclaredNames;
use standfast_domain::queries::sensitive::PastFailure;
use standfast_domain::time::Time;

/// The tasks whose data a process keeps. The cache is cleared when it is full.
const TASKS_MAX: usize = 2_048;

#[derive(Default)]
pub(crate) struct SensitiveCache {
    tasks: Mutex<BTreeMap<TaskId, Arc<CachedTask>>>,
    /// The names, with the monotonic time at which they were read.
    declared: Mutex<Option<(Duration, Arc<DeclaredNames>)>>,
}

/// A task's sensitive data, and what it was derived from.
pub(crate) struct CachedTask {
    pub data: SensitiveData,
    pub created_at: Time,
    /// The hash of its last event.
    pub hash: String,
    pub declared: Arc<DeclaredNames>,
    /// Whether it or a descendant was marked as sensitive.
    pub is_marked: bool,
    pub history: FailureHistory,
}

/// The failures among a task's first events.
#[derive(Clone, Default)]
pub(crate) struct FailureHistory {
    pub events: u64,
    pub failures: Vec<PastFailure>,
}

impl SensitiveCache {
    pub fn task(&self, task: &TaskId) -> Option<Arc<CachedTask>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).get(task).cloned()
    }

    pub fn keep(&self, task: TaskId, found: Arc<CachedTask>) {
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        if tasks.len() >= TASKS_MAX {
            tasks.clear();
        }
        tasks.insert(task, found);
    }

    pub fn declared(&self) -> MutexGuard<'_, Option<(Duration, Arc<DeclaredNames>)>> {
        self.declared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
