//! Notifies waiters, in this process and in others, that a task may have a result or has changed.
//!
//! A notice is a hint: the waiter reads the store. Only a commit of this process that began after
//! the watch also passes it the records. Notices are lost when the broker is unavailable or a
//! process dies right after its commit, so waiters also poll periodically.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use standfast_domain::ids::TaskId;
use standfast_domain::state::view::View;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::ports::{Broker, RandomSource, Topic};
use crate::runtime::broadcasts;

/// Task IDs in one broadcast, about 100 kB.
const BROADCAST_TASKS_MAX: usize = 4_096;

/// One kind of notice. All kinds share a topic.
#[derive(Clone, Copy)]
pub(crate) struct NoticeKind {
    /// Starts the body of its broadcasts.
    prefix: &'static [u8],
    /// The minimum time between two broadcasts of a process. The first one is sent immediately.
    interval: Duration,
    /// How often a waiter checks for changes whose notice was lost.
    recheck: Duration,
}

impl NoticeKind {
    /// A task may have a result.
    pub const RESULTS: Self =
        Self { prefix: b"", interval: Duration::from_millis(10), recheck: Duration::from_secs(5) };
    /// A task or conversation has changed. Thousands of browsers may be waiting.
    pub const LIVE: Self = Self {
        prefix: b"live ",
        interval: Duration::from_millis(50),
        recheck: Duration::from_secs(30),
    };
}

/// The watches of each task, by watch number.
#[derive(Default)]
struct Watchers(Mutex<WatchTable>);

type WatchTable = BTreeMap<(TaskId, u64), mpsc::UnboundedSender<Notice>>;

/// A task, and its records if they need not be read.
type Notice = (TaskId, Option<Box<View>>);

/// A point in time, as the number of watches that had begun.
#[derive(Clone, Copy)]
pub(crate) struct WatchMark(u64);

impl Watchers {
    fn lock(&self) -> MutexGuard<'_, WatchTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `records` returns those for the watch with a number.
    fn notify(&self, task: &TaskId, records: impl Fn(u64) -> Option<Box<View>>) {
        let of_task = (task.clone(), 0)..=(task.clone(), u64::MAX);
        for ((_, number), watch) in self.lock().range(of_task) {
            let _ = watch.send((task.clone(), records(*number))); // the watch may be closing
        }
    }

    fn receive(&self, kind: NoticeKind, body: &[u8]) {
        if body.is_empty() {
            for ((task, _), watch) in self.lock().iter() {
                let _ = watch.send((task.clone(), None)); // the watch may be closing
            }
        }
        let body = body.strip_prefix(kind.prefix).unwrap_or_default();
        let tasks: Vec<TaskId> = serde_json::from_slice(body).unwrap_or_default();
        tasks.iter().for_each(|task| self.notify(task, |_| None));
    }
}

/// Sends and receives the result notices of one process.
pub(crate) struct ResultNotices {
    kind: NoticeKind,
    broker: Arc<dyn Broker>,
    random: Arc<dyn RandomSource>,
    watchers: Arc<Watchers>,
    watches: AtomicU64,
    outgoing: mpsc::UnboundedSender<TaskId>,
    listener: OnceLock<AbortOnDropHandle<()>>,
}

impl ResultNotices {
    pub fn start(kind: NoticeKind, broker: Arc<dyn Broker>, random: Arc<dyn RandomSource>) -> Self {
        let (outgoing, receiver) = mpsc::unbounded_channel();
        tokio::spawn(broadcast(kind, broker.clone(), receiver));
        let (watchers, watches, listener) = Default::default();
        Self { kind, broker, random, watchers, watches, outgoing, listener }
    }

    /// Notifies the waiters of a task in every process.
    pub fn notify(&self, task: &TaskId) {
        self.watchers.notify(task, |_| None);
        let _ = self.outgoing.send(task.clone()); // the runtime may be shutting down
    }

    /// Like [`Self::notify`], after a commit that began at `mark`. A later watch gets no records,
    /// because its caller may know of a later commit.
    pub fn notify_with(&self, task: &TaskId, mark: WatchMark, records: impl Fn() -> View) {
        self.watchers.notify(task, |number| (number < mark.0).then(|| Box::new(records())));
        let _ = self.outgoing.send(task.clone()); // the runtime may be shutting down
    }

    pub fn mark(&self) -> WatchMark {
        WatchMark(self.watches.load(Ordering::SeqCst))
    }

    pub fn watch(&self, tasks: BTreeSet<TaskId>) -> ResultWatch {
        let kind = self.kind;
        self.listener.get_or_init(|| {
            let (name, watchers) = (hex::encode(self.random.random()), self.watchers.clone());
            let receive = move |body: &[u8]| watchers.receive(kind, body);
            broadcasts::listen(&self.broker, Topic::Results, &name, receive)
        });
        let number = self.watches.fetch_add(1, Ordering::SeqCst);
        let (sender, notices) = mpsc::unbounded_channel();
        let entries = tasks.iter().map(|task| ((task.clone(), number), sender.clone()));
        self.watchers.lock().extend(entries);
        let recheck = kind.recheck;
        let recheck_at = Instant::now() + recheck;
        ResultWatch {
            watchers: self.watchers.clone(),
            number,
            tasks,
            sender,
            notices,
            records: BTreeMap::new(),
            recheck,
            recheck_at,
        }
    }
}

async fn broadcast(
    kind: NoticeKind,
    broker: Arc<dyn Broker>,
    mut outgoing: mpsc::UnboundedReceiver<TaskId>,
) {
    let mut tasks = Vec::new();
    while outgoing.recv_many(&mut tasks, BROADCAST_TASKS_MAX).await > 0 {
        tasks.sort();
        tasks.dedup();
        let body = [kind.prefix, &serde_json::to_vec(&tasks).expect("IDs are JSON")].concat();
        broker.notify_listeners(Topic::Results, body.into());
        tasks.clear();
        tokio::time::sleep(kind.interval).await;
    }
}

/// Watches tasks for results. Create it before the first read, so that no notice is missed.
pub struct ResultWatch {
    watchers: Arc<Watchers>,
    number: u64,
    tasks: BTreeSet<TaskId>,
    sender: mpsc::UnboundedSender<Notice>,
    notices: mpsc::UnboundedReceiver<Notice>,
    /// The records that came with the last notices.
    records: BTreeMap<TaskId, View>,
    recheck: Duration,
    recheck_at: Instant,
}

impl ResultWatch {
    /// Watches another task. Read it afterwards.
    pub fn add(&mut self, task: TaskId) {
        self.watchers.lock().insert((task.clone(), self.number), self.sender.clone());
        self.tasks.insert(task);
    }

    /// Watches exactly these tasks. Returns true if one is new, and so has to be read again.
    pub fn set(&mut self, tasks: BTreeSet<TaskId>) -> bool {
        let has_new = !tasks.is_subset(&self.tasks);
        (&self.tasks - &tasks).iter().for_each(|task| self.remove(task));
        (&tasks - &self.tasks).into_iter().for_each(|task| self.add(task));
        has_new
    }

    /// Returns the tasks that are still watched.
    pub fn tasks(&self) -> &BTreeSet<TaskId> {
        &self.tasks
    }

    /// Stops watching a task.
    pub fn remove(&mut self, task: &TaskId) {
        self.tasks.remove(task);
        self.watchers.lock().remove(&(task.clone(), self.number));
    }

    /// Waits until watched tasks are worth reading again, and returns them. Cancel safe.
    pub async fn changed(&mut self) -> BTreeSet<TaskId> {
        let mut notified = Vec::new();
        self.records.clear();
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(self.recheck_at) => {
                self.recheck_at = Instant::now() + self.recheck;
                self.tasks.clone()
            }
            1.. = self.notices.recv_many(&mut notified, usize::MAX) => {
                notified.retain(|(task, _)| self.tasks.contains(task));
                for (task, records) in &mut notified {
                    match records.take() {
                        Some(records) => self.records.insert(task.clone(), *records),
                        None => self.records.remove(task),
                    };
                }
                notified.into_iter().map(|(task, _)| task).collect()
            }
        }
    }

    /// Returns what is known of a task that [`Self::changed`] has just returned.
    pub fn take_records(&mut self, task: &TaskId) -> View {
        self.records.remove(task).unwrap_or_else(|| View::new(task.clone()))
    }
}

impl Drop for ResultWatch {
    fn drop(&mut self) {
        let mut table = self.watchers.lock();
        for task in std::mem::take(&mut self.tasks) {
            table.remove(&(task, self.number));
        }
    }
}
