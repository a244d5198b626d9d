//! Says things to all listeners at once, over a fanout exchange, without confirms.
//!
//! What is said is a hint that saves time; nobody waits for it, and it may be lost. So it has a
//! channel of its own, on which a fault harms nothing else, and a line that is cut when it is
//! full. The exchange is declared on each new channel: someone may have deleted it.

use std::time::Duration;

use bytes::Bytes;
use lapin::options::BasicPublishOptions;
use lapin::{BasicProperties, Channel};
use standfast_engine::ports::BrokerError;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tracing::{debug, warn};

use super::connection::{ConnectionHandle, RabbitConnection, RetryBackoff, open_channel};
use super::settings::{PREFIX, short_string};
use super::topology;

/// Words that wait while the broker is away; more are dropped. Some 200 bytes each.
const PENDING_MESSAGES_MAX: usize = 10_000;
/// Not persistent, in AMQP's numbers: a word is of no use after a restart.
const TRANSIENT: u8 = 1;
/// Longest wait for a word to be written: a broker that reads nothing gets it later or never.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Speaks for as long as it lives.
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
    /// Begins to speak over a connection.
    pub(crate) fn start(exchange: String, link: ConnectionHandle) -> Self {
        let (messages, said) = mpsc::channel(PENDING_MESSAGES_MAX);
        let task = tokio::spawn(run_publisher(exchange, link, said)).abort_handle();
        Self { messages, task }
    }

    /// Takes a word, or drops it if too many wait.
    pub(crate) fn publish(&self, body: Bytes) {
        if self.messages.try_send(body).is_err() {
            debug!("a broadcast was dropped because the buffer is full");
        }
    }
}

/// Opens channel after channel and sends what waits. A fault that stays is logged once.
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
        if !warned {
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

/// Sends until the channel fails; none once nobody speaks any more.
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
                *next = None; // whether it was written is not known, and it is old by now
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
