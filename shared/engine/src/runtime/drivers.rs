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

/// Marks a job as running until it finishes or is dropped.
pub(crate) struct Driver {
    drivers: ActiveDrivers,
    work: Work,
    is_finished: bool,
}

impl ActiveDrivers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Work, bool>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the job for a step's child tasks or, without a step, for the task's inbox. If the job
    /// is already running, flags it to run again and returns `None`.
    pub(crate) fn start(&self, task: &TaskId, step: Option<&StepId>) -> Option<Driver> {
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
        Some(Driver { drivers: self.clone(), work, is_finished: false })
    }
}

impl Driver {
    /// Ends the job, unless it has been requested again since the last call. This is atomic, so a
    /// concurrent request either repeats the job or starts a new one.
    pub(crate) fn try_finish(&mut self) -> bool {
        let mut active = self.drivers.lock();
        if !self.is_finished && !active.get_mut(&self.work).is_some_and(std::mem::take) {
            active.remove(&self.work);
            self.is_finished = true;
        }
        self.is_finished
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if !self.is_finished {
            self.drivers.lock().remove(&self.work);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_repeats_the_running_job_or_starts_a_new_one() {
        let (drivers, task) =
            (ActiveDrivers::default(), TaskId::parse("t07-4k9v2mq8r5x1c").unwrap());
        let mut first = drivers.start(&task, None).unwrap();
        assert!(drivers.start(&task, None).is_none());
        assert!(!first.try_finish());
        assert!(first.try_finish());

        let mut second = drivers.start(&task, None).unwrap();
        drop(first);
        assert!(drivers.start(&task, None).is_none());
        assert!(!second.try_finish());
    }
}
