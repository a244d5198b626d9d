//! Ensures that a process runs only one driver per parent task.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use standfast_domain::ids::{StepId, TaskId};

/// The jobs of a parent task.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Job {
    Inbox,
    Children(StepId),
    Undo,
    Collect,
}

type Work = (TaskId, Job);

/// The running jobs. The value is true if the job was requested again while it was running.
#[derive(Clone, Default)]
pub(crate) struct ActiveDrivers(Arc<Mutex<BTreeMap<Work, bool>>>);

/// Marks a job as running until it is dropped.
pub(crate) struct Driver {
    drivers: ActiveDrivers,
    work: Work,
}

impl ActiveDrivers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Work, bool>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the job for a step's child tasks or, without a step, for the task's inbox. If the job
    /// is already running, flags it to run again and returns `None`.
    pub(super) fn start(&self, task: &TaskId, step: Option<&StepId>) -> Option<Driver> {
        self.start_job(task, step.cloned().map_or(Job::Inbox, Job::Children))
    }

    /// Like [`Self::start`], for any job.
    pub(crate) fn start_job(&self, task: &TaskId, job: Job) -> Option<Driver> {
        let work = (task.clone(), job);
        let mut active = self.lock();
        if let Some(again) = active.get_mut(&work) {
            *again = true;
            return None;
        }
        active.insert(work.clone(), false);
        Some(Driver { drivers: self.clone(), work })
    }
}

impl Driver {
    /// Returns and clears the flag that is set when the job is requested again.
    pub(crate) fn is_wanted_again(&self) -> bool {
        self.drivers.lock().get_mut(&self.work).is_some_and(std::mem::take)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.drivers.lock().remove(&self.work);
    }
}
