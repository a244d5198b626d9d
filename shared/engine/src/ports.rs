//! The interfaces to the store, broker, clock and source of randomness.
//!
//! Stores move bytes and compare versions, and brokers move messages. Neither contains rules.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use standfast_domain::commit::{
    Commit, CommitId, CommitResult, Guard, IndexScope, Scope, StoredRecord,
};
use standfast_domain::ids::{Partition, Queue, TaskId};
use standfast_domain::state::record::Key;
use standfast_domain::time::Time;

/// The most records, index entries or events that one call may name: a longer script
/// would keep every other client of the store waiting.
pub const BATCH_MAX: usize = 500;
/// Guards per commit, and records per load, that a store accepts beyond [`BATCH_MAX`]. They are for
/// the archive markers of a task and its ancestors.
pub const MARKERS_MAX: usize = 16;
/// The percentage of the store's memory limit at which new tasks are rejected. The rest lets
/// existing tasks finish.
pub const MEMORY_PERCENT_MAX: u8 = 85;
/// How long a read is retried while the store is unavailable.
pub(crate) const READ_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a store did not do what it was asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// Nothing is known about the call's effect: try again, with the same commit id.
    #[error("reach the store: {0}")]
    Unavailable(String),
    /// The store refuses writes for want of room or by its role; reads may work.
    #[error("write to the store: {0}")]
    ReadOnly(String),
    /// The primary may have applied a change, but a failover could lose it. Repeat the request.
    #[error("replicate the change: {0}")]
    Unreplicated(String),
    /// What is stored cannot be read; a person must look.
    #[error("read stored data: {0}")]
    Corrupt(String),
    /// The same of a record that does not begin with its version; it holds what stands there.
    #[error("read stored data: a record has no version prefix")]
    Unversioned(Vec<u8>),
}

/// Records of one scope that are to be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadRequest {
    /// Whose records.
    pub scope: Scope,
    /// Their field names, at most [`BATCH_MAX`].
    pub fields: Vec<String>,
}

/// One page of an index: the members greater than `after` and less than `before`, in byte
/// order or against it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexRange {
    /// Where the index lives.
    pub index_scope: IndexScope,
    /// The index's name.
    pub index: String,
    /// Exclusive lower bound; empty for the start.
    pub after: String,
    /// Exclusive upper bound; `None` for the end.
    pub before: Option<String>,
    /// The most members to give, at most [`BATCH_MAX`].
    pub limit: usize,
    /// True walks from the end towards the start.
    pub reverse: bool,
}

impl IndexRange {
    /// Returns the largest first page of a partition's index.
    pub fn first_page(partition: Partition, index: &str) -> Self {
        Self {
            index_scope: IndexScope::Partition(partition),
            index: index.to_owned(),
            after: String::new(),
            before: None,
            limit: BATCH_MAX,
            reverse: false,
        }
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

/// A point in a task's history that a caller has read or written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryMark {
    /// The task.
    pub task: TaskId,
    /// The version of its header at that point.
    pub version: CommitId,
    /// The number of its events at that point.
    pub events: u64,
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

/// What the store's operator should know; read by health and `doctor`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreHealth {
    /// Product and version, such as `redis 7.0.15`.
    pub product: String,
    /// Why a write that was answered may be lost all the same, each a sentence that says what to
    /// change. None if each write is on disk before it is answered, and nothing takes its place.
    pub durability_risks: Vec<String>,
    /// Faults that lose or refuse data, each a sentence that says what to do.
    pub faults: Vec<String>,
    /// What is allowed but weaker than it could be, each a sentence.
    pub warnings: Vec<String>,
    /// How many declared replicas are not connected.
    pub replicas_missing: u32,
    /// The percentage of the memory limit that is in use, if there is a limit.
    pub memory_used_percent: Option<u8>,
}

/// Keeps records, events and indexes. Two adapters: Redis, and one file.
#[async_trait]
pub trait Store: Send + Sync {
    /// Reads records of several scopes, and the store's time; the records of one scope are
    /// read at one moment. A crash changes nothing.
    async fn load(
        &self,
        loads: &[LoadRequest],
    ) -> Result<(Time, Vec<Vec<Option<StoredRecord>>>), StoreError>;

    /// Applies each commit atomically, those of one partition in order, and returns the store's
    /// time. Idempotent: a commit whose ID is already on its first event (or, without events, on
    /// its first written record) is reported as applied, possibly without returned records.
    async fn commit(&self, commits: &[Commit]) -> Result<(Time, Vec<CommitResult>), StoreError>;

    /// Reads up to `limit` events of a scope from number `from` on. A crash changes nothing.
    async fn read_events(
        &self,
        scope: &Scope,
        from: u64,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError>;

    /// Reads pages of indexes in one round trip. A crash changes nothing.
    async fn read_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError>;

    /// Counts the entries of indexes in one round trip. A crash changes nothing.
    async fn count_entries(&self, indexes: &[(IndexScope, String)])
    -> Result<Vec<u64>, StoreError>;

    /// Removes up to `limit` records and events of a task (claims' guards stay true: its
    /// header goes first) and says whether anything is left; a crash leaves the rest for the
    /// next call.
    async fn erase(&self, task: &TaskId, limit: usize) -> Result<bool, StoreError>;

    /// Removes all records and events under a task's ID, unless it has a header: an ID can be
    /// reused. A store that several processes share must check and remove atomically.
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

    /// Waits until a failover can no longer lose what `home` holds now. Returns `Unreplicated` if
    /// the replicas do not confirm, or if a failover has already lost `mark`. A task without events
    /// counts as containing any mark. A store without declared replicas returns immediately.
    async fn confirm(
        &self,
        _home: IndexScope,
        _mark: Option<&HistoryMark>,
    ) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns the percentage of the memory limit that was recently in use, if there is a limit.
    async fn memory_used_percent(&self) -> Option<u8> {
        None
    }

    /// Reads the store's time with a round trip that also proves that it answers.
    async fn now(&self) -> Result<Time, StoreError>;

    /// Looks at settings and role. A crash changes nothing.
    async fn health(&self) -> Result<StoreHealth, StoreError>;
}

/// Why a broker did not do what it was asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BrokerError {
    /// Not known to be accepted: publish again with the same `message_id`.
    #[error("reach the broker: {0}")]
    Unavailable(String),
    /// The broker said no (nack, unroutable); the message is not in any queue.
    #[error("publish: {0}")]
    Refused(String),
    /// The topology found is not the one wanted; names queue, argument, wanted and found.
    #[error("declare topology: {0}")]
    Topology(String),
}

/// Where a message goes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MessageDestination {
    /// The step queue of workers: wakes them.
    Steps(Queue),
    /// The queue of what could not be accepted.
    Rejected,
    /// The queue of submissions that wait for room in a step queue.
    Deferred,
    /// The reply queue that a publisher named in `reply_to`.
    Reply(String),
    /// Whoever has asked to be told, by this routing key; maybe nobody.
    Events(String),
}

/// One message to send; always persistent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerMessage {
    /// Where it goes.
    pub destination: MessageDestination,
    /// The same on every repeat.
    pub message_id: String,
    /// Copied from the request that this answers.
    pub correlation_id: Option<String>,
    /// Text headers; at most 255 bytes a name.
    pub headers: Vec<(String, String)>,
    /// The body, `application/json`.
    pub body: Bytes,
}

/// What is listened to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MessageSource {
    /// The step queue of workers.
    Steps(Queue),
    /// What other services send: `submit`, later `signal` and `stop`.
    Intake,
    /// The queue of step messages that died (delivery limit, length limit): they only woke.
    DeadSteps,
    /// Submissions that wait for room in a step queue.
    Deferred,
    /// The messages that are bound to the event trigger with this name.
    Trigger(String),
    /// What [`Broker::notify_listeners`] says, to each that listens, in a queue that goes with it.
    /// An empty body means that something may have been missed.
    Control {
        /// Which broadcasts to receive.
        topic: Topic,
        /// A name that no other listener has; operators see it.
        listener: String,
    },
}

/// The subject of a broadcast between processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Topic {
    /// Attempts that may have been cancelled.
    Cancellations,
    /// Ready steps whose message reached a worker that cannot run them.
    Referrals,
    /// Tasks that may have a result.
    Results,
}

impl Topic {
    /// All topics, in the order of their discriminants.
    pub const ALL: [Self; 3] = [Self::Cancellations, Self::Referrals, Self::Results];
}

/// A message that arrived.
pub struct Delivery {
    /// The body as it came.
    pub body: Bytes,
    /// The routing key it was sent with, such as `submit`.
    pub routing_key: String,
    /// The sender's message id.
    pub message_id: Option<String>,
    /// To be copied to the reply.
    pub correlation_id: Option<String>,
    /// Where the sender wants its answer.
    pub reply_to: Option<String>,
    /// The sender's user name, validated by the broker.
    pub user_id: Option<String>,
    /// Text headers (others are shown in their debug form).
    pub headers: Vec<(String, String)>,
    /// Ends the delivery.
    pub acker: Box<dyn Acker>,
}

/// Ends one delivery, once.
#[async_trait]
pub trait Acker: Send + Sync {
    /// Says that the message is done with. False: the channel died, it will come again.
    async fn ack(self: Box<Self>) -> bool;
    /// Lets the message die (to the dead-letter queue). False: it will come again.
    async fn dead_letter(self: Box<Self>) -> bool;
}

/// Receives from one source for as long as it lives. The adapter reconnects, re-declares and
/// re-subscribes underneath without end.
#[async_trait]
pub trait Subscription: Send {
    /// Waits for the next message; `None` only after [`Subscription::cancel`],
    /// [`Subscription::close`] or the end of the process's broker. Cancel safe.
    async fn next(&mut self) -> Option<Delivery>;
    /// True while the broker has this consumer.
    fn is_subscribed(&self) -> bool;
    /// Cancels the consumer and gives back what [`Subscription::next`] has not given yet, so
    /// that others have it at once; what it has given can still be ended. Says how many it gave
    /// back, as far as it knows.
    async fn cancel(&mut self) -> usize;
    /// Cancels the consumer; unacknowledged deliveries go back to the queue.
    async fn close(&mut self);
}

/// Selects messages of another service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Binding<'a> {
    /// Its exchange.
    pub exchange: &'a str,
    /// The binding key.
    pub routing_key: &'a str,
}

/// What a queue holds now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueDepth {
    /// Messages ready for delivery.
    pub ready: u64,
    /// Consumers subscribed.
    pub consumers: u64,
}

/// What the broker's operator should know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerHealth {
    /// Product and version, such as `RabbitMQ 3.10.8`.
    pub product: String,
    /// True while publishing is possible.
    pub connected: bool,
    /// Set while the broker blocks publishers (memory or disk alarm), with its reason.
    pub blocked: Option<String>,
    /// Faults, each a sentence that says what to do.
    pub faults: Vec<String>,
}

/// Moves messages. Two adapters: RabbitMQ, and queues within the process.
#[async_trait]
pub trait Broker: Send + Sync {
    /// Declares what a step queue needs; a queue that exists with other arguments is an error
    /// that names them. Repeating it changes nothing.
    async fn declare(&self, queue: &Queue) -> Result<(), BrokerError>;

    /// Sends messages and waits, for at most `bound`, until the broker has each; answers in
    /// order. A lost answer is `Unavailable`: the message may be in the queue.
    async fn publish(
        &self,
        messages: Vec<BrokerMessage>,
        bound: Duration,
    ) -> Vec<Result<(), BrokerError>>;

    /// Says something to all that listen to [`MessageSource::Control`], without waiting and without
    /// a promise: it is lost with the process or the broker, or in a flood.
    fn notify_listeners(&self, topic: Topic, body: Bytes);

    /// Subscribes; at most `prefetch` deliveries are unacknowledged at a time. A crash of the
    /// process hands them back.
    async fn subscribe(
        &self,
        source: MessageSource,
        prefetch: u16,
    ) -> Result<Box<dyn Subscription>, BrokerError>;

    /// Routes an exchange's messages to a trigger's queue. Idempotent. A broker without exchanges
    /// has nothing to do, here and in the next two methods.
    async fn bind_trigger(&self, _name: &str, _binding: Binding<'_>) -> Result<(), BrokerError> {
        Ok(())
    }

    /// Removes a binding of a trigger's queue. Idempotent.
    async fn unbind_trigger(&self, _name: &str, _binding: Binding<'_>) -> Result<(), BrokerError> {
        Ok(())
    }

    /// Deletes a trigger's queue with its messages. Idempotent.
    async fn delete_trigger(&self, _name: &str) -> Result<(), BrokerError> {
        Ok(())
    }

    /// Counts a queue. A crash changes nothing.
    async fn depth(&self, queue: &Queue) -> Result<QueueDepth, BrokerError>;

    /// Looks at the connection. A crash changes nothing.
    async fn health(&self) -> BrokerHealth;
}

/// The local monotonic clock and timers; for waiting only, never for what is stored.
#[async_trait]
pub trait Clock: Send + Sync {
    /// Gives the span since an arbitrary fixed moment of this process.
    fn monotonic(&self) -> Duration;
    /// Waits; under simulation, virtually.
    async fn sleep(&self, span: Duration);
}

/// Gives what may not repeat.
pub trait RandomSource: Send + Sync {
    /// Gives 16 random bytes.
    fn random(&self) -> [u8; 16];
}
