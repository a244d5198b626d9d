//! The interfaces to the store, broker, clock and source of randomness.
//!
//! Stores move bytes and compare versions, and brokers move messages. Neither contains rules.
//! Adapters depend on this crate alone, so a change to the engine does not rebuild them.

pub mod crash;
pub mod disk;

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use standfast_domain::commit::{Commit, CommitResult, Guard, IndexScope, Scope, StoredRecord};
use standfast_domain::ids::{Partition, Queue, TaskId};
use standfast_domain::state::index::prefix_range;
use standfast_domain::state::record::Key;
use standfast_domain::time::Time;

/// Maximum records, index entries or events in one call. A longer script would block all other
/// clients of the store.
pub const BATCH_MAX: usize = 500;
/// Guards per commit, and records per load, that a store accepts beyond [`BATCH_MAX`]. They are for
/// the archive markers of a task and its ancestors.
pub const MARKERS_MAX: usize = 16;
/// The percentage of the store's memory limit at which new tasks are rejected. The rest lets
/// existing tasks finish.
pub const MEMORY_PERCENT_MAX: u8 = 85;
/// How long a read is retried while the store is unavailable.
pub const READ_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// An error from a store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The call may or may not have taken effect. Retry with the same commit ID.
    #[error("reach the store: {0}")]
    Unavailable(String),
    /// The store rejects writes, because it is full or is a replica. Reads may work.
    #[error("write to the store: {0}")]
    ReadOnly(String),
    /// The primary may have applied a change, but a failover could lose it. Repeat the request.
    #[error("replicate the change: {0}")]
    Unreplicated(String),
    /// Stored data cannot be decoded. An operator must inspect it.
    #[error("read stored data: {0}")]
    Corrupt(String),
    /// A record is corrupt because it lacks its version prefix. Holds the raw bytes.
    #[error("read stored data: a record has no version prefix")]
    Unversioned(Vec<u8>),
}

/// A request for records of one scope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadRequest {
    pub scope: Scope,
    /// The field names, at most [`BATCH_MAX`].
    pub fields: Vec<String>,
}

/// One page of an index: the members greater than `after` and less than `before`, in ascending or
/// descending byte order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexRange {
    pub index_scope: IndexScope,
    pub index: String,
    /// Exclusive lower bound; empty for the start.
    pub after: String,
    /// Exclusive upper bound; `None` for the end.
    pub before: Option<String>,
    /// The maximum number of members to return, at most [`BATCH_MAX`].
    pub limit: usize,
    /// True for descending order.
    pub reverse: bool,
}

impl IndexRange {
    /// Returns the largest first page of a partition's index.
    pub fn first_page(partition: Partition, index: &str) -> Self {
        Self::of(IndexScope::Partition(partition), index)
    }

    /// Returns the largest first page of an index.
    pub fn of(index_scope: IndexScope, index: &str) -> Self {
        Self {
            index_scope,
            index: index.to_owned(),
            after: String::new(),
            before: None,
            limit: BATCH_MAX,
            reverse: false,
        }
    }

    /// Returns the largest first page of the members that start with a task's ID.
    pub fn of_task(task: &TaskId, index: &str) -> Self {
        Self::first_page(task.partition(), index).between(prefix_range(task.as_str()))
    }

    /// Sets both bounds.
    #[must_use]
    pub fn between(self, (after, before): (String, String)) -> Self {
        Self { after, before: Some(before), ..self }
    }

    /// Returns the range that follows `page`, unless that was the last one.
    pub fn next_page(self, page: &[String]) -> Option<Self> {
        let last = page.last().filter(|_| page.len() == self.limit)?.clone();
        Some(match self.reverse {
            true => Self { before: Some(last), ..self },
            false => Self { after: last, ..self },
        })
    }
}

/// All records and events of one scope.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScopeContents {
    /// The records by field name, with their versions.
    pub records: Vec<(String, StoredRecord)>,
    /// The events, from number 0.
    pub events: Vec<Vec<u8>>,
}

/// The scopes and indexes of a store that are not empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The scopes with records or events.
    pub scopes: BTreeSet<Scope>,
    /// The indexes with entries.
    pub indexes: BTreeSet<(IndexScope, String)>,
}

/// A store that can be copied, because it can list its contents.
#[async_trait]
pub trait ListableStore: Store {
    /// Scans the whole store. The result is exact only if nothing writes meanwhile.
    async fn inventory(&self) -> Result<Inventory, StoreError>;
}

/// Identifies the servers that take writes. It changes with each failover or restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timeline(pub u64);

/// The replicas of a store. To acknowledge work, read the timeline, do the work, and confirm.
#[async_trait]
pub trait Replication: Send + Sync {
    async fn timeline(&self) -> Result<Timeline, StoreError>;

    /// Waits until a failover cannot lose anything that this process has read or written on the
    /// timeline that it returns. Fails with `Unreplicated` if too few replicas confirm.
    async fn confirm(&self) -> Result<Timeline, StoreError>;

    /// Returns true if a failover can lose the writes of one partition but keep later ones of
    /// another.
    fn is_sharded(&self) -> bool {
        false
    }

    /// Describes a promotion that may have lost confirmed writes, until it is accepted. Fails with
    /// `Unreplicated` while that cannot be told yet. Every process calls this regularly.
    async fn unsafe_promotion(&self) -> Result<Option<String>, StoreError> {
        Ok(None)
    }

    /// Tells the other processes that a later promotion needs no proof from this one.
    async fn leave(&self) -> Result<(), StoreError> {
        Ok(())
    }

    async fn accept_promotion(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

/// The store's status, as health checks and `doctor` report it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreHealth {
    /// Product and version, such as `redis 7.0.15`.
    pub product: String,
    /// Reasons why an acknowledged write may be lost, each a sentence that includes the fix. Empty
    /// if every write is on disk before it is acknowledged, and a failover cannot lose it.
    pub durability_risks: Vec<String>,
    /// Problems that lose data or reject writes, each a sentence that includes the fix.
    pub faults: Vec<String>,
    /// Settings that are allowed but not recommended, one sentence each.
    pub warnings: Vec<String>,
    /// Problems of the replicas, each a sentence that includes the fix.
    pub replication: Vec<String>,
    /// How many declared replicas are not connected.
    pub replicas_missing: u32,
    /// The percentage of the memory limit that is in use, if there is a limit.
    pub memory_used_percent: Option<u8>,
}

/// Stores records, events and indexes. The adapters are Redis and redb.
#[async_trait]
pub trait Store: Send + Sync {
    /// Reads records of several scopes, and the store's time. The records of each scope are read
    /// atomically.
    async fn load(
        &self,
        loads: &[LoadRequest],
    ) -> Result<(Time, Vec<Vec<Option<StoredRecord>>>), StoreError>;

    /// Applies each commit atomically, those of one partition in order, and returns the store's
    /// time. Idempotent: a commit whose ID is already on its first event (or, without events, on
    /// its first written record) is reported as applied, possibly without returned records.
    async fn commit(&self, commits: &[Commit]) -> Result<(Time, Vec<CommitResult>), StoreError>;

    /// Reads up to `limit` events of a scope, starting at number `from`.
    async fn read_events(
        &self,
        scope: &Scope,
        from: u64,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError>;

    /// Reads pages of indexes in one round trip.
    async fn read_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError>;

    /// Like [`Self::read_ranges`], for periodic jobs. It is cheaper while nothing changes.
    async fn poll_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        self.read_ranges(ranges).await
    }

    /// Counts the entries of indexes in one round trip.
    async fn count_entries(&self, indexes: &[(IndexScope, String)])
    -> Result<Vec<u64>, StoreError>;

    /// Removes up to `limit` records and events of a task, and returns whether any remain. The
    /// header is removed first, which keeps the guards of claims correct. After a crash, the next
    /// call removes the rest.
    async fn erase(&self, task: &TaskId, limit: usize) -> Result<bool, StoreError>;

    /// Removes all records and events under a task's ID, unless it has a header: an ID can be
    /// reused. This default is for tests. Concurrent callers need the check to be atomic.
    async fn erase_remains(&self, task: &TaskId) -> Result<(), StoreError> {
        let header =
            [LoadRequest { scope: Scope::Task(task.clone()), fields: vec![Key::Header.field()] }];
        while self.load(&header).await?.1.iter().flatten().all(Option::is_none)
            && self.erase(task, BATCH_MAX).await?
        {}
        Ok(())
    }

    /// Reads all records of a scope in field order. This is not a snapshot.
    async fn read_records(&self, scope: &Scope) -> Result<Vec<(String, StoredRecord)>, StoreError>;

    /// Atomically replaces all records and events of a scope, keeping the given versions. Returns
    /// false if the guard, on one of the scope's own records, does not hold. Indexes are unchanged.
    /// Contents without events are accepted at the memory limit, because they free memory.
    async fn replace(
        &self,
        scope: &Scope,
        guard: &Guard,
        contents: &ScopeContents,
    ) -> Result<bool, StoreError>;

    /// Returns `None` if a write is as safe as it will get once it is committed.
    fn replication(&self) -> Option<&dyn Replication> {
        None
    }

    /// Waits until a failover cannot lose the current contents. It does not notice an earlier one.
    async fn replicate(&self) -> Result<(), StoreError> {
        let Some(replication) = self.replication() else { return Ok(()) };
        replication.confirm().await.map(drop)
    }

    /// Returns a number that changes whenever the store may have lost writes, as in a failover. All
    /// records that were cached before then are invalid, including immutable ones.
    fn generation(&self) -> u64 {
        0
    }

    /// Returns the percentage of the memory limit that was recently in use, if there is a limit.
    async fn memory_used_percent(&self) -> Option<u8> {
        None
    }

    /// Reads the store's time. It makes a round trip, so it also proves that the store is
    /// available.
    async fn now(&self) -> Result<Time, StoreError>;

    /// Checks the store's configuration and role, without changing anything.
    async fn health(&self) -> Result<StoreHealth, StoreError>;
}

/// An error from a broker.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BrokerError {
    /// The message may or may not have been accepted. Publish it again with the same `message_id`.
    #[error("reach the broker: {0}")]
    Unavailable(String),
    /// The broker rejected the message (nack or unroutable), so it is not in any queue.
    #[error("publish: {0}")]
    Refused(String),
    /// The existing topology differs from the expected one. The message names the queue, the
    /// argument, and the expected and actual values.
    #[error("declare topology: {0}")]
    Topology(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MessageDestination {
    /// A step queue, whose messages wake workers.
    Steps(Queue),
    /// The queue of rejected messages.
    Rejected,
    /// The queue of submissions that are deferred until there is capacity.
    Deferred,
    /// The queue of messages whose mailbox is full.
    Overflow,
    /// The reply queue that a publisher named in `reply_to`.
    Reply(String),
    /// The event subscribers for this routing key. There may be none.
    Events(String),
}

/// A message to publish. It is always persistent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerMessage {
    pub destination: MessageDestination,
    /// Stable across retries, so that receivers can deduplicate.
    pub message_id: String,
    /// Copied from the request that this message replies to.
    pub correlation_id: Option<String>,
    /// String headers. A name has at most 255 bytes.
    pub headers: Vec<(String, String)>,
    /// The body, `application/json`.
    pub body: Bytes,
}

/// A queue to consume from.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MessageSource {
    /// A step queue.
    Steps(Queue),
    /// Commands from other services, such as `submit`, `signal` and `stop`.
    Intake,
    /// Step messages that were dead-lettered by a delivery or length limit. They are only hints.
    DeadSteps,
    /// Submissions that are deferred until there is capacity.
    Deferred,
    /// The messages that are bound to the event trigger with this name.
    Trigger(String),
    /// A queue of another application, which a trigger consumes. It is never declared or deleted.
    External(String),
    /// A second copy of every signal, so that those for mailboxes are read in order.
    Mailbox,
    /// Messages whose mailbox was full.
    Overflow,
    /// Broadcasts from [`Broker::notify_listeners`]. Each listener has its own queue, which is
    /// deleted with it. An empty body means that messages may have been missed.
    Control {
        /// Which broadcasts to receive.
        topic: Topic,
        /// A unique name for the listener, visible to operators.
        listener: String,
    },
}

impl MessageSource {
    /// Returns true if only one of its subscriptions receives messages at a time, in queue order.
    pub fn is_ordered(&self) -> bool {
        matches!(self, Self::Trigger(_) | Self::External(_) | Self::Mailbox | Self::Overflow)
    }
}

/// The header that holds the `type` property of an event. As a header, it survives a rejection.
pub const TYPE_HEADER: &str = "standfast-event-type";
/// The header that lists, as JSON, the headers of an event whose values are not strings.
pub const JSON_HEADERS: &str = "standfast-json-headers";

/// The subject of a broadcast between processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Topic {
    /// Attempts that may have been cancelled.
    Cancellations,
    /// Ready steps whose message reached a worker that cannot run them.
    Referrals,
    /// Tasks that may have a result.
    Results,
    /// API processes that want to be notified of changed tasks.
    Watchers,
    /// Tasks that have changed, while there are watchers.
    Updates,
}

impl Topic {
    /// All topics, in the order of their discriminants.
    pub const ALL: [Self; 5] =
        [Self::Cancellations, Self::Referrals, Self::Results, Self::Watchers, Self::Updates];
}

/// A received message.
pub struct Delivery {
    pub body: Bytes,
    /// The routing key it was sent with, such as `submit`.
    pub routing_key: String,
    /// The sender's message ID.
    pub message_id: Option<String>,
    /// To be copied to the reply.
    pub correlation_id: Option<String>,
    /// The sender's reply queue.
    pub reply_to: Option<String>,
    /// The sender's user name, validated by the broker.
    pub user_id: Option<String>,
    /// The headers as strings. Values of other types are JSON.
    pub headers: Vec<(String, String)>,
    pub acker: Box<dyn Acker>,
}

/// Acknowledges or dead-letters one delivery.
#[async_trait]
pub trait Acker: Send + Sync {
    /// Acknowledges the message. Returns false if the channel has closed, in which case the message
    /// is redelivered.
    async fn ack(self: Box<Self>) -> bool;
    /// Dead-letters the message. Returns false if it will be redelivered instead.
    async fn dead_letter(self: Box<Self>) -> bool;
}

/// Consumes one source until it is dropped. The adapter reconnects, redeclares and resubscribes
/// automatically, without a retry limit.
#[async_trait]
pub trait Subscription: Send {
    /// Waits for the next message. Returns `None` only after [`Subscription::cancel`],
    /// [`Subscription::close`] or the shutdown of this process's broker adapter. Cancel safe.
    async fn next(&mut self) -> Option<Delivery>;
    /// Returns whether the consumer is active on the broker.
    fn is_subscribed(&self) -> bool;
    /// Cancels the consumer and requeues the messages that [`Subscription::next`] has not returned
    /// yet, so that other consumers receive them immediately. Returned deliveries can still be
    /// acknowledged. Returns a best-effort count of the requeued messages.
    async fn cancel(&mut self) -> usize;
    /// Cancels the consumer and requeues all unacknowledged deliveries.
    async fn close(&mut self);
}

/// Selects messages of another service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Binding<'a> {
    pub exchange: &'a str,
    /// The binding key.
    pub routing_key: &'a str,
}

/// The current counts of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueDepth {
    /// Messages ready for delivery.
    pub ready: u64,
    /// Consumers subscribed.
    pub consumers: u64,
}

/// The broker's status, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerHealth {
    /// Product and version, such as `RabbitMQ 3.10.8`.
    pub product: String,
    /// True while publishing is possible.
    pub connected: bool,
    /// Set while the broker blocks publishers (memory or disk alarm), with its reason.
    pub blocked: Option<String>,
    /// Problems, each a sentence that includes the fix.
    pub faults: Vec<String>,
}

/// Transports messages. The adapters are RabbitMQ and in-process queues.
#[async_trait]
pub trait Broker: Send + Sync {
    /// Declares the topology of a step queue. Idempotent. If the queue exists with different
    /// arguments, the error names them.
    async fn declare(&self, queue: &Queue) -> Result<(), BrokerError>;

    /// Publishes messages and waits at most `bound` for the broker's confirms. Returns one result
    /// per message, in order. A missing confirm is `Unavailable`: the message may be in the queue.
    async fn publish(
        &self,
        messages: Vec<BrokerMessage>,
        bound: Duration,
    ) -> Vec<Result<(), BrokerError>>;

    /// Broadcasts a hint to all [`MessageSource::Control`] listeners of a topic, without waiting.
    /// Delivery is best effort: it is lost if the process or the broker fails, or under overload.
    fn notify_listeners(&self, topic: Topic, body: Bytes);

    /// Subscribes with at most `prefetch` unacknowledged deliveries. If the process crashes, they
    /// are requeued.
    async fn subscribe(
        &self,
        source: MessageSource,
        prefetch: u16,
    ) -> Result<Box<dyn Subscription>, BrokerError>;

    /// Routes an exchange's messages to a trigger's queue. Idempotent. A broker without exchanges
    /// has nothing to do, here and in the next three methods.
    async fn bind_trigger(&self, _name: &str, _binding: Binding<'_>) -> Result<(), BrokerError> {
        Ok(())
    }

    /// Removes a binding of a trigger's queue. Idempotent.
    async fn unbind_trigger(&self, _name: &str, _binding: Binding<'_>) -> Result<(), BrokerError> {
        Ok(())
    }

    /// Checks that another application's queue exists.
    async fn check_external(&self, _queue: &str) -> Result<(), BrokerError> {
        Ok(())
    }

    /// Deletes a trigger's queue with its messages. Idempotent.
    async fn delete_trigger(&self, _name: &str) -> Result<(), BrokerError> {
        Ok(())
    }

    /// Counts a queue's messages and consumers.
    async fn depth(&self, queue: &Queue) -> Result<QueueDepth, BrokerError>;

    /// Checks the connection.
    async fn health(&self) -> BrokerHealth;
}

/// The local monotonic clock and timers. Use it only for waiting, never for stored timestamps.
#[async_trait]
pub trait Clock: Send + Sync {
    /// Returns the time elapsed since an arbitrary fixed instant in this process.
    fn monotonic(&self) -> Duration;
    /// Sleeps, in virtual time under simulation.
    async fn sleep(&self, span: Duration);
    /// Whether retry delays get jitter. A user's test expects exact delays.
    fn has_jitter(&self) -> bool {
        true
    }
}

/// A source of randomness for unique IDs.
pub trait RandomSource: Send + Sync {
    /// Returns 16 random bytes.
    fn random(&self) -> [u8; 16];
}
