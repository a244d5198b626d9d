//! Supplies one worker with steps from its queues, up to its free slots.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use standfast_domain::ids::Queue;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::backlog::{WorkerBacklog, lock};
use super::consumer::QueueConsumer;
use super::ready_step::StepMessage;
use super::scan::{SCAN_INTERVAL, SCAN_INTERVAL_MIN};
use super::{Claimant, DeliveryGauges, Dispatcher, Worker};
use crate::ports::{Acker, BrokerError, Delivery, MessageSource, Subscription};

/// How often a queue's loop checks its subscription and its waiting messages.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often a paused queue is checked for its resumption.
const PAUSE_INTERVAL: Duration = Duration::from_millis(250);

/// The configuration of a feed.
pub struct FeedSettings {
    /// The worker for which steps are claimed.
    pub claimant: Claimant,
    /// The worker's maximum number of concurrent attempts, and the prefetch of each queue.
    pub concurrency: u16,
    /// The worker's free slots, shared by all its queues.
    pub slots: Arc<Semaphore>,
    /// How many further steps of a task a slot may run before it takes from the queue again.
    pub chained_steps_max: u32,
    /// Counts messages that start no attempt.
    pub gauges: Arc<DeliveryGauges>,
    /// Once cancelled, nothing more is taken from the queues.
    pub stop: CancellationToken,
}

/// Consumes queues and claims steps for one worker.
pub struct Feed<W> {
    pub(super) dispatcher: Arc<Dispatcher>,
    pub(super) worker: Arc<W>,
    pub(super) settings: FeedSettings,
    /// Attempts, and the acknowledgements that follow them.
    pub(super) tasks: TaskTracker,
    /// The running attempts, and whether another message has arrived for each.
    pub(super) running: Mutex<BTreeMap<StepMessage, bool>>,
    queues: Mutex<BTreeMap<Queue, JoinHandle<Subscriptions>>>,
    /// Cancelled subscriptions, which stay open for the acknowledgements of running attempts.
    cancelled: Mutex<Subscriptions>,
}

type Subscriptions = Vec<Box<dyn Subscription>>;

/// The state of one queue of a feed.
pub(super) struct FeedQueue {
    pub backlog: WorkerBacklog,
    pub attempts_ended: AtomicU64,
    is_subscribed: AtomicBool,
    /// True while a message is waiting for a slot.
    has_messages: AtomicBool,
}

/// A message that is waiting for a free slot.
struct Waiting {
    message: StepMessage,
    acker: Box<dyn Acker>,
    /// How many periodic checks found it waiting.
    checks: u32,
}

impl<W: Worker> Feed<W> {
    /// Creates a feed without queues.
    pub fn new(dispatcher: Arc<Dispatcher>, worker: Arc<W>, settings: FeedSettings) -> Arc<Self> {
        dispatcher.listen();
        let (tasks, running, queues, cancelled) = Default::default();
        Arc::new(Self { dispatcher, worker, settings, tasks, running, queues, cancelled })
    }

    /// Adds a queue, unless the feed has it. Fails if the broker rejects the subscription.
    pub async fn subscribe(self: &Arc<Self>, queue: &Queue) -> Result<(), BrokerError> {
        if lock(&self.queues).contains_key(queue) {
            return Ok(());
        }
        let broker = self.dispatcher.engine().broker();
        broker.declare(queue).await?;
        let source = MessageSource::Steps(queue.clone());
        let subscription = broker.subscribe(source, self.settings.concurrency).await?;
        self.worker.subscription_checked(queue, subscription.is_subscribed());
        self.start(queue, Some(subscription));
        Ok(())
    }

    /// Adds a queue without waiting for the broker, which may be unavailable.
    pub fn subscribe_in_background(self: &Arc<Self>, queue: &Queue) {
        if !lock(&self.queues).contains_key(queue) {
            self.start(queue, None);
        }
    }

    /// Waits until the feed is stopped and its unused messages are back in their queues.
    pub async fn stopped(&self) {
        let loops = std::mem::take(&mut *lock(&self.queues));
        for consuming in loops.into_values() {
            let subscriptions = consuming.await.unwrap_or_default(); // the runtime logs a panic
            lock(&self.cancelled).extend(subscriptions);
        }
        self.tasks.close();
    }

    /// After [`Feed::stopped`], waits until all attempts have ended.
    pub async fn drained(&self) {
        self.tasks.wait().await;
    }

    /// After [`Feed::stopped`], closes the subscriptions. Unacknowledged messages are redelivered.
    pub async fn close(&self) {
        let subscriptions = std::mem::take(&mut *lock(&self.cancelled));
        for mut subscription in subscriptions {
            subscription.close().await;
        }
    }

    fn start(self: &Arc<Self>, name: &Queue, subscription: Option<Box<dyn Subscription>>) {
        let (engine, concurrency) = (self.dispatcher.engine().clone(), self.settings.concurrency);
        let consumer = QueueConsumer::new(engine, name.clone(), concurrency, subscription);
        let queue = Arc::new(FeedQueue {
            backlog: self.dispatcher.backlogs.join(name, &self.settings.claimant),
            attempts_ended: AtomicU64::new(0),
            is_subscribed: AtomicBool::new(consumer.subscribed()),
            has_messages: AtomicBool::new(false),
        });
        let consuming = tokio::spawn(self.clone().consume(queue, consumer));
        lock(&self.queues).insert(name.clone(), consuming);
    }

    /// Takes a slot only when there is a step for it, so that an idle queue holds none.
    async fn consume(
        self: Arc<Self>,
        queue: Arc<FeedQueue>,
        mut consumer: QueueConsumer,
    ) -> Subscriptions {
        let (name, backlog) = (&queue.backlog.queue, &queue.backlog);
        let _scanning = AbortOnDropHandle::new(tokio::spawn(self.clone().scan(queue.clone())));
        let (mut checks, mut added) =
            (tokio::time::interval(CHECK_INTERVAL), backlog.added.subscribe());
        let mut waiting: VecDeque<Waiting> = VecDeque::new();
        let (mut has_backlog, mut backlog_turn) = (backlog.peek().is_some(), false);
        let mut paused_until = None;
        // Kept across iterations, so that this queue keeps its turn among the worker's queues.
        let acquire = || self.settings.slots.clone().acquire_owned();
        let mut slot = std::pin::pin!(acquire());
        loop {
            let has_steps = has_backlog || !waiting.is_empty();
            tokio::select! {
                biased;
                _ = checks.tick() => {
                    self.worker.subscription_checked(name, consumer.subscribed());
                    consumer.adjust_reserve(queue.attempts_ended.load(Ordering::Relaxed)).await;
                    self.share_stalled(&mut waiting, &mut consumer);
                }
                () = self.settings.stop.cancelled() => break,
                _ = added.changed(), if !has_backlog => has_backlog = backlog.peek().is_some(),
                delivery = consumer.next(), if waiting.is_empty() => match delivery {
                    Some(delivery) => waiting.extend(self.receive(delivery)),
                    None => break,
                },
                () = sleep_until(paused_until), if paused_until.is_some() => paused_until = None,
                free = &mut slot, if paused_until.is_none() && has_steps => {
                    slot.set(acquire());
                    let Ok(free) = free else { break };
                    if self.dispatcher.engine().is_queue_paused(name).await {
                        paused_until = Some(Instant::now() + PAUSE_INTERVAL);
                        continue;
                    }
                    let next = self.next_step(backlog, &mut waiting, &mut backlog_turn).await;
                    if let Some((message, acker)) = next {
                        self.spawn_attempt(&queue, message, acker, free);
                    }
                    has_backlog = has_backlog && backlog.peek().is_some();
                    consumer.adjust_reserve(queue.attempts_ended.load(Ordering::Relaxed)).await;
                }
            }
            queue.is_subscribed.store(consumer.subscribed(), Ordering::Relaxed);
            queue.has_messages.store(!waiting.is_empty(), Ordering::Relaxed);
        }
        let subscriptions = consumer.stop().await;
        let requeued = waiting.into_iter().map(|it| self.requeue(name, it.message, it.acker));
        futures::future::join_all(requeued).await;
        subscriptions
    }

    /// Chooses a step for a free slot: a ranked one, else from the backlog and queue in turn.
    async fn next_step(
        &self,
        backlog: &WorkerBacklog,
        waiting: &mut VecDeque<Waiting>,
        backlog_turn: &mut bool,
    ) -> Option<(StepMessage, Option<Box<dyn Acker>>)> {
        if let Some(message) = backlog.next_ranked(self.dispatcher.engine()).await {
            let own = waiting.iter().position(|it| it.message == message);
            return Some((message, own.and_then(|at| waiting.remove(at)).map(|it| it.acker)));
        }
        *backlog_turn = !*backlog_turn || waiting.is_empty();
        if let Some(step) = backlog_turn.then(|| backlog.pop()).flatten() {
            return Some((step.message, None));
        }
        waiting.pop_front().map(|it| (it.message, Some(it.acker)))
    }

    fn spawn_attempt(
        self: &Arc<Self>,
        queue: &Arc<FeedQueue>,
        message: StepMessage,
        acker: Option<Box<dyn Acker>>,
        slot: OwnedSemaphorePermit,
    ) {
        let (feed, queue) = (self.clone(), queue.clone());
        // Boxed, because the runtime moves this large future twice.
        self.tasks.spawn(Box::pin(async move { feed.attempt(&queue, message, acker, slot).await }));
    }

    /// Parses a delivery. The redelivered message of a running attempt is acknowledged immediately:
    /// it could wait for that attempt's own slot until the broker times it out again.
    fn receive(&self, delivery: Delivery) -> Option<Waiting> {
        let (acker, gauges) = (delivery.acker, &self.settings.gauges);
        let Ok(message) = serde_json::from_slice(&delivery.body) else {
            gauges.malformed.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(message_id = ?delivery.message_id, "failed to parse a step message");
            self.tasks.spawn(acker.dead_letter());
            return None;
        };
        if self.defer_to_running(&message) {
            gauges.unneeded.add("runs_here");
            self.tasks.spawn(acker.ack());
            return None;
        }
        Some(Waiting { message, acker, checks: 0 })
    }

    /// Returns true if a message's attempt is running here. The step is then offered again when
    /// that ends, because a store that has lost the claim may be waiting for a new one.
    pub(super) fn defer_to_running(&self, message: &StepMessage) -> bool {
        lock(&self.running).get_mut(message).map(|has_message| *has_message = true).is_some()
    }

    /// Offers prefetched steps to other workers if no slot has become free for a whole interval.
    fn share_stalled(&self, waiting: &mut VecDeque<Waiting>, consumer: &mut QueueConsumer) {
        if waiting.front().is_some_and(|first| first.checks > 0) {
            while let Some(Some(delivery)) = consumer.next().now_or_never() {
                let Some(next) = self.receive(delivery) else { continue };
                // After a reconnect, the broker redelivers the messages that are waiting here.
                if let Some(at) = waiting.iter().position(|it| it.message == next.message) {
                    self.tasks.spawn(std::mem::replace(&mut waiting[at].acker, next.acker).ack());
                } else {
                    waiting.push_back(Waiting { checks: 1, ..next });
                }
            }
        }
        let stalled = waiting.iter().filter(|it| it.checks == 1).map(|it| it.message.ids());
        let (steps, dispatcher) = (stalled.collect::<Vec<_>>(), self.dispatcher.clone());
        if !steps.is_empty() {
            self.tasks.spawn(async move { dispatcher.share(&steps).await });
        }
        waiting.iter_mut().for_each(|it| it.checks = it.checks.saturating_add(1));
    }

    /// Scans the ready index while the worker has a free slot and steps may lack a message.
    async fn scan(self: Arc<Self>, queue: Arc<FeedQueue>) {
        let (backlog, mut interval) = (&queue.backlog, SCAN_INTERVAL_MIN);
        if !W::IS_REMOTE {
            // A backlog cannot overflow before its first step.
            let _ = backlog.added.subscribe().changed().await;
        }
        loop {
            tokio::time::sleep(interval).await;
            let is_starved = W::IS_REMOTE && !queue.has_messages.load(Ordering::Relaxed);
            if !is_starved && !backlog.overflowed.load(Ordering::Relaxed) {
                interval = SCAN_INTERVAL;
                continue;
            }
            // A worker that its other queues keep busy scans too: slots are granted in order.
            drop(self.settings.slots.acquire().await);
            let is_subscribed = queue.is_subscribed.load(Ordering::Relaxed);
            interval = backlog.scan_if_due(self.dispatcher.engine(), is_subscribed).await;
        }
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    if let Some(deadline) = deadline {
        tokio::time::sleep_until(deadline).await;
    }
}
