//! In-memory queues for one process: the broker of `run`, `dev` and the simulator.
//!
//! Consumers pull: a subscription takes the oldest message when it is polled and has fewer
//! unacknowledged deliveries than its prefetch. Waiting consumers are woken in FIFO order, one per
//! message. Messages are lost at exit, and ready steps are republished from the store. Every queue
//! is bounded, so that a consumer that never reads cannot exhaust the memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use standfast_domain::ids::Queue;
use standfast_ports::{
    Acker, Broker, BrokerError, BrokerHealth, BrokerMessage, Delivery, MessageDestination,
    MessageSource, QueueDepth, Subscription, Topic,
};
use tokio::sync::Notify;

use crate::limits::check_message;

/// The capacity of a step queue. A wake message has about 300 bytes, so a full queue holds about 30
/// MB. Messages rejected beyond that are republished from the store once the queue has drained.
pub const STEP_MESSAGES_MAX: usize = 100_000;

/// The capacity of each queue that an operator or a test reads: rejected messages, dead steps and
/// replies. The oldest message is dropped first, because the most recent failures matter most.
pub const RETAINED_MESSAGES_MAX: usize = 1_000;

/// How far a control listener may lag. Its backlog is then replaced by one empty message, which
/// makes it recheck everything.
pub const CONTROL_MESSAGES_MAX: usize = 1_000;

/// Identifies a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum InProcessQueueKey {
    Steps(Queue),
    Intake,
    DeadSteps,
    Deferred,
    Mailbox,
    Overflow,
    External(String),
    Trigger(String),
    Rejected,
    Reply(String),
    /// A listener's exclusive queue, which is removed with its subscription.
    Control(Topic, u64),
}

impl InProcessQueueKey {
    fn of_destination(destination: &MessageDestination) -> Option<Self> {
        Some(match destination {
            MessageDestination::Steps(queue) => Self::Steps(queue.clone()),
            MessageDestination::Rejected => Self::Rejected,
            MessageDestination::Deferred => Self::Deferred,
            MessageDestination::Overflow => Self::Overflow,
            MessageDestination::Reply(name) => Self::Reply(name.clone()),
            MessageDestination::Events(_) => return None,
        })
    }

    /// Returns the queue that the subscription with this number consumes.
    fn of_source(source: &MessageSource, number: u64) -> Self {
        match source {
            MessageSource::Steps(queue) => Self::Steps(queue.clone()),
            MessageSource::Intake => Self::Intake,
            MessageSource::DeadSteps => Self::DeadSteps,
            MessageSource::Deferred => Self::Deferred,
            MessageSource::Mailbox => Self::Mailbox,
            MessageSource::Overflow => Self::Overflow,
            MessageSource::External(name) => Self::External(name.clone()),
            MessageSource::Trigger(name) => Self::Trigger(name.clone()),
            MessageSource::Control { topic, .. } => Self::Control(*topic, number),
        }
    }

    /// Returns the routing key of a delivery, which is the same as on RabbitMQ.
    fn routing_key(&self) -> String {
        match self {
            Self::Steps(queue) => format!("standfast.steps.{queue}"),
            Self::Intake => "submit".to_owned(),
            Self::DeadSteps => "steps".to_owned(),
            Self::Rejected => "standfast.rejected".to_owned(),
            Self::Deferred => "standfast.deferred".to_owned(),
            Self::Mailbox => "signal".to_owned(),
            Self::Overflow => "standfast.overflow".to_owned(),
            Self::Reply(name) | Self::Trigger(name) | Self::External(name) => name.clone(),
            Self::Control(..) => "standfast.control".to_owned(),
        }
    }
}

/// The ready messages and the consumers of one queue.
#[derive(Default)]
struct InProcessQueue {
    ready: VecDeque<BrokerMessage>,
    consumers: u64,
    message_arrived: Arc<Notify>,
}

/// The unacknowledged deliveries of one subscription, by tag.
struct UnackedDeliveries {
    queue: InProcessQueueKey,
    messages: BTreeMap<u64, BrokerMessage>,
}

#[derive(Default)]
struct InProcessState {
    /// Ordered, so that listeners are notified in a deterministic order in simulations.
    queues: BTreeMap<InProcessQueueKey, InProcessQueue>,
    subscriptions: BTreeMap<u64, UnackedDeliveries>,
    last_number: u64,
}

impl InProcessState {
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn queue(&mut self, place: &InProcessQueueKey) -> &mut InProcessQueue {
        self.queues.entry(place.clone()).or_default()
    }

    fn publish(&mut self, message: BrokerMessage) -> Result<(), BrokerError> {
        check_message(&message)?;
        let Some(place) = InProcessQueueKey::of_destination(&message.destination) else {
            return Ok(()); // events have no subscribers in process
        };
        if let InProcessQueueKey::Reply(name) = &place
            && !self.queues.contains_key(&place)
        {
            return Err(BrokerError::Refused(format!("reply queue `{name}` does not exist")));
        }
        let queue = self.queue(&place);
        if matches!(place, InProcessQueueKey::Steps(_)) && queue.ready.len() >= STEP_MESSAGES_MAX {
            return Err(BrokerError::Refused(format!(
                "queue `{}` is full with {STEP_MESSAGES_MAX} messages",
                place.routing_key()
            )));
        }
        self.enqueue(&place, message);
        Ok(())
    }

    /// Appends a message. A full queue drops its oldest message, unless it is a step queue.
    fn enqueue(&mut self, place: &InProcessQueueKey, message: BrokerMessage) {
        let queue = self.queue(place);
        if !matches!(place, InProcessQueueKey::Steps(_))
            && queue.ready.len() >= RETAINED_MESSAGES_MAX
        {
            queue.ready.pop_front();
        }
        queue.ready.push_back(message);
        queue.message_arrived.notify_one();
    }

    /// Appends a broadcast to the queue of each listener. A full backlog is replaced by an empty
    /// message, which makes the listener recheck everything and so has the same effect.
    fn notify_listeners(&mut self, topic: Topic, body: &Bytes) {
        for (place, queue) in &mut self.queues {
            if !matches!(place, InProcessQueueKey::Control(of, _) if *of == topic) {
                continue;
            }
            let mut body = body.clone();
            if queue.ready.len() >= CONTROL_MESSAGES_MAX {
                queue.ready.clear();
                body = Bytes::new();
            }
            queue.ready.push_back(control_message(body));
            queue.message_arrived.notify_one();
        }
    }

    /// Ends a subscription, and requeues its unacknowledged messages at the front in their original
    /// order. `ceased` means that it was cancelled, and is already excluded from the consumer
    /// count.
    fn end_subscription(&mut self, holder: u64, ceased: bool) {
        let Some(UnackedDeliveries { queue: place, messages: held }) =
            self.subscriptions.remove(&holder)
        else {
            return;
        };
        if let InProcessQueueKey::Control(..) = place {
            self.queues.remove(&place);
            return;
        }
        let queue = self.queue(&place);
        queue.consumers = queue.consumers.saturating_sub(u64::from(!ceased));
        for (_, message) in held.into_iter().rev() {
            queue.ready.push_front(message);
        }
        // Notify at most once per consumer, since there may be far more messages.
        for _ in 0..(queue.consumers).min(queue.ready.len() as u64) {
            queue.message_arrived.notify_one();
        }
    }

    /// Removes an unacknowledged delivery. Returns `None` if its subscription has ended.
    fn take_unacked(
        &mut self,
        holder: u64,
        tag: u64,
    ) -> Option<(InProcessQueueKey, BrokerMessage)> {
        let holder = self.subscriptions.get_mut(&holder)?;
        let message = holder.messages.remove(&tag)?;
        Some((holder.queue.clone(), message))
    }
}

fn control_message(body: Bytes) -> BrokerMessage {
    BrokerMessage {
        destination: MessageDestination::Rejected, // unused: broadcasts are not routed
        message_id: String::new(),
        correlation_id: None,
        headers: Vec::new(),
        body,
    }
}

/// A broker for the components of one process.
#[derive(Clone, Default)]
pub struct InProcessBroker {
    state: Arc<Mutex<InProcessState>>,
}

impl InProcessBroker {
    /// Creates a broker without queues.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a reply queue, so that [`MessageDestination::Reply`] with this name is accepted.
    pub fn open_reply(&self, name: &str) {
        self.lock().queue(&InProcessQueueKey::Reply(name.to_owned()));
    }

    /// Removes a reply queue and its messages.
    pub fn close_reply(&self, name: &str) {
        self.lock().queues.remove(&InProcessQueueKey::Reply(name.to_owned()));
    }

    /// Drains a reply queue, oldest first.
    pub fn take_replies(&self, name: &str) -> Vec<BrokerMessage> {
        self.take(&InProcessQueueKey::Reply(name.to_owned()))
    }

    /// Drains the rejected messages, oldest first.
    pub fn take_rejected(&self) -> Vec<BrokerMessage> {
        self.take(&InProcessQueueKey::Rejected)
    }

    fn take(&self, place: &InProcessQueueKey) -> Vec<BrokerMessage> {
        let mut state = self.lock();
        let queue = state.queues.get_mut(place);
        queue.map(|queue| queue.ready.drain(..).collect()).unwrap_or_default()
    }

    /// Ignores poisoning: updates are short and do not panic halfway, so the state stays
    /// consistent.
    fn lock(&self) -> MutexGuard<'_, InProcessState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl Broker for InProcessBroker {
    async fn declare(&self, queue: &Queue) -> Result<(), BrokerError> {
        self.lock().queue(&InProcessQueueKey::Steps(queue.clone()));
        Ok(())
    }

    async fn publish(
        &self,
        messages: Vec<BrokerMessage>,
        _bound: Duration,
    ) -> Vec<Result<(), BrokerError>> {
        let mut state = self.lock();
        messages.into_iter().map(|message| state.publish(message)).collect()
    }

    fn notify_listeners(&self, topic: Topic, body: Bytes) {
        self.lock().notify_listeners(topic, &body);
    }

    async fn subscribe(
        &self,
        source: MessageSource,
        prefetch: u16,
    ) -> Result<Box<dyn Subscription>, BrokerError> {
        let mut state = self.lock();
        let number = state.next_number();
        let place = InProcessQueueKey::of_source(&source, number);
        let queue = state.queue(&place);
        queue.consumers += 1;
        let arrived = queue.message_arrived.clone();
        state
            .subscriptions
            .insert(number, UnackedDeliveries { queue: place.clone(), messages: BTreeMap::new() });
        drop(state);
        Ok(Box::new(InProcessSubscription {
            broker: self.clone(),
            queue: place,
            number,
            prefetch: usize::from(prefetch.max(1)),
            arrived,
            capacity_freed: Arc::default(),
            is_cancelled: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
        }))
    }

    async fn depth(&self, queue: &Queue) -> Result<QueueDepth, BrokerError> {
        let state = self.lock();
        let queue_state = state.queues.get(&InProcessQueueKey::Steps(queue.clone()));
        Ok(queue_state.map_or(QueueDepth::default(), |queue_state| QueueDepth {
            ready: queue_state.ready.len() as u64,
            consumers: queue_state.consumers,
        }))
    }

    async fn health(&self) -> BrokerHealth {
        BrokerHealth {
            product: "in-process queues".to_owned(),
            connected: true,
            blocked: None,
            faults: Vec::new(),
        }
    }
}

struct InProcessSubscription {
    broker: InProcessBroker,
    queue: InProcessQueueKey,
    number: u64,
    prefetch: usize,
    /// Wakes one waiting consumer of the queue when a message arrives.
    arrived: Arc<Notify>,
    /// Wakes this consumer when one of its deliveries is acked or dead-lettered.
    capacity_freed: Arc<Notify>,
    /// If set, no more messages are taken, but outstanding deliveries can still be acked.
    is_cancelled: AtomicBool,
    is_closed: AtomicBool,
}

enum PollResult {
    Taken(Delivery),
    Full,
    Empty,
}

impl InProcessSubscription {
    fn poll_queue(&self) -> PollResult {
        let mut state = self.broker.lock();
        let held = state.subscriptions.get(&self.number).map_or(0, |holder| holder.messages.len());
        if held >= self.prefetch {
            return PollResult::Full;
        }
        let Some(message) = state.queue(&self.queue).ready.pop_front() else {
            return PollResult::Empty;
        };
        let tag = state.next_number();
        let delivery = self.delivery(&message, tag);
        if let Some(holder) = state.subscriptions.get_mut(&self.number) {
            holder.messages.insert(tag, message);
        }
        PollResult::Taken(delivery)
    }

    fn delivery(&self, message: &BrokerMessage, tag: u64) -> Delivery {
        Delivery {
            body: message.body.clone(),
            routing_key: self.queue.routing_key(),
            message_id: Some(message.message_id.clone()).filter(|id| !id.is_empty()),
            correlation_id: message.correlation_id.clone(),
            reply_to: None,
            user_id: None,
            headers: message.headers.clone(),
            acker: Box::new(InProcessAcker {
                broker: self.broker.clone(),
                subscription: self.number,
                tag,
                capacity_freed: self.capacity_freed.clone(),
            }),
        }
    }

    fn end(&self) {
        if !self.is_closed.swap(true, Ordering::AcqRel) {
            let ceased = self.is_cancelled.load(Ordering::Acquire);
            self.broker.lock().end_subscription(self.number, ceased);
        }
    }
}

#[async_trait]
impl Subscription for InProcessSubscription {
    async fn next(&mut self) -> Option<Delivery> {
        loop {
            if !self.is_subscribed() {
                return None;
            }
            // `Notify` stores a notification that arrives between the poll and the wait, and
            // forwards one that reaches a cancelled wait to the next consumer. A consumer at its
            // prefetch limit waits only for its own acks, so it consumes no other's notification.
            match self.poll_queue() {
                PollResult::Taken(delivery) => return Some(delivery),
                PollResult::Full => self.capacity_freed.notified().await,
                PollResult::Empty => self.arrived.notified().await,
            }
        }
    }

    fn is_subscribed(&self) -> bool {
        !self.is_closed.load(Ordering::Acquire) && !self.is_cancelled.load(Ordering::Acquire)
    }

    /// Messages are only taken on demand, so there is nothing to requeue.
    async fn cancel(&mut self) -> usize {
        if !self.is_cancelled.swap(true, Ordering::AcqRel) {
            let mut state = self.broker.lock();
            let queue = state.queue(&self.queue);
            queue.consumers = queue.consumers.saturating_sub(1);
        }
        0
    }

    async fn close(&mut self) {
        self.end();
    }
}

impl Drop for InProcessSubscription {
    fn drop(&mut self) {
        self.end();
    }
}

struct InProcessAcker {
    broker: InProcessBroker,
    subscription: u64,
    tag: u64,
    capacity_freed: Arc<Notify>,
}

#[async_trait]
impl Acker for InProcessAcker {
    async fn ack(self: Box<Self>) -> bool {
        let settled = self.broker.lock().take_unacked(self.subscription, self.tag);
        self.capacity_freed.notify_one();
        settled.is_some()
    }

    async fn dead_letter(self: Box<Self>) -> bool {
        let mut state = self.broker.lock();
        let Some((place, mut message)) = state.take_unacked(self.subscription, self.tag) else {
            return false;
        };
        let target = match place {
            InProcessQueueKey::Steps(_) => Some(InProcessQueueKey::DeadSteps),
            InProcessQueueKey::Intake => Some(InProcessQueueKey::Rejected),
            InProcessQueueKey::DeadSteps
            | InProcessQueueKey::Rejected
            | InProcessQueueKey::Deferred
            | InProcessQueueKey::Mailbox
            | InProcessQueueKey::Overflow
            | InProcessQueueKey::External(_)
            | InProcessQueueKey::Trigger(_)
            | InProcessQueueKey::Reply(_)
            | InProcessQueueKey::Control(..) => None,
        };
        if let Some(target) = target {
            let from = place.routing_key();
            message.headers.push(("x-first-death-queue".to_owned(), from));
            message.headers.push(("x-first-death-reason".to_owned(), "rejected".to_owned()));
            state.enqueue(&target, message);
        }
        drop(state);
        self.capacity_freed.notify_one();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(destination: MessageDestination, id: usize) -> BrokerMessage {
        BrokerMessage {
            destination,
            message_id: format!("m{id}"),
            correlation_id: None,
            headers: Vec::new(),
            body: Bytes::from_static(b"{}"),
        }
    }

    #[test]
    fn a_full_step_queue_refuses_and_a_full_rejected_queue_drops_its_oldest() {
        let mut state = InProcessState::default();
        let steps = MessageDestination::Steps(Queue::new("q").unwrap());
        for id in 0..STEP_MESSAGES_MAX {
            state.publish(message(steps.clone(), id)).unwrap();
        }
        let refusal = state.publish(message(steps, 0)).unwrap_err();
        assert!(matches!(refusal, BrokerError::Refused(_)), "{refusal}");
        for id in 0..=RETAINED_MESSAGES_MAX {
            state.publish(message(MessageDestination::Rejected, id)).unwrap();
        }
        let kept = &state.queues[&InProcessQueueKey::Rejected].ready;
        assert_eq!((kept.len(), kept[0].message_id.as_str()), (RETAINED_MESSAGES_MAX, "m1"));
    }
}
