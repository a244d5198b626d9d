//! Ready steps that this process knows of without holding their message.
//!
//! A backlog is a bounded cache of the ready index, for the handlers of this process's workers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use standfast_domain::ids::{HandlerName, Queue};
use tokio::sync::watch;

use super::Claimant;
use super::ranking::Ranking;
use super::ready_step::ReadyStep;
use super::scan::ScanPosition;

/// Steps that are kept per queue and handler, about 1 MB. A scan finds the rest.
const STEPS_MAX: usize = 4_096;

/// The backlogs of the queues that workers of this process serve.
#[derive(Default)]
pub(super) struct Backlogs(Mutex<BTreeMap<Queue, Weak<Backlog>>>);

impl Backlogs {
    /// Collects a queue's steps for a worker's handlers until the returned value is dropped.
    pub fn join(&self, queue: &Queue, claimant: &Claimant) -> WorkerBacklog {
        let mut queues = lock(&self.0);
        let backlog = queues.get(queue).and_then(Weak::upgrade).unwrap_or_else(|| {
            let backlog = Arc::default();
            queues.retain(|_, other| other.strong_count() > 0);
            queues.insert(queue.clone(), Arc::downgrade(&backlog));
            backlog
        });
        for handler in claimant.handlers.iter() {
            lock(&backlog.handlers).entry(handler.clone()).or_default().workers += 1;
        }
        WorkerBacklog { queue: queue.clone(), backlog, claimant: claimant.clone() }
    }

    pub fn receive_referral(&self, body: &[u8]) {
        let Ok(step) = serde_json::from_slice::<ReadyStep>(body) else { return };
        let backlog = lock(&self.0).get(&step.queue).and_then(Weak::upgrade);
        if let Some(backlog) = backlog {
            backlog.add([step]);
        }
    }
}

/// The backlog of one queue.
#[derive(Default)]
pub(super) struct Backlog {
    handlers: Mutex<BTreeMap<HandlerName, HandlerSteps>>,
    /// Changes when steps are added.
    pub added: watch::Sender<()>,
    /// True if steps were dropped because the backlog was full since the last complete scan.
    pub overflowed: AtomicBool,
    pub scan: tokio::sync::Mutex<ScanPosition>,
    pub ranking: tokio::sync::Mutex<Ranking>,
    /// Extra turns owed to the queue, because its messages were obsolete.
    pub owed_turns: AtomicU32,
}

#[derive(Default)]
struct HandlerSteps {
    workers: usize,
    steps: BTreeSet<ReadyStep>,
}

impl Backlog {
    /// Adds the steps whose handler a worker has, and returns whether any was new.
    pub fn add(&self, steps: impl IntoIterator<Item = ReadyStep>) -> bool {
        let (mut handlers, mut added) = (lock(&self.handlers), false);
        for step in steps {
            match handlers.get_mut(&step.handler) {
                Some(known) if known.steps.len() < STEPS_MAX => added |= known.steps.insert(step),
                Some(_) => self.overflowed.store(true, Ordering::Relaxed),
                None => {}
            }
        }
        drop(handlers);
        if added {
            self.added.send_replace(());
        }
        added
    }
}

/// One worker's view of a queue's backlog.
pub(super) struct WorkerBacklog {
    pub queue: Queue,
    backlog: Arc<Backlog>,
    pub claimant: Claimant,
}

impl WorkerBacklog {
    /// Returns the oldest step that the worker can run.
    pub fn peek(&self) -> Option<ReadyStep> {
        self.oldest(&lock(&self.handlers))
    }

    /// Removes and returns the oldest step that the worker can run.
    pub fn pop(&self) -> Option<ReadyStep> {
        let mut handlers = lock(&self.handlers);
        let step = self.oldest(&handlers)?;
        handlers.get_mut(&step.handler)?.steps.take(&step)
    }

    fn oldest(&self, handlers: &BTreeMap<HandlerName, HandlerSteps>) -> Option<ReadyStep> {
        let own = self.claimant.handlers.iter().filter_map(|handler| handlers.get(handler));
        let suits = |step: &&ReadyStep| step.suits(&self.claimant);
        own.filter_map(|known| known.steps.iter().find(suits)).min().cloned()
    }
}

impl Deref for WorkerBacklog {
    type Target = Backlog;

    fn deref(&self) -> &Backlog {
        &self.backlog
    }
}

impl Drop for WorkerBacklog {
    fn drop(&mut self) {
        lock(&self.backlog.handlers).retain(|handler, known| {
            known.workers -= usize::from(self.claimant.handlers.contains(handler));
            known.workers > 0
        });
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use standfast_domain::ids::{Principal, StepId, TaskId, WorkerId};
    use standfast_domain::time::{Span, Time};

    use super::super::ready_step::StepMessage;
    use super::*;

    fn join(backlogs: &Backlogs, principal: &str, handlers: &[&str]) -> WorkerBacklog {
        let claimant = Claimant {
            worker: WorkerId::new("w").unwrap(),
            principal: Principal::new(principal).unwrap(),
            handlers: Arc::new(handlers.iter().map(|it| HandlerName::new(*it).unwrap()).collect()),
            length: Span::from_secs(30),
        };
        backlogs.join(&Queue::new("q").unwrap(), &claimant)
    }

    fn step(since: i64, handler: &str) -> ReadyStep {
        let (task, step) = (TaskId::random([1; 16]), StepId::new(format!("s{since}")).unwrap());
        ReadyStep {
            since: Time(since),
            message: StepMessage { task, step, epoch: 1, attempt: 1 },
            queue: Queue::new("q").unwrap(),
            handler: HandlerName::new(handler).unwrap(),
            approvers: Vec::new(),
            is_call: false,
            builds: None,
        }
    }

    fn drain(backlog: &WorkerBacklog) -> Vec<i64> {
        std::iter::from_fn(|| backlog.pop()).map(|step| step.since.0).collect()
    }

    #[test]
    fn each_worker_takes_the_steps_it_can_run_once_and_oldest_first() {
        let backlogs = Backlogs::default();
        let ana = join(&backlogs, "user:ana", &["a", "b"]);
        let other = join(&backlogs, "worker:other", &["b", "c"]);
        let approvers = vec![Principal::new("user:ana").unwrap()];
        let approved = ReadyStep { approvers, ..step(1, "b") };
        ana.add([step(4, "a"), step(3, "b"), step(3, "b"), step(2, "c"), approved]);
        assert_eq!((drain(&ana), drain(&other)), (vec![3, 4], vec![1, 2]));
    }

    #[test]
    fn a_backlog_is_bounded_and_keeps_nothing_for_workers_that_left() {
        let backlogs = Backlogs::default();
        let (stays, leaves) =
            (join(&backlogs, "worker:w", &["a"]), join(&backlogs, "worker:w", &["b"]));
        stays.add((0..5_000).flat_map(|n| [step(n, "a"), step(n, "b")]));
        assert!(stays.overflowed.load(Ordering::Relaxed));
        drop(leaves);
        assert_eq!(drain(&stays).len(), STEPS_MAX);
        assert_eq!(join(&backlogs, "worker:w", &["b"]).pop(), None);
    }
}
