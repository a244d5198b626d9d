//! Receives cancellation notices over AMQP.
//!
//! A notice only triggers an immediate heartbeat; the API's response is authoritative. A worker
//! without permission to subscribe detects cancellation at its next regular heartbeat.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::StreamExt;
use lapin::options::{BasicConsumeOptions, QueueBindOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::{Connection, Consumer};
use standfast_protocol::amqp::{CONTROL_EXCHANGE, ControlMessage, control_queue};
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use crate::amqp::{in_time, short};
use crate::error::Error;

/// The queue length limit for an unresponsive worker. The oldest messages are dropped first.
const MESSAGES_MAX: i32 = 10_000;

/// Routes cancellation notices to this worker's attempts.
#[derive(Default)]
pub(crate) struct CancelNoticeReceiver {
    listeners: Mutex<BTreeMap<String, Vec<ListeningAttempt>>>,
    /// A counter that makes each connection's queue name unique.
    queues: AtomicU64,
}

struct ListeningAttempt {
    step: String,
    attempt: u32,
    heartbeat_now: Arc<Notify>,
}

/// An attempt's registration, removed on drop.
pub(crate) struct AttemptListener<'r> {
    notices: &'r CancelNoticeReceiver,
    task: String,
    /// Notified when a heartbeat is to be sent now, also before the first one.
    pub(crate) heartbeat_now: Arc<Notify>,
}

impl Drop for AttemptListener<'_> {
    fn drop(&mut self) {
        let mut table = self.notices.lock();
        let Some(of_task) = table.get_mut(&self.task) else { return };
        of_task.retain(|other| !Arc::ptr_eq(&other.heartbeat_now, &self.heartbeat_now));
        if of_task.is_empty() {
            table.remove(&self.task);
        }
    }
}

impl CancelNoticeReceiver {
    /// Registers an attempt. Call this before claiming it, so that no notice is missed.
    pub(crate) fn listen(&self, task: &str, step: &str, attempt: u32) -> AttemptListener<'_> {
        let beat = Arc::new(Notify::new());
        let listening =
            ListeningAttempt { step: step.to_owned(), attempt, heartbeat_now: Arc::clone(&beat) };
        self.lock().entry(task.to_owned()).or_default().push(listening);
        AttemptListener { notices: self, task: task.to_owned(), heartbeat_now: beat }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Vec<ListeningAttempt>>> {
        self.listeners.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn handle_message(&self, body: &[u8]) {
        let Ok(message) = serde_json::from_slice::<ControlMessage>(body) else { return };
        for listening in self.lock().get(&message.task).into_iter().flatten() {
            if message.means(&listening.step, listening.attempt) {
                listening.heartbeat_now.notify_one();
            }
        }
    }

    fn notify_all(&self) {
        self.lock().values().flatten().for_each(|listening| listening.heartbeat_now.notify_one());
    }
}

/// Subscribes to notices until the returned handle is dropped.
pub(crate) async fn subscribe(
    recalls: &Arc<CancelNoticeReceiver>,
    connection: &Connection,
    worker: &str,
) -> Option<AbortOnDropHandle<()>> {
    let mut consumer = match open_queue(recalls, connection, worker).await {
        Ok(consumer) => consumer,
        Err(error) => {
            tracing::info!(%error, "relying on heartbeats to detect cancellation");
            return None;
        }
    };
    recalls.notify_all(); // notices may have been missed while disconnected
    let recalls = Arc::clone(recalls);
    Some(AbortOnDropHandle::new(tokio::spawn(async move {
        while let Some(Ok(delivery)) = consumer.next().await {
            recalls.handle_message(&delivery.data);
        }
    })))
}

/// Declares and consumes an exclusive queue, on a separate channel to isolate permission errors.
async fn open_queue(
    recalls: &CancelNoticeReceiver,
    connection: &Connection,
    worker: &str,
) -> Result<Consumer, Error> {
    let channel = in_time("open a channel", connection.create_channel()).await?;
    let number = recalls.queues.fetch_add(1, Ordering::Relaxed) + 1;
    let queue = short("queue", &control_queue(&format!("{worker}.{number}")))?;
    let mut arguments = FieldTable::default();
    let text = |value: &str| AMQPValue::LongString(value.into());
    arguments.insert(short("argument", "x-queue-type")?, text("classic"));
    arguments.insert(short("argument", "x-overflow")?, text("drop-head"));
    arguments.insert(short("argument", "x-max-length")?, AMQPValue::LongInt(MESSAGES_MAX));
    let own = QueueDeclareOptions { exclusive: true, auto_delete: true, ..Default::default() };
    in_time("declare a queue", channel.queue_declare(queue.clone(), own, arguments)).await?;
    let exchange = short("exchange", CONTROL_EXCHANGE)?;
    let to_all = (ShortString::default(), QueueBindOptions::default(), FieldTable::default());
    let bind = channel.queue_bind(queue.clone(), exchange, to_all.0, to_all.1, to_all.2);
    in_time("bind a queue", bind).await?;
    let options = BasicConsumeOptions { no_ack: true, ..Default::default() };
    let consume =
        channel.basic_consume(queue, ShortString::default(), options, FieldTable::default());
    in_time("consume", consume).await
}
