//! The transactional outbox.
//!
//! A message is stored in the commit that causes it, sent immediately, and cleared with the
//! process's next write. A scheduler resends entries older than 10 s. Delivery is therefore at
//! least once, with a stable `message_id`. Clearing guards only the entry, so it never conflicts
//! with the task's other commits.

use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use standfast_domain::commit::{Commit, CommitId};
use standfast_domain::ids::TaskId;
use standfast_domain::state::notification::Notification;
use standfast_domain::state::record::{Outgoing, ResultDelivery};
use standfast_domain::time::Span;
use tokio::sync::{mpsc, watch};

use crate::ports::{BATCH_MAX, BrokerMessage, MessageDestination, StoreError};
use crate::runtime::notifications;
use crate::{Engine, EngineError};

/// Maximum messages in an installation's outbox. Each is about a kilobyte, so they use about ten
/// megabytes of the store, and the sweeps can send them within two minutes.
pub const OUTBOX_MAX: u64 = 10_000;
/// The age at which the sweep resends an entry. By then, the committing process has timed out.
pub const RESEND_AFTER: Span = Span::from_secs(10);
/// Hex digits of a message's ID within its task: 128 bits.
const ID_CHARS: usize = 32;

/// The stored form of a message that must be delivered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutgoingMessage {
    pub to: Recipient,
    /// Stable across retries, so that receivers can deduplicate.
    pub message_id: String,
    /// Copied from the request that this message replies to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub correlation_id: Option<String>,
    pub body: Value,
}

/// The content of an outbox entry.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum StoredOutgoing {
    /// A task event, for webhooks and event subscribers.
    Notification { notification: Box<Notification> },
    /// A message to one recipient.
    Message(OutgoingMessage),
    /// The task's result.
    Result(ResultDelivery),
}

impl StoredOutgoing {
    pub fn notification(&self) -> Option<&Notification> {
        match self {
            Self::Notification { notification } => Some(notification),
            Self::Message(_) | Self::Result(_) => None,
        }
    }

    /// Returns the message for the broker, or `None` if the entry is done without one.
    /// Masks the sensitive values in a notification.
    #[boxed]
    pub async fn message(
        &mut self,
        task: &TaskId,
        outbox: &Outbox,
    ) -> Result<Option<BrokerMessage>, EngineError> {
        let notification = match self {
            Self::Message(message) => return Ok(Some(message.clone().message())),
            Self::Result(ResultDelivery { result_to }) => {
                let message = Box::pin(outbox.engine()?.deliver_result(task, result_to)).await?;
                return Ok(message.map(OutgoingMessage::message));
            }
            Self::Notification { notification } => notification,
        };
        if notification.quotes_values() {
            notification.mask(&outbox.engine()?.sensitive_data_of(task).await?);
        }
        Ok(Some(BrokerMessage {
            destination: MessageDestination::Events(notifications::routing_key(notification)),
            message_id: notifications::id(task, notification),
            correlation_id: None,
            headers: Vec::new(),
            body: Bytes::from(notifications::cloud_event(task, notification).to_string()),
        }))
    }
}

/// Where an outgoing message goes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Recipient {
    /// The reply queue that a publisher named.
    Reply(String),
}

impl OutgoingMessage {
    /// Returns the entry's ID within its task. It is a digest, because a message ID can contain any
    /// characters.
    pub fn id(&self) -> String {
        let mut id = hex::encode(Sha256::digest(self.message_id.as_bytes()));
        id.truncate(ID_CHARS);
        id
    }

    /// Returns the outbox entry to include in a submission: its ID and JSON.
    pub fn entry(&self) -> (String, Value) {
        (self.id(), serde_json::to_value(self).expect("plain data"))
    }

    /// Converts it to a broker message.
    pub fn message(self) -> BrokerMessage {
        let Recipient::Reply(queue) = self.to;
        BrokerMessage {
            destination: MessageDestination::Reply(queue),
            message_id: self.message_id,
            correlation_id: self.correlation_id,
            headers: Vec::new(),
            body: Bytes::from(self.body.to_string()),
        }
    }
}

/// One entry of the outbox as it was read or committed.
#[derive(Clone, Debug)]
pub(crate) struct OutboxEntry {
    pub task: TaskId,
    pub id: String,
    /// The commit that wrote the entry. Clearing it is guarded by this version.
    pub version: CommitId,
    /// The store's generation before it was written or read.
    pub generation: u64,
    pub outgoing: Outgoing,
}

/// The outcomes of sending outbox entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutboxSummary {
    /// Confirmed by the broker.
    pub confirmed: usize,
    /// Discarded, because their recipient no longer exists.
    pub dropped: usize,
    /// Not confirmed. The sweep resends them.
    pub unconfirmed: usize,
}

/// The outbox of one process.
pub(crate) struct Outbox {
    pub sending: mpsc::UnboundedSender<OutboxEntry>,
    /// Commits that clear sent entries, waiting to be piggybacked on a store call.
    pub pending_clears: Mutex<Vec<Commit>>,
    /// Messages that are being sent.
    pub in_flight: watch::Sender<usize>,
    /// The monotonic time of the last count, and the number of entries in the installation's
    /// outbox.
    pub count_cache: Mutex<Option<(Duration, u64)>>,
    /// Returns the engine that reads results, without keeping it alive.
    engine: OnceLock<Box<dyn Fn() -> Option<Engine> + Send + Sync>>,
}

impl Outbox {
    pub fn new() -> (Self, mpsc::UnboundedReceiver<OutboxEntry>) {
        let (sending, receiver) = mpsc::unbounded_channel();
        let (clearing, counted) = (Mutex::default(), Mutex::default());
        (
            Self {
                sending,
                pending_clears: clearing,
                in_flight: watch::Sender::new(0),
                count_cache: counted,
                engine: OnceLock::new(),
            },
            receiver,
        )
    }

    /// Connects the outbox to its engine, which is created after it.
    pub fn attach(&self, engine: impl Fn() -> Option<Engine> + Send + Sync + 'static) {
        self.engine.get_or_init(|| Box::new(engine));
    }

    fn engine(&self) -> Result<Engine, StoreError> {
        let engine = self.engine.get().and_then(|upgrade| upgrade());
        engine.ok_or_else(|| StoreError::Unavailable("the engine is shutting down".to_owned()))
    }

    /// Takes as many pending clears as fit into a store call alongside `commits`.
    pub fn take_clears(&self, commits: &[Commit]) -> Vec<Commit> {
        let mut waiting = self.pending_clears.lock().expect("no panic while held");
        if waiting.is_empty() {
            return Vec::new();
        }
        let mut remaining = BATCH_MAX.saturating_sub(commits.iter().map(weight).sum());
        let fits = |commit: &&Commit| match remaining.checked_sub(weight(commit)) {
            Some(left) => {
                remaining = left;
                true
            }
            None => false,
        };
        let count = waiting.iter().take_while(fits).count();
        waiting.drain(..count).collect()
    }

    /// Requeues clears after their store call has failed.
    pub fn restore_clears(&self, clears: Vec<Commit>) {
        self.pending_clears.lock().expect("no panic while held").extend(clears);
    }
}

/// Returns a commit's size for batching: the number of its records, events and index entries.
pub(crate) fn weight(commit: &Commit) -> usize {
    commit.writes.len() + commit.events.len() + commit.indexes.len()
}
