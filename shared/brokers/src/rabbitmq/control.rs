//! Broadcasts to all listeners through a fanout exchange, without confirms.
//!
//! A broadcast is a hint that reduces latency, so it may be lost and callers do not wait for it. It
//! uses a dedicated channel, whose failure affects nothing else, and a bounded buffer that drops
//! new messages when full. The exchange is redeclared on each new channel in case it was deleted.

use std::time::Duration;

use bytes::Bytes;
use lapin::options::BasicPublishOptions;
use lapin::{BasicProperties, Channel};
use standfast_ports::BrokerError;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tracing::{debug, warn};

use super::connection::{ConnectionHandle, RabbitConnection, RetryBackoff, open_channel};
use super::settings::{PREFIX, short_string};
use super::topology;

/// The number of messages buffered while the broker is unavailable, about 200 bytes each. Further
/// messages are dropped.
const PENDING_MESSAGES_MAX: usize = 10_000;
/// AMQP's transient delivery mode. A broadcast is useless after a broker restart.
const TRANSIENT: u8 = 1;
/// The timeout for writing a message. If the broker is not reading, the message arrives late or
/// never.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Publishes broadcasts in the background until dropped.
pub(crate) struct ControlPublisher {
    messages: mpsc::Sender<Bytes>,
    task: AbortHandle,
}

impl Drop for ControlPublisher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl ControlPublisher {
    pub(crate) fn start(exchange: String, link: ConnectionHandle) -> Self {
        let (messages, said) = mpsc::channel(PENDING_MESSAGES_MAX);
        let task = tokio::spawn(run_publisher(exchange, link, said)).abort_handle();
        Self { messages, task }
    }

    /// Queues a message, or drops it if the buffer is full.
    pub(crate) fn publish(&self, body: Bytes) {
        if self.messages.try_send(body).is_err() {
            debug!("a broadcast was dropped because the buffer is full");
        }
    }
}

/// Publishes queued messages, reopening the channel after each failure. A persistent error is
/// logged once.
async fn run_publisher(exchange: String, link: ConnectionHandle, mut said: mpsc::Receiver<Bytes>) {
    let mut next = None;
    let mut pauses = RetryBackoff::new();
    let mut warned = false;
    loop {
        if next.is_none() {
            next = said.recv().await;
        }
        let Some(live) = link.wait_unblocked().await.filter(|_| next.is_some()) else { return };
        let fault = match open(&exchange, &live).await {
            Ok(channel) => {
                (pauses, warned) = (RetryBackoff::new(), false);
                send(&exchange, &channel, &mut next, &mut said).await
            }
            Err(fault) => Some(fault),
        };
        let Some(fault) = fault else { return };
        // The reconnect loop logs a lost connection. An idle channel notices the loss only with its
        // next message, which can be long after the recovery.
        if !warned && live.connection.status().connected() {
            warn!(%fault, exchange, "failed to broadcast; retrying");
            warned = true;
        }
        tokio::time::sleep(pauses.next()).await;
    }
}

async fn open(exchange: &str, live: &RabbitConnection) -> Result<Channel, BrokerError> {
    let channel = open_channel(live).await?;
    topology::declare_control(&channel, exchange).await?;
    Ok(channel)
}

/// Publishes until the channel fails, and returns the error. Returns `None` once the sender is
/// dropped.
async fn send(
    exchange: &str,
    channel: &Channel,
    next: &mut Option<Bytes>,
    said: &mut mpsc::Receiver<Bytes>,
) -> Option<BrokerError> {
    loop {
        let body = match next {
            Some(body) => body.clone(),
            None => next.insert(said.recv().await?).clone(),
        };
        match timeout(WRITE_TIMEOUT, publish(exchange, channel, &body)).await {
            Ok(Ok(())) => *next = None,
            Ok(Err(fault)) => return Some(fault),
            Err(_) => {
                *next = None; // it may have been written, and is stale by now
                return Some(BrokerError::Unavailable(
                    "the broker is not reading from the connection".to_owned(),
                ));
            }
        }
    }
}

async fn publish(exchange: &str, channel: &Channel, body: &[u8]) -> Result<(), BrokerError> {
    let properties = BasicProperties::default()
        .with_delivery_mode(TRANSIENT)
        .with_content_type(short_string("application/json")?)
        .with_app_id(short_string(PREFIX)?);
    let options = BasicPublishOptions { mandatory: false, immediate: false };
    let exchange = short_string(exchange)?;
    let sent = channel.basic_publish(exchange, short_string("")?, options, body, properties).await;
    sent.map(drop).map_err(|error| BrokerError::Unavailable(error.to_string()))
}
