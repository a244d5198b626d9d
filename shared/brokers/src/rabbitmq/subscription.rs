//! The handle of a subscription, and the inbox that its consumer task fills.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use standfast_ports::{Acker, Delivery, Subscription};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::settings::CALL_TIMEOUT;

/// Buffers deliveries between the consumer task and the subscriber. Bounded by the prefetch.
#[derive(Default)]
pub(crate) struct DeliveryInbox {
    /// Each delivery with a clone of its acker, for requeueing.
    arrived: Mutex<VecDeque<(Delivery, lapin::Acker)>>,
    pub(crate) changed: Notify,
    /// True until a control listener has been notified that it may have missed messages.
    pub(crate) may_have_missed: AtomicBool,
    pub(crate) subscribed: AtomicBool,
    ended: AtomicBool,
    /// The number of deliveries requeued on cancellation.
    pub(crate) requeued: AtomicUsize,
}

impl DeliveryInbox {
    pub(crate) fn lock(&self) -> MutexGuard<'_, VecDeque<(Delivery, lapin::Acker)>> {
        self.arrived.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn push(&self, delivery: Delivery, acker: lapin::Acker) {
        self.lock().push_back((delivery, acker));
        self.changed.notify_one();
    }

    /// Drains the deliveries that the subscriber has not taken, so that they can be requeued.
    pub(crate) fn take_all(&self) -> Vec<lapin::Acker> {
        self.lock().drain(..).map(|(_, acker)| acker).collect()
    }

    pub(crate) fn clear(&self) {
        self.subscribed.store(false, Ordering::Release);
        self.lock().clear();
    }

    pub(crate) fn end(&self) {
        self.clear();
        self.ended.store(true, Ordering::Release);
        self.changed.notify_one();
    }
}

/// The state that the subscriber requests of the consumer task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConsumerMode {
    Consume,
    Cancel,
    Close,
}

/// A subscription to one source, kept alive until it is cancelled, closed or dropped.
pub(crate) struct RabbitSubscription {
    pub(crate) inbox: Arc<DeliveryInbox>,
    /// Dropping it ends the task, as [`ConsumerMode::Close`] does.
    pub(crate) mode: watch::Sender<ConsumerMode>,
    pub(crate) task: Option<JoinHandle<()>>,
}

#[async_trait]
impl Subscription for RabbitSubscription {
    async fn next(&mut self) -> Option<Delivery> {
        loop {
            if self.inbox.may_have_missed.swap(false, Ordering::AcqRel) {
                return Some(missed_messages_delivery());
            }
            if let Some((delivery, _)) = self.inbox.lock().pop_front() {
                return Some(delivery);
            }
            if self.inbox.ended.load(Ordering::Acquire) {
                return None;
            }
            self.inbox.changed.notified().await;
        }
    }

    fn is_subscribed(&self) -> bool {
        self.inbox.subscribed.load(Ordering::Acquire)
    }

    async fn cancel(&mut self) -> usize {
        let _ = self.mode.send(ConsumerMode::Cancel);
        let ended = async {
            while !self.inbox.ended.load(Ordering::Acquire) {
                self.inbox.changed.notified().await;
            }
        };
        // If the broker is unavailable, there is nothing to requeue.
        let _ = timeout(CALL_TIMEOUT, ended).await;
        self.inbox.requeued.load(Ordering::Acquire)
    }

    async fn close(&mut self) {
        let _ = self.mode.send(ConsumerMode::Close);
        if let Some(task) = self.task.take() {
            let _ = timeout(CALL_TIMEOUT, task).await;
        }
        self.inbox.end();
    }
}

/// Creates the empty delivery that notifies a listener that it may have missed messages.
fn missed_messages_delivery() -> Delivery {
    Delivery {
        body: Bytes::new(),
        routing_key: String::new(),
        message_id: None,
        correlation_id: None,
        reply_to: None,
        user_id: None,
        headers: Vec::new(),
        acker: Box::new(NoopAcker),
    }
}

struct NoopAcker;

#[async_trait]
impl Acker for NoopAcker {
    async fn ack(self: Box<Self>) -> bool {
        true
    }

    async fn dead_letter(self: Box<Self>) -> bool {
        true
    }
}
