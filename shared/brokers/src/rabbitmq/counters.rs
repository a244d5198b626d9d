//! Metrics of the RabbitMQ adapter.

use std::sync::atomic::{AtomicU64, Ordering};

/// A monotonic counter.
#[derive(Debug, Default)]
pub(crate) struct AtomicCounter(AtomicU64);

impl AtomicCounter {
    pub(crate) fn add(&self, number: u64) {
        self.0.fetch_add(number, Ordering::Relaxed);
    }

    fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct SharedRabbitCounters {
    pub(crate) reconnections: AtomicCounter,
    pub(crate) resubscriptions: AtomicCounter,
    pub(crate) recreations: AtomicCounter,
    pub(crate) confirmed: AtomicCounter,
    pub(crate) returned: AtomicCounter,
    pub(crate) nacked: AtomicCounter,
    pub(crate) unanswered: AtomicCounter,
    pub(crate) acks_lost: AtomicCounter,
}

impl SharedRabbitCounters {
    pub(crate) fn read(&self) -> RabbitCounters {
        RabbitCounters {
            reconnections: self.reconnections.value(),
            resubscriptions: self.resubscriptions.value(),
            recreations: self.recreations.value(),
            confirmed: self.confirmed.value(),
            returned: self.returned.value(),
            nacked: self.nacked.value(),
            unanswered: self.unanswered.value(),
            acks_lost: self.acks_lost.value(),
        }
    }
}

/// Monotonic counters since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RabbitCounters {
    /// Reconnections of the publishing and consuming connections combined.
    pub reconnections: u64,
    /// Subscriptions restored after the broker or the network ended them.
    pub resubscriptions: u64,
    /// Queues recreated because the broker could not serve them.
    pub recreations: u64,
    /// Messages that the broker confirmed and did not return.
    pub confirmed: u64,
    /// Messages returned as unroutable.
    pub returned: u64,
    /// Messages that the broker refused with a nack.
    pub nacked: u64,
    /// Messages not confirmed before their deadline. They may still have been queued.
    pub unanswered: u64,
    /// Acknowledgements that did not reach the broker. Those messages are redelivered.
    pub acks_lost: u64,
}

/// The current status of the connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RabbitStatus {
    /// The connection for publishing is open.
    pub publishing: bool,
    /// The connection for consuming is open.
    pub consuming: bool,
    /// The broker is blocking publishers because of a memory or disk alarm.
    pub blocked: bool,
}
