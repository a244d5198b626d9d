//! The state that a process's lanes share: ports, time and post-commit work.

pub(crate) mod limiter;
mod outbox_sender;
mod webhook_deliveries;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use standfast_domain::commit::stage::{CancelNotice, Wake};
use standfast_domain::commit::{Commit, CommitId, CommitResult, StoredRecord};
use standfast_domain::flow::{LimitId, Ticket, Upkeep};
use standfast_domain::ids::{Queue, StepId, TaskId};
use standfast_domain::queries::results::{may_have_result, result_keys};
use standfast_domain::rules::TreeCommand;
use standfast_domain::state::event::{Change, Event};
use standfast_domain::state::record::Key;
use standfast_domain::state::view::View;
use standfast_domain::time::Time;
use tokio::sync::{broadcast, mpsc, watch};

use self::limiter::Limiter;
use crate::archive::ArchivingStore;
use crate::blobs::BlobStore;
use crate::installation::webhooks::KnownWebhooks;
use crate::ports::crash;
use crate::ports::{
    Broker, BrokerMessage, Clock, LoadRequest, MessageDestination, RandomSource, Store, StoreError,
    Topic,
};
use crate::recovery::RecoveryState;
use crate::runtime::blob_backed_store::BlobBackedStore;
use crate::runtime::cancel_notices;
use crate::runtime::drivers::ActiveDrivers;
use crate::runtime::labeled_counter::LabeledCounter;
use crate::runtime::observation::{Latency, Observers};
use crate::runtime::outbox::{Outbox, OutboxSummary};
use crate::runtime::result_notices::{NoticeKind, ResultNotices, WatchMark};
use crate::runtime::sensitive_cache::SensitiveCache;
use crate::runtime::statistics::AttemptStatistics;
use crate::runtime::store_monitor::{MonitoredStore, StoreMonitor};
use crate::runtime::time::StoreClock;

/// How long a publish may wait for the broker's confirms.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between retries of a store call.
const STORE_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Change notices that are buffered for a slow listener. One that lags further rereads the store.
const CHANGED_BUFFER: usize = 1_024;

/// Follow-up work of a commit that runs outside the lane.
#[derive(Debug)]
pub(crate) enum DeferredWork {
    /// Continue ending the task, or clear its index entries.
    Continue(TaskId),
    /// Like `Continue`, for the latest generation of the task's chain.
    ContinueLatest(TaskId),
    /// Do the work of a `MailCheck` timer now.
    CheckMail(standfast_domain::state::index::TimerEntry),
    /// Wake workers for all ready steps of a task whose hold has ended.
    WakeReadySteps(TaskId),
    /// Advance the child tasks of a step.
    MoveChildren(TaskId, StepId, Option<Box<CommittedRecords>>),
    /// Advance the child tasks of all steps of a task.
    MoveAllChildren(TaskId),
    /// Process the notices that child tasks have left in a task's inbox.
    TakeNotices(TaskId),
    /// Wake steps that wait for a task's budget and did not fit into its waiting list.
    WakeOverflow(TaskId, Queue),
    /// Send a command to another task of the tree.
    SendTreeCommand(TaskId, TreeCommand),
    /// Return a step that a limit has woken to its queue.
    WakeWaiter(LimitId, Ticket),
    /// Compare a limit's holders and woken steps with their tasks.
    CheckLimit(LimitId, Upkeep),
    /// Release the singleton key of a task that has ended.
    ReleaseKey(TaskId),
}

/// Records as a commit has left them, which save its follow-up work a read.
#[derive(Debug)]
pub(crate) struct CommittedRecords {
    pub view: View,
    /// The store's generation when they were loaded.
    pub generation: u64,
}

/// Counts since the process started, for metrics.
#[derive(Debug, Default)]
pub struct EngineCounters {
    commits: AtomicU64,
    refused: AtomicU64,
    wakes: AtomicU64,
    wakes_failed: AtomicU64,
    outgoing_confirmed: AtomicU64,
    outgoing_unconfirmed: AtomicU64,
    outgoing_dropped: AtomicU64,
    cost_usd_micros: AtomicU64,
    /// Webhook deliveries by outcome: `delivered`, `failed`, `abandoned` or `dropped`.
    pub webhook_deliveries: LabeledCounter,
    /// Signals that no task has received in time.
    pub signals_expired: AtomicU64,
}

impl EngineCounters {
    /// Returns the counts of attempted commits, conflicts, sent wakes and unconfirmed wakes.
    pub fn read(&self) -> [u64; 4] {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        [read(&self.commits), read(&self.refused), read(&self.wakes), read(&self.wakes_failed)]
    }

    /// Returns the counts of confirmed outbox messages, unconfirmed sends, and messages dropped
    /// because they have no recipient.
    pub fn read_outgoing(&self) -> [u64; 3] {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let unconfirmed = read(&self.outgoing_unconfirmed);
        [read(&self.outgoing_confirmed), unconfirmed, read(&self.outgoing_dropped)]
    }

    /// Returns the cost of the attempts whose outcomes this process stored, in microdollars.
    pub fn cost_usd_micros(&self) -> u64 {
        self.cost_usd_micros.load(Ordering::Relaxed)
    }

    pub(crate) fn count_cost(&self, usd_micros: u64) {
        self.cost_usd_micros.fetch_add(usd_micros, Ordering::Relaxed);
    }

    pub(crate) fn count_outgoing(&self, sent: OutboxSummary) {
        let add = |counter: &AtomicU64, count: usize| {
            counter.fetch_add(count as u64, Ordering::Relaxed);
        };
        add(&self.outgoing_confirmed, sent.confirmed);
        add(&self.outgoing_unconfirmed, sent.unconfirmed);
        add(&self.outgoing_dropped, sent.dropped);
    }
}

pub(crate) struct EngineCore {
    pub store: Arc<dyn Store>,
    pub archives: Arc<ArchivingStore>,
    pub store_monitor: Arc<StoreMonitor>,
    pub broker: Arc<dyn Broker>,
    pub clock: Arc<dyn Clock>,
    ids: Arc<dyn RandomSource>,
    pub time: StoreClock,
    /// The number of wakes that are still being published.
    pub pending_wakes: watch::Sender<usize>,
    deferred_work: mpsc::UnboundedSender<DeferredWork>,
    /// The number of deferred work items that have not finished.
    pub pending_work: watch::Sender<usize>,
    changed_tasks: broadcast::Sender<TaskId>,
    pub result_notices: ResultNotices,
    pub live_notices: ResultNotices,
    pub sensitive: SensitiveCache,
    pub outbox: Outbox,
    pub limiter: Limiter,
    pub counters: EngineCounters,
    pub observers: Observers,
    /// The outcomes of the attempts that this process has stored.
    pub statistics: AttemptStatistics,
    pub recovery: RecoveryState,
    pub drivers: ActiveDrivers,
    /// True if commits emit notifications for webhooks and event subscribers.
    pub notifies: AtomicBool,
    pub webhooks: Mutex<KnownWebhooks>,
}

impl EngineCore {
    pub fn start(
        store: Arc<dyn Store>,
        broker: Arc<dyn Broker>,
        clock: Arc<dyn Clock>,
        ids: Arc<dyn RandomSource>,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<DeferredWork>) {
        let (later, later_receiver) = mpsc::unbounded_channel();
        let (changed, _) = broadcast::channel(CHANGED_BUFFER);
        let (time, counters) = (StoreClock::default(), EngineCounters::default());
        let (outbox, entries) = Outbox::new();
        let (limiter, limit_operations) = Limiter::new();
        let standing = Arc::new(StoreMonitor::default());
        let noted = MonitoredStore { store, clock: clock.clone(), monitor: standing.clone() };
        // Outside the monitor, so that a blob outage is not reported as one of the store.
        let archives = Arc::new(ArchivingStore::new(Arc::new(noted), clock.clone(), ids.clone()));
        let core = Self {
            store: Arc::new(BlobBackedStore::new(archives.clone())),
            archives,
            store_monitor: standing,
            result_notices: ResultNotices::start(NoticeKind::RESULTS, broker.clone(), ids.clone()),
            live_notices: ResultNotices::start(NoticeKind::LIVE, broker.clone(), ids.clone()),
            sensitive: SensitiveCache::default(),
            broker,
            clock,
            ids,
            time,
            pending_wakes: watch::Sender::new(0),
            deferred_work: later,
            pending_work: watch::Sender::new(0),
            changed_tasks: changed,
            outbox,
            limiter,
            counters,
            observers: Observers::default(),
            statistics: AttemptStatistics::default(),
            recovery: RecoveryState::default(),
            drivers: ActiveDrivers::default(),
            notifies: AtomicBool::new(false),
            webhooks: Mutex::default(),
        };
        let core = Arc::new(core);
        tokio::spawn(outbox_sender::run_outbox_sender(Arc::downgrade(&core), entries));
        tokio::spawn(limiter::run(Arc::downgrade(&core), limit_operations));
        (core, later_receiver)
    }

    pub fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    pub fn now(&self) -> Option<Time> {
        self.time.now(&*self.clock)
    }

    pub fn observe_time(&self, now: Time) {
        self.time.observe(now, &*self.clock);
    }

    pub fn random(&self) -> [u8; 16] {
        self.ids.random()
    }

    pub fn blobs(&self) -> Result<&BlobStore, StoreError> {
        self.archives.blobs()
    }

    /// Returns whether the blob store has failed and not yet recovered.
    pub fn has_blob_outage(&self) -> bool {
        self.blobs().is_ok_and(BlobStore::is_unavailable)
    }

    pub fn commit_id(&self) -> CommitId {
        let random = self.ids.random();
        CommitId(random.iter().fold(0, |sum: u64, byte| sum.rotate_left(8) ^ u64::from(*byte)))
    }

    pub fn count_refused(&self) {
        self.counters.refused.fetch_add(1, Ordering::Relaxed);
    }

    pub fn subscribe_changes(&self) -> broadcast::Receiver<TaskId> {
        self.changed_tasks.subscribe()
    }

    pub fn notify_changed(&self, task: &TaskId) {
        let _ = self.changed_tasks.send(task.clone()); // there may be no receivers
    }

    /// Marks a view's changes as stored, after the observers have seen them.
    pub fn commit_applied(&self, view: &mut View, id: CommitId, events: &[Event]) {
        self.observers.committed(view, events);
        view.commit_applied(id);
        if !events.is_empty() {
            self.notify_live(view, events);
            self.recovery.committed(view, events);
        }
    }

    /// Notifies the live streams of a task, and those of its ancestors if a request has changed.
    fn notify_live(&self, view: &View, events: &[Event]) {
        self.live_notices.notify(view.task());
        let is_of_request = |event: &Event| {
            matches!(
                event.change,
                Change::StepHeld { .. }
                    | Change::HoldAnswered { .. }
                    | Change::Escalated(_)
                    | Change::StepFailed { .. }
                    | Change::StepSkipped { .. }
                    | Change::TaskRewound(_)
            )
        };
        if events.iter().any(is_of_request)
            && let Some(link) = view.meta().ok().and_then(|meta| meta.parent.as_ref())
        {
            link.ancestors.iter().for_each(|task| self.live_notices.notify(task));
        }
    }

    /// Notifies waiters after a commit to a task.
    pub fn notify_committed(&self, view: &View, began: WatchMark) {
        self.notify_changed(view.task());
        if view.header().is_ok_and(may_have_result) {
            let records = || view.subset(result_keys().into_iter().chain([Key::Owner]));
            self.result_notices.notify_with(view.task(), began, records);
        }
    }

    /// Publishes wakes in the background. The sweep of the ready index resends unconfirmed ones: a
    /// wake is only a hint, and the store records which steps are ready.
    pub fn wake(self: &Arc<Self>, wakes: Vec<Wake>) {
        if wakes.is_empty() {
            return;
        }
        self.pending_wakes.send_modify(|count| *count += wakes.len());
        let core = self.clone();
        tokio::spawn(async move {
            let confirmed = core.publish_steps(&wakes).await;
            core.pending_wakes.send_modify(|count| *count -= wakes.len());
            let failed = confirmed.iter().filter(|confirmed| !**confirmed).count();
            if failed > 0 {
                tracing::debug!(
                    failed,
                    "step messages not confirmed; a scheduler will resend them"
                );
            }
        });
    }

    /// Broadcasts cancel notices. A worker that misses one finds out with its next heartbeat.
    pub fn send_cancel_notices(&self, notices: &[CancelNotice]) {
        notices.iter().for_each(|notice| {
            self.broker.notify_listeners(Topic::Cancellations, cancel_notices::message(notice))
        });
    }

    /// Queues work to run outside the lane. If the process crashes, sweeps recover it from the
    /// indexes.
    pub fn defer(&self, work: DeferredWork) {
        self.pending_work.send_modify(|count| *count += 1);
        if self.deferred_work.send(work).is_err() {
            self.pending_work.send_modify(|count| *count -= 1);
        }
    }

    /// Loads records, retrying for up to `retry_timeout` while the store is unavailable.
    #[boxed]
    pub async fn load(
        &self,
        loads: &[LoadRequest],
        retry_timeout: Duration,
    ) -> Result<Vec<Vec<Option<StoredRecord>>>, StoreError> {
        let start = self.clock.monotonic();
        loop {
            match self.store.load(loads).await {
                Ok((now, records)) => {
                    self.observe_time(now);
                    return Ok(records);
                }
                Err(error) => self.retry_or_fail(error, start, retry_timeout).await?,
            }
        }
    }

    /// Commits, retrying with the same IDs for up to `retry_timeout` during a store outage.
    /// Pending outbox clears are piggybacked on the call. Records are returned only if the first
    /// try succeeds.
    pub async fn commit(
        &self,
        commits: &[Commit],
        retry_timeout: Duration,
    ) -> Result<(Time, Vec<CommitResult>), StoreError> {
        let clears = self.outbox.take_clears(commits);
        match clears.is_empty() {
            true => self.commit_alone(commits, retry_timeout).await,
            false => self.commit_with_clears(commits, clears, retry_timeout).await,
        }
    }

    /// Commits together with outbox `clears`, and returns only the results of `commits`.
    pub async fn commit_with_clears(
        &self,
        commits: &[Commit],
        clears: Vec<Commit>,
        retry_timeout: Duration,
    ) -> Result<(Time, Vec<CommitResult>), StoreError> {
        let all = [commits, &clears].concat();
        match self.commit_alone(&all, retry_timeout).await {
            Ok((now, mut answers)) => {
                answers.truncate(commits.len());
                Ok((now, answers))
            }
            Err(error) => {
                self.outbox.restore_clears(clears);
                Err(error)
            }
        }
    }

    async fn commit_alone(
        &self,
        commits: &[Commit],
        retry_timeout: Duration,
    ) -> Result<(Time, Vec<CommitResult>), StoreError> {
        let tried = commits.len() as u64;
        self.counters.commits.fetch_add(tried, Ordering::Relaxed);
        let start = self.clock.monotonic();
        let mut again = false;
        loop {
            match self.store.commit(commits).await {
                Ok((now, mut answers)) => {
                    self.observe_time(now);
                    if let Some(observer) = self.observers.latencies.get() {
                        let duration = self.clock.monotonic().saturating_sub(start);
                        observer.observe(Latency::Commit, duration);
                    }
                    if again {
                        // An earlier try may have applied them, so the records may be from later
                        // commits.
                        answers.iter_mut().for_each(|answer| answer.records.clear());
                    }
                    return Ok((now, answers));
                }
                Err(error) => self.retry_or_fail(error, start, retry_timeout).await?,
            }
            again = true;
        }
    }

    async fn retry_or_fail(
        &self,
        error: StoreError,
        start: Duration,
        retry_timeout: Duration,
    ) -> Result<(), StoreError> {
        let waited = self.clock.monotonic().saturating_sub(start);
        match error {
            // Waiting for the blob store would hold up the other tasks of a lane.
            StoreError::Unavailable(_) if waited < retry_timeout && !self.has_blob_outage() => {
                self.clock.sleep(STORE_RETRY_PAUSE).await;
                Ok(())
            }
            error => Err(error),
        }
    }

    /// Publishes step messages, and returns whether the broker confirmed each.
    pub async fn publish_steps(&self, wakes: &[Wake]) -> Vec<bool> {
        let messages = wakes.iter().map(step_message).collect();
        let results = self.broker.publish(messages, PUBLISH_TIMEOUT).await;
        crash::point("publish.confirmed");
        let taken: Vec<bool> = results.iter().map(Result::is_ok).collect();
        let failed = taken.iter().filter(|taken| !**taken).count();
        self.counters.wakes.fetch_add(wakes.len() as u64, Ordering::Relaxed);
        self.counters.wakes_failed.fetch_add(failed as u64, Ordering::Relaxed);
        taken
    }
}

/// Builds the message that wakes a worker for a step.
fn step_message(wake: &Wake) -> BrokerMessage {
    let (task, step, epoch, attempt) = (&wake.task, &wake.step, wake.epoch, wake.attempt);
    let (task, step) = (task.as_str(), step.as_str());
    let (epoch, attempt) = (&*epoch.to_string(), &*attempt.to_string());
    // Concatenated for speed, because this runs for every step. The names need no escaping.
    let body = [
        r#"{"task":""#,
        task,
        r#"","step":""#,
        step,
        r#"","epoch":"#,
        epoch,
        r#","attempt":"#,
        attempt,
        "}",
    ];
    let body = body.concat();
    BrokerMessage {
        destination: MessageDestination::Steps(wake.queue.clone()),
        message_id: [task, step, epoch, attempt].join("/"),
        correlation_id: None,
        headers: Vec::new(),
        body: Bytes::from(body),
    }
}
