//! Queues in memory, for one process: the broker of `run`, `dev` and the simulator.
//!
//! Consumers pull: a subscription takes the oldest message when it is asked for one and holds
//! fewer than its prefetch. Waiting consumers are woken in the order in which they began to
//! wait, one a message. Everything is forgotten at exit; the store publishes again what is
//! ready. Every queue has a bound, because nothing here may grow with a peer that never reads.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use standfast_domain::ids::Queue;
use standfast_engine::ports::{
    Acker, Broker, BrokerError, BrokerHealth, BrokerMessage, Delivery, MessageDestination,
    MessageSource, QueueDepth, Subscription, Topic,
};
use tokio::sync::Notify;

use crate::limits::check_message;

/// Messages of one step queue. A wake is some 300 bytes, so a full queue holds about 30 MB;
/// what is refused beyond it is published again from the store once the queue has drained.
pub const STEP_MESSAGES_MAX: usize = 100_000;

/// Messages of each queue that a person or a test reads: rejected, dead steps, replies. The
/// oldest goes first: these tell of trouble, and the newest trouble is what is looked for.
pub const RETAINED_MESSAGES_MAX: usize = 1_000;

/// Messages that one listener to control may fall behind; it then looks at everything instead.
pub const CONTROL_MESSAGES_MAX: usize = 1_000;

/// Names one queue of the process.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum InProcessQueueKey {
    Steps(Queue),
    Intake,
    DeadSteps,
    Deferred,
    Trigger(String),
    Rejected,
    Reply(String),
    /// One listener's own; goes with it.
    Control(Topic, u64),
}

impl InProcessQueueKey {
    fn of_destination(destination: &MessageDestination) -> Option<Self> {
        Some(match destination {
            MessageDestination::Steps(queue) => Self::Steps(queue.clone()),
            MessageDestination::Rejected => Self::Rejected,
            MessageDestination::Deferred => Self::Deferred,
            MessageDestination::Reply(name) => Self::Reply(name.clone()),
            MessageDestination::Events(_) => return None,
        })
    }

    /// Gives the queue that a subscription of that number takes from.
    fn of_source(source: &MessageSource, number: u64) -> Self {
        match source {
            MessageSource::Steps(queue) => Self::Steps(queue.clone()),
            MessageSource::Intake => Self::Intake,
            MessageSource::DeadSteps => Self::DeadSteps,
            MessageSource::Deferred => Self::Deferred,
            MessageSource::Trigger(name) => Self::Trigger(name.clone()),
            MessageSource::Control { topic, .. } => Self::Control(*topic, number),
        }
    }

    /// Gives the routing key that a delivery shows, the same as on RabbitMQ.
    fn routing_key(&self) -> String {
        match self {
            Self::Steps(queue) => format!("standfast.steps.{queue}"),
            Self::Intake => "submit".to_owned(),
            Self::DeadSteps => "steps".to_owned(),
            Self::Rejected => "standfast.rejected".to_owned(),
            Self::Deferred => "standfast.deferred".to_owned(),
            Self::Reply(name) | Self::Trigger(name) => name.clone(),
            Self::Control(..) => "standfast.control".to_owned(),
        }
    }
}

/// One queue: what is ready, and who may be told.
#[derive(Default)]
struct InProcessQueue {
    ready: VecDeque<BrokerMessage>,
    consumers: u64,
    message_arrived: Arc<Notify>,
}

/// One subscription's deliveries that are not ended.
struct UnackedDeliveries {
    queue: InProcessQueueKey,
    messages: BTreeMap<u64, BrokerMessage>,
}

#[derive(Default)]
struct InProcessState {
    /// In order, so that whoever listens is told in the same one under the same seed.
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
            return Ok(()); // nobody can have asked to be told
        };
        if let InProcessQueueKey::Reply(name) = &place
            && !self.queues.contains_key(&place)
        {
            return Err(BrokerError::Refused(format!("reply queue `{name}` does not exist")));
        }
        let shelf = self.queue(&place);
        if matches!(place, InProcessQueueKey::Steps(_)) && shelf.ready.len() >= STEP_MESSAGES_MAX {
            return Err(BrokerError::Refused(format!(
                "queue `{}` is full with {STEP_MESSAGES_MAX} messages",
                place.routing_key()
            )));
        }
        self.enqueue(&place, message);
        Ok(())
    }

    /// Puts a message at a queue's end; where only the newest are kept, the oldest goes.
    fn enqueue(&mut self, place: &InProcessQueueKey, message: BrokerMessage) {
        let shelf = self.queue(place);
        if !matches!(place, InProcessQueueKey::Steps(_))
            && shelf.ready.len() >= RETAINED_MESSAGES_MAX
        {
            shelf.ready.pop_front();
        }
        shelf.ready.push_back(message);
        shelf.message_arrived.notify_one();
    }

    /// Puts a word at the end of each listener's queue. One that is far behind is told to look
    /// at everything, which is what it would come to.
    fn notify_listeners(&mut self, topic: Topic, body: &Bytes) {
        for (place, shelf) in &mut self.queues {
            if !matches!(place, InProcessQueueKey::Control(of, _) if *of == topic) {
                continue;
            }
            let mut body = body.clone();
            if shelf.ready.len() >= CONTROL_MESSAGES_MAX {
                shelf.ready.clear();
                body = Bytes::new();
            }
            shelf.ready.push_back(control_message(body));
            shelf.message_arrived.notify_one();
        }
    }

    /// Ends a subscription: what it held goes back to the front, in its old order. One that
    /// had ceased counts as no consumer any more.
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
        let shelf = self.queue(&place);
        shelf.consumers = shelf.consumers.saturating_sub(u64::from(!ceased));
        for (_, message) in held.into_iter().rev() {
            shelf.ready.push_front(message);
        }
        // One call a message could be many; the waiting consumers are few.
        for _ in 0..(shelf.consumers).min(shelf.ready.len() as u64) {
            shelf.message_arrived.notify_one();
        }
    }

    /// Takes one delivery out of its subscription; none if that has ended.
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
        destination: MessageDestination::Rejected, // read by nobody: it is in its queue already
        message_id: String::new(),
        correlation_id: None,
        headers: Vec::new(),
        body,
    }
}

/// Moves messages between the parts of one process.
#[derive(Clone, Default)]
pub struct InProcessBroker {
    state: Arc<Mutex<InProcessState>>,
}

impl InProcessBroker {
    /// Starts with no queue and no message.
    pub fn new() -> Self {
        Self::default()
    }

    /// Opens a reply queue, so that [`MessageDestination::Reply`] with this name is taken.
    pub fn open_reply(&self, name: &str) {
        self.lock().queue(&InProcessQueueKey::Reply(name.to_owned()));
    }

    /// Removes a reply queue with what it holds.
    pub fn close_reply(&self, name: &str) {
        self.lock().queues.remove(&InProcessQueueKey::Reply(name.to_owned()));
    }

    /// Takes the replies that have come, oldest first.
    pub fn take_replies(&self, name: &str) -> Vec<BrokerMessage> {
        self.take(&InProcessQueueKey::Reply(name.to_owned()))
    }

    /// Takes what was rejected, oldest first.
    pub fn take_rejected(&self) -> Vec<BrokerMessage> {
        self.take(&InProcessQueueKey::Rejected)
    }

    fn take(&self, place: &InProcessQueueKey) -> Vec<BrokerMessage> {
        let mut state = self.lock();
        let shelf = state.queues.get_mut(place);
        shelf.map(|shelf| shelf.ready.drain(..).collect()).unwrap_or_default()
    }

    /// The state is changed by short calls that do not panic half-way, so a poisoned lock
    /// still guards whole state.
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
        let shelf = state.queue(&place);
        shelf.consumers += 1;
        let arrived = shelf.message_arrived.clone();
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
        let shelf = state.queues.get(&InProcessQueueKey::Steps(queue.clone()));
        Ok(shelf.map_or(QueueDepth::default(), |shelf| QueueDepth {
            ready: shelf.ready.len() as u64,
            consumers: shelf.consumers,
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
    /// Tells one waiting consumer of the queue that a message came.
    arrived: Arc<Notify>,
    /// Tells this consumer that it holds one delivery less.
    capacity_freed: Arc<Notify>,
    /// Takes nothing more; what it took may still be ended.
    is_cancelled: AtomicBool,
    is_closed: AtomicBool,
}

/// What one look at the queue found.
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
            // A wake that comes between the look and the wait is kept by `Notify`, and one
            // that reaches a cancelled wait is passed on to the next consumer. A consumer
            // without room waits for its own acks only, so it takes nobody's wake.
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

    /// Nothing is taken before it is asked for, so there is nothing to give back.
    async fn cancel(&mut self) -> usize {
        if !self.is_cancelled.swap(true, Ordering::AcqRel) {
            let mut state = self.broker.lock();
            let shelf = state.queue(&self.queue);
            shelf.consumers = shelf.consumers.saturating_sub(1);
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
    fn a_full_step_queue_refuses_and_a_full_rejected_queue_forgets_its_oldest() {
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
