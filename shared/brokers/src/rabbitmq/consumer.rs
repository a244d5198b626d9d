//! Consumers that resubscribe automatically.
//!
//! Each subscription has its own task, so it recovers even while the subscriber is busy. When the
//! stream ends unexpectedly, the task opens a new channel, redeclares the topology, sets the
//! prefetch and creates a new consumer. Buffered deliveries of a closed channel are dropped, and
//! the broker redelivers them. A queue that causes an internal broker error would close the shared
//! connection on every retry, so it is retried on a dedicated one (`queue_repair`).
//!
//! The broker may also cancel a consumer and keep its channel open: when the queue is deleted or,
//! from RabbitMQ 4.3 on, when a delivery is not acknowledged in time. The broker is reachable in
//! that case, so the task resubscribes immediately. The old channel stays open for the acks of
//! deliveries that the subscriber has taken. Buffered deliveries are requeued, because they would
//! otherwise be held until that channel closes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use lapin::options::{BasicCancelOptions, BasicConsumeOptions, BasicNackOptions, BasicQosOptions};
use lapin::types::{FieldTable, ShortString};
use lapin::{Channel, Consumer};
use standfast_ports::{BrokerError, Delivery, MessageSource};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::acks::AckWriter;
use super::connection::{
    ConnectionHandle, RabbitConnection, RetryBackoff, STABLE_AFTER, close_connection, open_channel,
    open_separate,
};
use super::counters::SharedRabbitCounters;
use super::headers::{event_headers, text_headers};
use super::queue_repair::{
    ANSWER_TIMEOUT, QueueFailures, QueueRecreation, advice, is_dispensable, recreate_queue,
};
use super::settings::{CALL_TIMEOUT, RabbitSettings, short_string};
use super::single_consumer;
use super::subscription::{ConsumerMode, DeliveryInbox, RabbitSubscription};
use super::topology::{self, TopologyError};

/// The current subscription errors by queue name, shown by the health check.
pub(crate) type SubscriptionFaults = Arc<Mutex<BTreeMap<String, String>>>;

/// The dependencies of a consumer task.
#[derive(Clone)]
pub(crate) struct ConsumerContext {
    pub(crate) link: ConnectionHandle,
    pub(crate) settings: Arc<RabbitSettings>,
    pub(crate) counts: Arc<SharedRabbitCounters>,
    pub(crate) faults: SubscriptionFaults,
}

/// Subscribes and waits for the first attempt. A topology conflict is an error. An unavailable
/// broker is not, because the task keeps retrying.
pub(crate) async fn subscribe(
    context: ConsumerContext,
    source: MessageSource,
    prefetch: u16,
) -> Result<RabbitSubscription, BrokerError> {
    let inbox = Arc::new(DeliveryInbox::default());
    let (stop, stopped) = watch::channel(ConsumerMode::Consume);
    let (first, outcome) = oneshot::channel();
    let task = ConsumerTask {
        queue: context.settings.names.source(&source),
        context,
        source,
        // In AMQP, zero means unlimited.
        prefetch: prefetch.max(1),
        inbox: inbox.clone(),
        mode: stopped,
        opened: AtomicU64::new(0),
        failures: QueueFailures::default(),
    };
    let task = tokio::spawn(task.run(first));
    let subscription = RabbitSubscription { inbox, mode: stop, task: Some(task) };
    match timeout(CALL_TIMEOUT, outcome).await {
        Ok(Ok(Err(fault @ BrokerError::Topology(_)))) => Err(fault),
        Ok(_) | Err(_) => Ok(subscription),
    }
}

/// One subscription's loop.
struct ConsumerTask {
    context: ConsumerContext,
    source: MessageSource,
    queue: String,
    prefetch: u16,
    inbox: Arc<DeliveryInbox>,
    mode: watch::Receiver<ConsumerMode>,
    /// The number of queues that this control listener has declared.
    opened: AtomicU64,
    failures: QueueFailures,
}

struct OpenedConsumer {
    channel: Channel,
    consumer: Consumer,
    /// The dedicated connection, if the shared one is not used.
    own: Option<RabbitConnection>,
    /// Holds the lock of an ordered source.
    _lock: Option<Consumer>,
}

/// Why a consumer could not be created.
enum ConsumerError {
    /// The broker serves the connection, but not this queue.
    Queue(String),
    /// Declaring the shared topology caused an internal broker error, which closed the connection.
    Shared(String),
    Other(BrokerError),
}

/// Why a consumer ended.
enum ConsumerEnd {
    Requested,
    /// The broker cancelled the consumer and kept its channel open.
    Cancelled,
    Lost(String),
}

/// Returns the delay before resubscribing. There is none after a cancellation by the broker, unless
/// the backoff has already started.
fn pause_after(ended: &ConsumerEnd, pauses: &mut RetryBackoff) -> Duration {
    let in_a_row = pauses.have_begun();
    let pause = pauses.next();
    match ended {
        ConsumerEnd::Cancelled if !in_a_row => Duration::ZERO,
        ConsumerEnd::Requested | ConsumerEnd::Cancelled | ConsumerEnd::Lost(_) => pause,
    }
}

impl ConsumerTask {
    async fn run(mut self, first: oneshot::Sender<Result<(), BrokerError>>) {
        self.keep_subscribed(first).await;
        self.faults().remove(&self.queue);
        self.inbox.end();
    }

    async fn keep_subscribed(&mut self, first: oneshot::Sender<Result<(), BrokerError>>) {
        let mut first = Some(first);
        let mut pauses = RetryBackoff::new();
        let (mut ever, mut warned) = (false, false);
        loop {
            let mut stopped = self.mode.clone();
            let opened = tokio::select! {
                opened = self.open() => opened,
                () = stop_requested(&mut stopped) => return,
            };
            let Some(opened) = opened else { return };
            let pause = match opened {
                Ok(opened) => {
                    self.subscribed(ever, warned);
                    answer(&mut first, Ok(()));
                    let since = Instant::now();
                    let ended = self.serve(opened).await;
                    if matches!(ended, ConsumerEnd::Requested) {
                        return;
                    }
                    (ever, warned) = (true, true);
                    // Only a stable consumer resets the backoff.
                    if since.elapsed() >= STABLE_AFTER {
                        pauses = RetryBackoff::new();
                        self.failures.reset();
                    }
                    pause_after(&ended, &mut pauses)
                }
                Err(fault) => {
                    warned = self.record_failure(&fault, warned);
                    answer(&mut first, Err(fault));
                    pauses.next()
                }
            };
            tokio::select! {
                () = sleep(pause) => {}
                () = stop_requested(&mut stopped) => return,
            }
        }
    }

    /// Forwards deliveries until the consumer ends, and then cleans up.
    async fn serve(
        &mut self,
        OpenedConsumer { channel, mut consumer, own, _lock }: OpenedConsumer,
    ) -> ConsumerEnd {
        let counts = self.context.counts.clone();
        let apart = matches!(self.source, MessageSource::Steps(_));
        let acks = AckWriter::start(channel.clone(), self.prefetch, apart, counts);
        let ended = self.consume(&channel, &mut consumer, &acks).await;
        match &ended {
            ConsumerEnd::Requested => self.end(&channel, consumer).await,
            ConsumerEnd::Cancelled => self.cancelled(&channel, &consumer).await,
            ConsumerEnd::Lost(reason) => self.record_loss(reason),
        }
        if let Some(own) = own {
            close_connection(&own).await;
        }
        ended
    }

    fn subscribed(&self, ever: bool, warned: bool) {
        self.faults().remove(&self.queue);
        self.inbox.subscribed.store(true, Ordering::Release);
        if ever {
            self.context.counts.resubscriptions.add(1);
        }
        if (ever || warned) && matches!(self.source, MessageSource::Control { .. }) {
            self.inbox.may_have_missed.store(true, Ordering::Release);
            self.inbox.changed.notify_one();
        }
        if warned {
            info!(queue = self.queue, "resubscribed");
        }
    }

    /// Logs the lost subscription, and reports it to the health check until it is restored.
    fn record_loss(&self, reason: &str) {
        self.inbox.clear();
        warn!(queue = self.queue, %reason, "lost the subscription; retrying");
        let text = format!("lost the subscription to `{}` ({reason}); retrying", self.queue);
        self.faults().insert(self.queue.clone(), text);
    }

    /// Cleans up after the broker has cancelled a consumer.
    async fn cancelled(&self, channel: &Channel, consumer: &Consumer) {
        let untaken = self.inbox.take_all();
        self.record_loss("the broker cancelled it: an ack took too long, or the queue was deleted");
        // RabbitMQ may resume the consumer after a late ack, and its deliveries would go unread.
        cancel(channel, consumer).await;
        requeue(untaken).await;
    }

    /// Records a failed attempt. Only the first of consecutive failures is logged.
    fn record_failure(&self, fault: &BrokerError, warned: bool) -> bool {
        let mut text = match fault {
            BrokerError::Topology(text) => text.clone(),
            BrokerError::Unavailable(_) | BrokerError::Refused(_) => {
                format!("not subscribed to `{}` ({fault}); retrying indefinitely", self.queue)
            }
        };
        if self.failures.is_isolated() {
            let advice = advice(&self.source, &self.queue, &self.failures);
            text = format!("{text}; {advice}");
        }
        self.faults().insert(self.queue.clone(), text);
        if !warned {
            warn!(queue = self.queue, %fault, "not subscribed; retrying");
        }
        true
    }

    fn faults(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.context.faults.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates a consumer on the shared connection, or on a dedicated one if the queue is isolated.
    /// Returns `None` once the reconnect loop has stopped.
    async fn open(&mut self) -> Option<Result<OpenedConsumer, BrokerError>> {
        let live = self.context.link.wait().await?;
        if self.failures.is_isolated() {
            return Some(self.open_separate().await);
        }
        let fault = match self.attempt(&live, CALL_TIMEOUT).await {
            Ok(opened) => return Some(Ok(opened)),
            Err(ConsumerError::Other(error)) => error,
            Err(ConsumerError::Queue(text) | ConsumerError::Shared(text)) => {
                self.failures.isolate();
                BrokerError::Unavailable(text)
            }
        };
        Some(Err(fault))
    }

    /// Subscribes on a dedicated connection. A broken, dispensable queue is recreated and retried.
    async fn open_separate(&mut self) -> Result<OpenedConsumer, BrokerError> {
        loop {
            let own = open_separate(&self.context.settings, "consume (dedicated)").await?;
            let failed = match self.attempt(&own, ANSWER_TIMEOUT).await {
                Ok(opened) => {
                    self.failures.record_success();
                    return Ok(OpenedConsumer { own: Some(own), ..opened });
                }
                Err(failed) => failed,
            };
            close_connection(&own).await;
            match failed {
                ConsumerError::Queue(text) => self.handle_refusal(text).await?,
                ConsumerError::Shared(text) => {
                    self.failures.reset_refusals();
                    return Err(BrokerError::Unavailable(text));
                }
                ConsumerError::Other(error) => {
                    self.failures.reset_refusals();
                    return Err(error);
                }
            }
        }
    }

    /// Records a refusal. Returns `Ok` if the queue was recreated or has other consumers.
    async fn handle_refusal(&mut self, text: String) -> Result<(), BrokerError> {
        let given_up = self.failures.record_refusal(Instant::now());
        if !given_up || !is_dispensable(&self.source) {
            return Err(BrokerError::Unavailable(text));
        }
        let renewal = recreate_queue(&self.context.settings, &self.source).await;
        self.failures.record_recreation();
        match renewal {
            Ok(QueueRecreation::Done) => {
                self.context.counts.recreations.add(1);
                let reason = text;
                warn!(queue = self.queue, %reason,
                    "recreated a queue that the broker could not serve; its messages will be \
                     republished");
                Ok(())
            }
            Ok(QueueRecreation::NotNeeded) => Ok(()),
            Err(fault) => Err(BrokerError::Unavailable(format!(
                "{text}; recreating the queue also failed: {fault}"
            ))),
        }
    }

    /// Opens a channel, declares the topology, sets the prefetch and subscribes.
    async fn attempt(
        &self,
        live: &RabbitConnection,
        bound: Duration,
    ) -> Result<OpenedConsumer, ConsumerError> {
        let names = &self.context.settings.names;
        let channel = open_channel(live).await.map_err(ConsumerError::Other)?;
        topology::declare_base(&channel, names).await.map_err(shared_error)?;
        topology::declare_own(&channel, names, &self.source).await.map_err(queue_error)?;
        let queue = self.own_queue(&channel).await.map_err(ConsumerError::Other)?;
        let (channel, lock) = if self.source.is_ordered() {
            let on_standby = || drop(self.faults().remove(&self.queue));
            let locked =
                single_consumer::acquire(live, &queue, &names.lock(&queue), on_standby).await;
            locked.map(|(channel, lock)| (channel, Some(lock))).map_err(ConsumerError::Other)?
        } else {
            (channel, None)
        };
        let name = short_string(queue).map_err(ConsumerError::Other)?;
        let begin = async {
            channel.basic_qos(self.prefetch, BasicQosOptions { global: false }).await?;
            let options = BasicConsumeOptions::default();
            channel
                .basic_consume(name, ShortString::default(), options, FieldTable::default())
                .await
        };
        match timeout(bound, begin).await {
            Ok(Ok(consumer)) => Ok(OpenedConsumer { channel, consumer, own: None, _lock: lock }),
            Ok(Err(error)) => {
                let what = format!("queue `{}`", self.queue);
                Err(match topology::explain(&what, &error) {
                    TopologyError::Internal(text) => ConsumerError::Queue(text),
                    TopologyError::Unanswered(_) | TopologyError::Other(_) => {
                        ConsumerError::Other(BrokerError::Unavailable(error.to_string()))
                    }
                })
            }
            Err(_) => Err(self.unanswered(live).await),
        }
    }

    /// Distinguishes an unresponsive broker from an unresponsive queue.
    async fn unanswered(&self, live: &RabbitConnection) -> ConsumerError {
        let text = format!("timed out subscribing to `{}`", self.queue);
        match open_channel(live).await {
            Ok(_) => ConsumerError::Queue(text),
            Err(_) => ConsumerError::Other(BrokerError::Unavailable(text)),
        }
    }

    /// Returns the name of the queue to consume. A control listener declares a new queue each time,
    /// because the broker may not yet have noticed that the previous connection is gone, and may
    /// still hold its exclusive queue.
    async fn own_queue(&self, channel: &Channel) -> Result<String, BrokerError> {
        let MessageSource::Control { topic, .. } = self.source else {
            return Ok(self.queue.clone());
        };
        let number = self.opened.fetch_add(1, Ordering::Relaxed) + 1;
        let queue = format!("{}.{number}", self.queue);
        let exchange = self.context.settings.names.broadcast_exchange(topic);
        topology::declare_listener(channel, &exchange, &queue).await?;
        Ok(queue)
    }

    /// Stops a live consumer. On cancellation, buffered deliveries are requeued, and the channel
    /// stays open for outstanding acks until the subscription is closed or the channel fails.
    async fn end(&mut self, channel: &Channel, mut consumer: Consumer) {
        if *self.mode.borrow() == ConsumerMode::Cancel {
            cancel(channel, &consumer).await;
            let mut left = self.inbox.take_all();
            // After the cancel, the stream yields the deliveries already received and ends.
            while let Ok(Some(Ok(delivery))) = timeout(CALL_TIMEOUT, consumer.next()).await {
                left.push(delivery.acker);
            }
            self.inbox.requeued.store(left.len(), Ordering::Release);
            requeue(left).await;
            self.inbox.end();
            let _ = self.mode.wait_for(|wish| *wish == ConsumerMode::Close).await;
        }
        // A cancel alone would leave unacknowledged deliveries with the channel.
        let Ok(text) = short_string("closed by its owner") else { return };
        let _ = timeout(CALL_TIMEOUT, channel.close(200, text)).await;
    }

    async fn consume(
        &mut self,
        channel: &Channel,
        consumer: &mut Consumer,
        acks: &AckWriter,
    ) -> ConsumerEnd {
        loop {
            tokio::select! {
                next = consumer.next() => match next {
                    Some(Ok(delivery)) => {
                        let acker = delivery.acker.clone();
                        self.inbox.push(self.delivery(delivery, acks), acker);
                    }
                    Some(Err(error)) => return ConsumerEnd::Lost(error.to_string()),
                    None if channel.status().connected() => return ConsumerEnd::Cancelled,
                    None => return ConsumerEnd::Lost("the channel ended".to_owned()),
                },
                () = stop_requested(&mut self.mode) => return ConsumerEnd::Requested,
            }
        }
    }

    fn delivery(&self, from: lapin::message::Delivery, acks: &AckWriter) -> Delivery {
        let properties = &from.properties;
        Delivery {
            routing_key: from.routing_key.to_string(),
            message_id: properties.message_id().as_ref().map(ToString::to_string),
            correlation_id: properties.correlation_id().as_ref().map(ToString::to_string),
            reply_to: properties.reply_to().as_ref().map(ToString::to_string),
            user_id: properties.user_id().as_ref().map(ToString::to_string),
            headers: match self.source {
                MessageSource::Trigger(_) | MessageSource::External(_) => event_headers(properties),
                _ => text_headers(properties.headers().as_ref()),
            },
            body: Bytes::from(from.data),
            acker: acks.acker(from.delivery_tag, from.acker),
        }
    }
}

/// Classifies an error in the shared topology, which does not count against any queue.
fn shared_error(fault: TopologyError) -> ConsumerError {
    match fault {
        TopologyError::Internal(text) => ConsumerError::Shared(text),
        TopologyError::Unanswered(_) | TopologyError::Other(_) => {
            ConsumerError::Other(fault.into())
        }
    }
}

/// Attributes an internal error to the queue. A timeout while declaring it is inconclusive.
fn queue_error(fault: TopologyError) -> ConsumerError {
    match fault {
        TopologyError::Internal(text) => ConsumerError::Queue(text),
        TopologyError::Unanswered(_) | TopologyError::Other(_) => {
            ConsumerError::Other(fault.into())
        }
    }
}

/// Cancels a consumer. It is not an error if the broker has already cancelled it.
async fn cancel(channel: &Channel, consumer: &Consumer) {
    let cancel = channel.basic_cancel(consumer.tag(), BasicCancelOptions::default());
    let _ = timeout(CALL_TIMEOUT, cancel).await;
}

/// Requeues deliveries. It uses a nack because, from RabbitMQ 4.3 on, a reject counts towards the
/// delivery limit.
async fn requeue(left: Vec<lapin::Acker>) {
    for acker in left {
        let back = acker.nack(BasicNackOptions { multiple: false, requeue: true });
        let _ = timeout(CALL_TIMEOUT, back).await;
    }
}

fn answer(
    first: &mut Option<oneshot::Sender<Result<(), BrokerError>>>,
    outcome: Result<(), BrokerError>,
) {
    if let Some(first) = first.take() {
        let _ = first.send(outcome);
    }
}

/// Waits until the subscription is cancelled, closed or dropped.
async fn stop_requested(stopped: &mut watch::Receiver<ConsumerMode>) {
    let _ = stopped.wait_for(|wish| *wish >= ConsumerMode::Cancel).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_cancellation_resubscribes_without_delay() {
        let lost = ConsumerEnd::Lost("the connection ended".to_owned());
        assert!(pause_after(&lost, &mut RetryBackoff::new()) > Duration::ZERO);
        let mut pauses = RetryBackoff::new();
        assert_eq!(pause_after(&ConsumerEnd::Cancelled, &mut pauses), Duration::ZERO);
        let next = pause_after(&ConsumerEnd::Cancelled, &mut pauses);
        assert!(next > Duration::ZERO && pause_after(&ConsumerEnd::Cancelled, &mut pauses) > next);
    }
}
