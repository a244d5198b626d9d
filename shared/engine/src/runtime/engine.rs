//! The handle through which the API, schedulers and workers execute commands.

mod deliveries;
mod follow_ups;
mod held_tasks;
mod limits;
mod observers;
mod queue_settings;
mod queues;
mod records;
mod replication;
mod singletons;
mod statistics;
mod webhooks;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, Weak};

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::batch::ChainedClaim;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::rules::{Command, Submission};
use standfast_domain::state::record::Key;
use standfast_domain::time::Time;
use tokio::sync::{broadcast, mpsc, oneshot};

pub use self::deliveries::{DeliveryOutcome, DueDelivery};
use self::follow_ups::run_deferred_work;
pub(crate) use self::held_tasks::partitions_of;
pub use self::limits::LimitStatus;
use self::queue_settings::QueueCache;
pub use self::queue_settings::{QueueOptions, QueueSettings};
use self::queues::KnownQueues;
pub use self::queues::ReadySteps;
use crate::commands::automation::TriggerCache;
use crate::ports::{Broker, Clock, RandomSource, Store, StoreError};
use crate::runtime::core::{EngineCore, EngineCounters};
use crate::runtime::creation;
use crate::runtime::lane::{self, CommandRequest, ExecutionResult, LaneMessage};
use crate::runtime::result_notices::ResultWatch;
use crate::{EngineError, StoreMonitor};

/// Lanes per process. There are few, so that each can batch many commands into one store call.
const LANES_MAX: usize = 4;
/// With one lane, deciding and storing would block each other.
const LANES_MIN: usize = 2;
/// Maximum payload records in a task's creating commit. Larger plans are prewritten.
const CREATION_RECORDS_MAX: usize = 150;
/// The number of continuations that one command follows. More do not happen during one request.
const CONTINUATIONS_FOLLOWED_MAX: usize = 32;

/// Loads records, decides commands, commits and publishes the resulting messages. Cheap to clone.
#[derive(Clone)]
pub struct Engine {
    pub(crate) core: Arc<EngineCore>,
    shared: Arc<EngineState>,
    lanes: Arc<Vec<mpsc::UnboundedSender<LaneMessage>>>,
}

/// What the clones of an engine share besides its lanes.
#[derive(Default)]
struct EngineState {
    queues: Mutex<KnownQueues>,
    queue_cache: Mutex<QueueCache>,
    key_locks: singletons::KeyLocks,
    mailbox_locks: singletons::KeyLocks,
    triggers: Mutex<Option<TriggerCache>>,
}

/// A weak handle for background tasks, so that they end when the last [`Engine`] is dropped.
pub(crate) struct WeakEngine {
    core: Weak<EngineCore>,
    shared: Arc<EngineState>,
    lanes: Weak<Vec<mpsc::UnboundedSender<LaneMessage>>>,
}

impl WeakEngine {
    pub(crate) fn upgrade(&self) -> Option<Engine> {
        let (core, lanes) = (self.core.upgrade()?, self.lanes.upgrade()?);
        Some(Engine { core, shared: self.shared.clone(), lanes })
    }
}

impl Engine {
    /// Starts the engine's lanes on the current runtime.
    pub fn start(
        store: Arc<dyn Store>,
        broker: Arc<dyn Broker>,
        clock: Arc<dyn Clock>,
        ids: Arc<dyn RandomSource>,
    ) -> Self {
        Self::start_on_cores(store, broker, clock, ids, LANES_MAX)
    }

    /// Like [`Self::start`], for a process that may have few cores. More lanes than cores would
    /// only make their batches smaller.
    pub fn start_on_cores(
        store: Arc<dyn Store>,
        broker: Arc<dyn Broker>,
        clock: Arc<dyn Clock>,
        ids: Arc<dyn RandomSource>,
        cores: usize,
    ) -> Self {
        let (core, later) = EngineCore::start(store, broker, clock, ids);
        let lanes = 0..cores.clamp(LANES_MIN, LANES_MAX);
        let lanes = lanes.map(|_| lane::start(core.clone())).collect();
        let engine = Self { core, shared: Arc::default(), lanes: Arc::new(lanes) };
        let weak = engine.downgrade();
        engine.core.outbox.attach(move || weak.upgrade());
        tokio::spawn(run_deferred_work(engine.downgrade(), later));
        engine
    }

    /// Executes a command on a task, and returns the records in `wants` with the result. After
    /// `Unavailable`, the outcome is unknown, and retrying is always safe.
    #[boxed]
    pub async fn execute(
        &self,
        task: &TaskId,
        command: Command,
        actor: Principal,
        mut wants: Vec<Key>,
    ) -> Result<ExecutionResult, EngineError> {
        if command.undoes() && actor != Principal::system() {
            self.check_undo(task).await?;
        }
        // The system derives its commands from stored state, and repeats them if they are lost.
        let restriction = command.restriction().filter(|_| actor != Principal::system());
        let restriction = restriction.map(|it| (it, actor.clone()));
        if restriction.is_some() && !wants.contains(&Key::Header) {
            wants.push(Key::Header);
        }
        let result = match command.follows_continuations() {
            true => Box::pin(self.execute_on_latest(task, command, actor, wants)).await,
            false => self.execute_with_chained_claim(task, command, actor, wants, None).await,
        };
        if let (Ok(done), Some((restriction, by))) = (&result, restriction) {
            self.log_restriction(&done.records, restriction, by).await?;
        }
        match result {
            Err(EngineError::Refused(CommandRejection::BudgetExhausted(shortfall))) => {
                Err(Box::pin(self.report_shortfall(shortfall)).await)
            }
            result => result,
        }
    }

    /// Executes a command on the task that has taken over since its caller was authorized. That
    /// task starts with the same owner and operators.
    async fn execute_on_latest(
        &self,
        task: &TaskId,
        command: Command,
        actor: Principal,
        wants: Vec<Key>,
    ) -> Result<ExecutionResult, EngineError> {
        let mut task = task.clone();
        for _ in 0..CONTINUATIONS_FOLLOWED_MAX {
            let (command, actor, wants) = (command.clone(), actor.clone(), wants.clone());
            match self.execute_with_chained_claim(&task, command, actor, wants, None).await {
                Err(EngineError::Refused(CommandRejection::Continued(next))) => {
                    self.start_successor(&task).await?;
                    task = next;
                }
                result => return result,
            }
        }
        Err(CommandRejection::Continued(task).into())
    }

    /// Executes a command. With `chained_claim`, it also claims a step that the command releases.
    pub(crate) async fn execute_with_chained_claim(
        &self,
        task: &TaskId,
        command: Command,
        actor: Principal,
        wants: Vec<Key>,
        chained_claim: Option<ChainedClaim>,
    ) -> Result<ExecutionResult, EngineError> {
        let (reply, answer) = oneshot::channel();
        let (task_id, reply) = (task.clone(), Some(reply));
        let request = CommandRequest {
            task: task_id,
            command,
            actor,
            wanted_keys: wants,
            chained_claim,
            reply,
        };
        let gone =
            || EngineError::Store(StoreError::Unavailable("the engine is shutting down".into()));
        self.lane(task).send(LaneMessage::Execute(Box::new(request))).map_err(|_| gone())?;
        answer.await.map_err(|_| gone())?
    }

    pub(crate) fn downgrade(&self) -> WeakEngine {
        let (core, lanes) = (Arc::downgrade(&self.core), Arc::downgrade(&self.lanes));
        WeakEngine { core, shared: self.shared.clone(), lanes }
    }

    fn lane(&self, task: &TaskId) -> &mpsc::UnboundedSender<LaneMessage> {
        let sum = task
            .as_str()
            .bytes()
            .fold(0usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(usize::from(byte)));
        &self.lanes[sum % self.lanes.len()]
    }

    /// Submits a task, and returns its ID and whether it was newly created.
    #[boxed]
    pub async fn submit(&self, submission: Submission) -> Result<(TaskId, bool), EngineError> {
        let submitted = self.submit_and_read(submission, Vec::new()).await?;
        Ok((submitted.records.task().clone(), submitted.changed))
    }

    /// Submits a task and returns some of its records, without another round trip.
    pub async fn submit_and_read(
        &self,
        submission: Submission,
        wants: Vec<Key>,
    ) -> Result<ExecutionResult, EngineError> {
        if submission.plan.flow.conversation.is_some() {
            let why = "is a conversation; send it a message instead of starting it";
            let fault = standfast_domain::plan::Fault {
                pointer: "/function".to_owned(),
                message: why.to_owned(),
            };
            return Err(CommandRejection::InvalidPlan(vec![fault]).into());
        }
        self.prepare(&submission).await?;
        let by = submission.submitted_by.clone();
        let task = self.new_task(&submission.key_owner(), submission.idempotency_key.as_deref());
        if submission.plan.flow.singleton.is_some() {
            return Box::pin(self.submit_singleton(&task, submission, wants)).await;
        }
        self.require_queue_capacity(&task, &submission).await?;
        self.create(&task, submission, by, wants).await
    }

    /// Returns the ID for a submission: derived from the idempotency key if there is one, else
    /// random.
    pub fn new_task(&self, by: &Principal, key: Option<&str>) -> TaskId {
        match key {
            Some(key) => TaskId::keyed(by, key),
            None => TaskId::random(self.core.random()).placed_for(by),
        }
    }

    /// Returns the ID that follows from a task's cause, or the first alternative that no stored
    /// task has. A mailbox may forget a message ID before the task that it started is deleted.
    pub(crate) async fn unused_id(&self, mut id: TaskId) -> Result<TaskId, EngineError> {
        while self.read_header(&id).await?.is_some() {
            id = id.alternative();
        }
        Ok(id)
    }

    /// Rejects a submission that the installation cannot accept now, and declares its queues.
    pub(crate) async fn prepare(&self, submission: &Submission) -> Result<(), EngineError> {
        if !submission.outgoing.is_empty() {
            self.core.check_outbox_capacity().await?;
        }
        self.register_queues_of(&submission.plan.steps).await?;
        self.register_queues_of(&submission.plan.finally).await
    }

    /// Creates a task with the given ID, unless it exists.
    pub(crate) async fn create(
        &self,
        task: &TaskId,
        mut submission: Submission,
        actor: Principal,
        wants: Vec<Key>,
    ) -> Result<ExecutionResult, EngineError> {
        let may_be_lost = || self.core.recovery.may_have_lost_work(self.store());
        if may_be_lost()
            && let Some(reason) = self.lost_cancellation(task).await?
        {
            submission.inherited.get_or_insert_default().cancelled = Some(reason);
        }
        let steps = submission.plan.steps.len() + submission.plan.finally.len();
        let inherited = submission.inherited.as_ref().map_or(0, |inherited| inherited.len());
        if 3 * steps + inherited > CREATION_RECORDS_MAX && !submission.prewritten {
            creation::prewrite_records(self, task, &submission).await?;
            submission.prewritten = true;
        }
        let command = Command::Submit(Box::new(submission));
        let done = self.execute(task, command, actor, wants).await?;
        if may_be_lost() {
            self.keep_cancelled(task).await?;
        }
        Ok(done)
    }

    /// Returns the store's time. It queries the store only if no time has been observed yet.
    pub async fn now(&self) -> Result<Time, EngineError> {
        if let Some(now) = self.core.now() {
            return Ok(now);
        }
        let now = self.core.store.now().await?;
        self.core.observe_time(now);
        Ok(now)
    }

    pub(crate) fn trigger_cache(&self) -> std::sync::MutexGuard<'_, Option<TriggerCache>> {
        self.shared.triggers.lock().expect("no panic while held")
    }

    pub(crate) fn core(&self) -> &EngineCore {
        &self.core
    }

    /// Returns 16 random bytes.
    pub fn random(&self) -> [u8; 16] {
        self.core.random()
    }

    /// Returns the local monotonic clock.
    pub fn clock(&self) -> &dyn Clock {
        self.core.clock()
    }

    /// Returns the store, for reads and for data that belongs to no task.
    pub fn store(&self) -> &dyn Store {
        &*self.core.store
    }

    /// Returns the store's health as this process has observed it.
    pub fn store_monitor(&self) -> &StoreMonitor {
        &self.core.store_monitor
    }

    /// Returns the blob store, once it has been opened.
    pub fn blobs(&self) -> Option<&crate::blobs::BlobStore> {
        self.core.blobs().ok()
    }

    pub fn broker(&self) -> &dyn Broker {
        &*self.core.broker
    }

    /// Returns the counters for metrics.
    pub fn counters(&self) -> &EngineCounters {
        &self.core.counters
    }

    /// Watches tasks for results that any process stores.
    pub fn watch_results(&self, tasks: BTreeSet<TaskId>) -> ResultWatch {
        self.core.result_notices.watch(tasks)
    }

    /// Subscribes to the IDs of tasks that this process changes.
    pub fn subscribe_changes(&self) -> broadcast::Receiver<TaskId> {
        self.core.subscribe_changes()
    }
}
