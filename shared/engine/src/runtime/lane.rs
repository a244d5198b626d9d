//! An actor that executes all of a process's commands for a subset of tasks.
//!
//! It drains its queue, decides each task's commands on cached views and sends many commits in one
//! call to the store. A task has at most one commit in flight per process.
//!
//! If other processes also change a task, its commands wait a few milliseconds to share a commit.
//! The wait grows with each conflict and shrinks after several successful commits.

mod crash_points;
mod follow_ups;
mod replies;
mod shared_leases;
mod view_cache;

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use standfast_domain::commit::batch::{
    BATCH_CHANGES_MAX, BatchCommand, BatchContext, ChainedClaim, DecidedBatch, decide_batch,
};
use standfast_domain::commit::stage::StagedCommit;
use standfast_domain::commit::{Scope, StoredRecord};
use standfast_domain::error::DecideError;
use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::rules::Command;
use standfast_domain::state::record::{Key, Record};
use standfast_domain::state::view::{FollowUp, View};
use standfast_domain::time::Time;
use tokio::sync::{mpsc, oneshot};

use self::crash_points::{CommitStage, crash_points};
use self::replies::{fail, reload_batch, reply, shrink_batch};
use self::shared_leases::PendingLeases;
use self::view_cache::{LARGE_BYTES_MAX, ViewCache, large_record_bytes};
use crate::ports::{BATCH_MAX, LoadRequest, StoreError};
use crate::runtime::core::limiter::LimitOperation;
use crate::runtime::core::{DeferredWork, EngineCore};
use crate::runtime::outbox;
use crate::runtime::resolve::BatchEvaluator;
use crate::{EngineError, archive};

/// Maximum commands per round: enough to fill a script call, and few enough to keep latency low.
const ROUND_MAX: usize = 128;
/// Maximum conflicts of a batch before its commands fail. Each conflict means that another process
/// has made progress.
const CONFLICTS_MAX: u32 = 64;
/// The base delay of a contended task. It doubles with each conflict.
const CONTENTION_WAIT: Duration = Duration::from_millis(2);
/// The maximum number of times that the delay doubles.
const CONTENTION_LEVEL_MAX: u32 = 5;
/// Commits without a conflict after which the delay is halved.
const CALM_COMMITS_MIN: u32 = 6;
/// Maximum rounds of loads per batch, which bounds the longest chain of dependent records.
const LOADS_MAX: u32 = 2_000;
/// How long a lane retries while the store is unavailable.
const STORE_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// A command that is queued for a lane.
pub(crate) struct CommandRequest {
    pub task: TaskId,
    pub command: Command,
    pub actor: Principal,
    pub wanted_keys: Vec<Key>,
    pub chained_claim: Option<ChainedClaim>,
    pub reply: Option<oneshot::Sender<Result<ExecutionResult, EngineError>>>,
}

/// The result of a command.
#[derive(Clone, Debug)]
pub struct ExecutionResult {
    /// The store's time.
    pub now: Time,
    /// False if the command was a no-op.
    pub changed: bool,
    /// The requested records, in their state after the command.
    pub records: View,
    /// The step that a chained claim has claimed. Its records are included in `records`.
    pub chained_step: Option<StepId>,
}

pub(crate) enum LaneMessage {
    Execute(Box<CommandRequest>),
    /// A contended task's delay has elapsed.
    Unpark(TaskId),
}

pub(crate) fn start(core: Arc<EngineCore>) -> mpsc::UnboundedSender<LaneMessage> {
    let (sender, receiver) = mpsc::unbounded_channel();
    tokio::spawn(run_with_restart(core, sender.downgrade(), receiver));
    sender
}

/// Restarts the lane after a panic, so that a bug in one task's commands does not stop the others.
async fn run_with_restart(
    core: Arc<EngineCore>,
    unpark: mpsc::WeakUnboundedSender<LaneMessage>,
    mut receiver: mpsc::UnboundedReceiver<LaneMessage>,
) {
    loop {
        let (core, unpark) = (core.clone(), unpark.clone());
        let lane = Lane { core, views: ViewCache::default(), parked: HashMap::new(), unpark };
        match AssertUnwindSafe(lane.run(&mut receiver)).catch_unwind().await {
            Ok(()) => break,
            Err(_) => tracing::error!("a lane panicked and was restarted; please report this bug"),
        }
    }
}

/// How contended a task is.
#[derive(Clone, Copy, Debug, Default)]
struct Contention {
    level: u32,
    clean_commits: u32,
}

impl Contention {
    fn record_conflict(&mut self) {
        *self = Self { level: (self.level + 1).min(CONTENTION_LEVEL_MAX), clean_commits: 0 };
    }

    fn record_commit(&mut self) {
        self.clean_commits += 1;
        if self.clean_commits >= CALM_COMMITS_MIN {
            *self = Self { level: self.level.saturating_sub(1), clean_commits: 0 };
        }
    }
}

struct Lane {
    core: Arc<EngineCore>,
    views: ViewCache,
    parked: HashMap<TaskId, TaskBatch>,
    unpark: mpsc::WeakUnboundedSender<LaneMessage>,
}

/// The commands of one task in one round.
struct TaskBatch {
    task: TaskId,
    /// Boxed, because a batch is moved often.
    view: Box<View>,
    /// The store's generation when the view was first loaded.
    generation: u64,
    /// Bytes of the large records that were loaded into or written from the view.
    large_bytes: usize,
    requests: Vec<CommandRequest>,
    /// Follow-ups that did not fit into the last commit.
    remaining: Vec<FollowUp>,
    /// False while decisions are based on records that were cached before the commands arrived.
    is_fresh: bool,
    contention: Contention,
    conflicts: u32,
    loads: u32,
    /// The maximum number of records that the next commit may change.
    changes_max: usize,
}

impl Lane {
    async fn run(mut self, receiver: &mut mpsc::UnboundedReceiver<LaneMessage>) {
        let mut waiting = Vec::new();
        while receiver.recv_many(&mut waiting, ROUND_MAX).await > 0 {
            self.process_round(std::mem::take(&mut waiting)).await;
        }
    }

    async fn process_round(&mut self, inputs: Vec<LaneMessage>) {
        let mut batches = self.group(inputs);
        while !batches.is_empty() {
            // During a blob outage, a task with large records must not fail its neighbours.
            let waiting = match self.core.has_blob_outage() {
                true => batches.split_off(1),
                false => Vec::new(),
            };
            let ready = self.decide_all(batches).await;
            batches = self.commit_all(ready).await;
            batches.extend(waiting);
        }
    }

    fn group(&mut self, inputs: Vec<LaneMessage>) -> Vec<TaskBatch> {
        let mut batches: Vec<TaskBatch> = Vec::with_capacity(inputs.len());
        let mut places: HashMap<TaskId, usize> = HashMap::with_capacity(inputs.len());
        for input in inputs {
            let request = match input {
                LaneMessage::Execute(request) => *request,
                LaneMessage::Unpark(task) => {
                    if let Some(mut batch) = self.parked.remove(&task) {
                        batch.view.forget_mutable(); // other processes have changed the task
                        batch.is_fresh = true;
                        places.insert(task, batches.len());
                        batches.push(batch);
                    }
                    continue;
                }
            };
            if let Some(parked) = self.parked.get_mut(&request.task) {
                parked.requests.push(request);
                continue;
            }
            if let Some(place) = places.get(&request.task).copied() {
                batches[place].requests.push(request);
                continue;
            }
            let mut batch = self.batch(request.task.clone());
            if batch.is_fresh && creates_new_task(&request.command) {
                *batch.view = View::for_missing_task(request.task.clone());
                batch.is_fresh = false;
            }
            batch.requests.push(request);
            if batch.contention.level > 0 {
                self.park(batch);
                continue;
            }
            places.insert(batch.task.clone(), batches.len());
            batches.push(batch);
        }
        batches
    }

    fn batch(&mut self, task: TaskId) -> TaskBatch {
        // A deleted task loses its header first. A new task must not start from its other records.
        let cached = self.views.take(&task).filter(|cached| !cached.view.is_missing());
        let contention = cached.as_ref().map(|cached| cached.contention).unwrap_or_default();
        let (fresh, large_bytes) =
            (cached.is_none(), cached.as_ref().map_or(0, |cached| cached.large_bytes));
        let generation = cached.as_ref().map_or(self.core.store.generation(), |it| it.generation);
        let view = cached.map_or_else(|| Box::new(View::new(task.clone())), |cached| cached.view);
        let (requests, left) = (Vec::new(), Vec::new());
        TaskBatch {
            task,
            view,
            generation,
            large_bytes,
            requests,
            remaining: left,
            is_fresh: fresh,
            contention,
            conflicts: 0,
            loads: 0,
            changes_max: BATCH_CHANGES_MAX,
        }
    }

    /// Delays a contended task's batch, so that more commands can join it.
    fn park(&mut self, batch: TaskBatch) {
        let random = u32::from(self.core.random()[0]);
        let wait = CONTENTION_WAIT * (1 << batch.contention.level) * (128 + random) / 256;
        let (task, core, unpark) = (batch.task.clone(), self.core.clone(), self.unpark.clone());
        self.parked.insert(task.clone(), batch);
        tokio::spawn(async move {
            core.clock().sleep(wait).await;
            if let Some(lane) = unpark.upgrade() {
                let _ = lane.send(LaneMessage::Unpark(task)); // the process is ending
            }
        });
    }

    /// Loads records and decides until each batch either has a commit or has been replied to.
    /// Returns the batches with a commit.
    async fn decide_all(&mut self, batches: Vec<TaskBatch>) -> Vec<(TaskBatch, Box<DecidedBatch>)> {
        let mut ready = Vec::with_capacity(batches.len());
        let mut open = batches;
        let mut pending = PendingLeases::default();
        while !open.is_empty() {
            self.core.recovery.checked(&*self.core.store, self.core.clock()).await;
            let mut missing = Vec::new();
            for group in shared_leases::groups(open) {
                let mut decided = Vec::with_capacity(group.len());
                for mut batch in group {
                    batch.discard_if_older_than(self.core.store.generation());
                    pending.apply_to(&mut batch.view);
                    match self.decide_one(&mut batch) {
                        Ok(one) => decided.push((batch, one)),
                        Err(error) => missing.extend(reload_batch(batch, error)),
                    }
                }
                for (mut batch, mut decided) in decided {
                    let staged = decided.stage(&mut batch.view, self.core.commit_id());
                    match staged.map(|()| decided.excess_reason(&mut batch.view, BATCH_MAX)) {
                        Ok(Some(excess)) => missing.extend(shrink_batch(batch, excess)),
                        Ok(None) if let Some(staged) = &decided.staged => {
                            pending.record(&batch.view, staged.commit.id);
                            ready.push((batch, decided));
                        }
                        Ok(None) => self.finish_batch(&mut batch, decided),
                        Err(error) => missing.extend(reload_batch(batch, error)),
                    }
                }
            }
            open = self.load(missing).await;
        }
        ready
    }

    fn decide_one(&self, batch: &mut TaskBatch) -> Result<Box<DecidedBatch>, DecideError> {
        let Some(now) = self.core.now() else {
            return Err(DecideError::MissingRecords(vec![Key::Header]));
        };
        let commands: Vec<BatchCommand<'_>> = batch
            .requests
            .iter()
            .map(|request| BatchCommand {
                command: &request.command,
                actor: &request.actor,
                wanted_keys: &request.wanted_keys,
                chained_claim: request.chained_claim.as_ref(),
            })
            .collect();
        let evaluator = &BatchEvaluator::default();
        let notifies = self.core.notifies.load(Ordering::Relaxed);
        let pause = self.core.recovery.pause(batch.generation);
        let recovered_at = self.core.recovery.recovered_at();
        let (changes_max, jitter) = (batch.changes_max, self.core.clock().has_jitter());
        let context =
            BatchContext { now, changes_max, evaluator, notifies, pause, recovered_at, jitter };
        let decided = decide_batch(&mut batch.view, &commands, &batch.remaining, &context)?;
        let doubtful = decided.changed.iter().any(|acted| !acted);
        if doubtful && !batch.is_fresh {
            // A rejection or no-op is final only if it was decided on fresh records.
            batch.is_fresh = true;
            return Err(DecideError::MissingRecords(batch.keys_to_refresh()));
        }
        Ok(decided)
    }

    /// Loads the missing records of batches. Returns the batches that loaded, and fails the others.
    async fn load(&mut self, missing: Vec<(TaskBatch, Vec<Key>)>) -> Vec<TaskBatch> {
        if missing.is_empty() {
            return Vec::new();
        }
        let (mut batches, mut wanted) = (Vec::with_capacity(missing.len()), Vec::new());
        for (mut batch, keys) in missing {
            batch.loads += 1;
            let (others, own): (Vec<Key>, Vec<Key>) =
                keys.into_iter().partition(|key| key.foreign_scope().is_some());
            let by_scope = others.chunk_by(|a, b| a.foreign_scope() == b.foreign_scope());
            let parts = by_scope.flat_map(|keys| keys.chunks(BATCH_MAX));
            wanted.extend(parts.map(|keys| (batches.len(), keys.to_vec())));
            for keys in own.chunks(BATCH_MAX - 1) {
                // Every load starts with the header, to detect whether the task has changed.
                let others = keys.iter().filter(|key| **key != Key::Header).cloned();
                let keys: Vec<Key> = std::iter::once(Key::Header).chain(others).collect();
                wanted.push((batches.len(), keys));
            }
            batches.push(batch);
        }
        if wanted.is_empty() {
            return batches;
        }
        let loads: Vec<LoadRequest> = wanted
            .iter()
            .map(|(place, keys)| {
                let own = || Scope::Task(batches[*place].task.clone());
                let scope = keys.first().and_then(Key::foreign_scope).unwrap_or_else(own);
                LoadRequest { scope, fields: keys.iter().map(Key::field).collect() }
            })
            .collect();
        let loaded = match self.core.load(&loads, STORE_RETRY_TIMEOUT).await {
            Ok(loaded) => loaded,
            Err(error) => {
                batches.into_iter().for_each(|batch| fail(batch, &error.clone().into()));
                return Vec::new();
            }
        };
        let mut broken: Vec<(usize, EngineError)> = Vec::new();
        for ((place, keys), records) in wanted.into_iter().zip(loaded) {
            let batch = &mut batches[place];
            let known = batch.view.knows(&Key::Header);
            let known_header = batch.view.version(&Key::Header);
            for (key, stored) in keys.into_iter().zip(records) {
                let version = stored.as_ref().map(|record| record.version);
                batch.large_bytes +=
                    stored.as_ref().map_or(0, |record| large_record_bytes(record.bytes.len()));
                if key == Key::Header && known && version != known_header {
                    batch.view.forget_mutable(); // a view reflects one header version
                }
                match stored.map(|record| Record::decode(&key, &record.bytes)).transpose() {
                    Ok(record) => batch.view.load(key, record, version),
                    Err(error) => {
                        broken.push((place, StoreError::Corrupt(error.to_string()).into()));
                    }
                }
            }
            if batch.loads > LOADS_MAX {
                let error = StoreError::Corrupt("the task has too many records to read".to_owned());
                broken.push((place, error.into()));
            }
        }
        broken.sort_by_key(|(place, _)| std::cmp::Reverse(*place));
        broken.dedup_by_key(|(place, _)| *place);
        for (place, error) in broken {
            fail(batches.remove(place), &error);
        }
        batches
    }

    /// Commits the decided batches, and returns those that need another round immediately.
    async fn commit_all(&mut self, ready: Vec<(TaskBatch, Box<DecidedBatch>)>) -> Vec<TaskBatch> {
        let mut more = Vec::new();
        let mut rest = ready.into_iter().peekable();
        // A full store accepts the commits of ending tasks, but only in a call of their own.
        let is_healthy = self.core.store_monitor.is_healthy();
        let is_apart = |decided: &DecidedBatch| {
            !is_healthy && decided.staged.as_ref().is_some_and(|it| it.commit.may_exceed_limit)
        };
        while let Some((_, first)) = rest.peek() {
            let (apart, mut part) = (is_apart(first), Vec::with_capacity(rest.len()));
            let mut weight = 0;
            while let Some((_, decided)) = rest.peek() {
                let next =
                    decided.staged.as_ref().map_or(0, |staged| outbox::weight(&staged.commit));
                if !part.is_empty() && (weight + next > BATCH_MAX || is_apart(decided) != apart) {
                    break;
                }
                weight += next;
                part.extend(rest.next());
            }
            more.extend(self.commit_part(part).await);
        }
        more
    }

    async fn commit_part(
        &mut self,
        mut part: Vec<(TaskBatch, Box<DecidedBatch>)>,
    ) -> Vec<TaskBatch> {
        part.iter().for_each(|(batch, _)| crash_points(batch, CommitStage::Before));
        let commits: Vec<_> = part
            .iter_mut()
            .filter_map(|(batch, decided)| {
                let mut commit = decided.staged.as_mut().map(StagedCommit::take_commit)?;
                archive::add_guards(&mut commit);
                let sizes = commit.writes.iter().flat_map(|(_, bytes)| bytes).map(Vec::len);
                batch.large_bytes += sizes.map(large_record_bytes).sum::<usize>();
                Some(commit)
            })
            .collect();
        let watches = self.core.result_notices.mark();
        let (now, answers) = match self.core.commit(&commits, STORE_RETRY_TIMEOUT).await {
            Ok(answer) => answer,
            Err(error) => {
                part.into_iter().for_each(|(batch, _)| fail(batch, &error.clone().into()));
                return Vec::new();
            }
        };
        let (mut more, mut wakes) = (Vec::new(), Vec::new());
        let mut stored = Vec::with_capacity(part.len());
        for ((mut batch, mut decided), answer) in part.into_iter().zip(answers) {
            let staged = decided.staged.take();
            if !answer.applied {
                more.extend(self.handle_conflict(batch));
                continue;
            }
            crash_points(&batch, CommitStage::Stored);
            if let Some(staged) = staged {
                shared_leases::wake_overflow(&self.core, &batch.view);
                self.core.commit_applied(&mut batch.view, staged.commit.id, &decided.events);
                let keys = std::mem::take(&mut decided.returned_keys);
                load_returned_records(&mut batch, keys, answer.records);
                for (id, _) in &staged.outgoing {
                    batch.view.forget(&Key::Outgoing(id.clone())); // the outbox sender clears it
                }
                let id = staged.commit.id;
                self.core.queue_outgoing(&batch.task, id, batch.generation, staged.outgoing);
                self.core.send_cancel_notices(&staged.cancel_notices);
                wakes.extend(staged.wakes.into_iter().filter(|it| !batch.will_claim(&it.step)));
                for (limit, ticket) in staged.freed_slots {
                    self.core.limiter.send(limit, LimitOperation::Release(ticket, true));
                }
            }
            stored.push((batch, decided));
        }
        self.core.wake(wakes);
        for (mut batch, mut decided) in stored {
            crash_points(&batch, CommitStage::Woken);
            batch.contention.record_commit();
            batch.loads = 0;
            self.core.notify_committed(&batch.view, watches);
            follow_ups::defer(&self.core, &batch.view, batch.generation, &decided.events);
            self.core.statistics.count(&batch.view, &decided.events, now);
            if decided.hold_released {
                self.core.defer(DeferredWork::WakeReadySteps(batch.task.clone()));
            }
            decided.now = now;
            batch.remaining = std::mem::take(&mut decided.remaining);
            // The commit has just handled this follow-up.
            batch.remaining.retain(|todo| *todo != FollowUp::AdvanceEnding);
            if batch.remaining.is_empty() && batch.requests.len() == decided.results.len() {
                self.finish_batch(&mut batch, decided);
            } else {
                reply(&mut batch, decided);
                more.extend(self.yield_if_large(batch));
            }
        }
        more
    }

    /// Returns a batch that has more to do, unless it has moved much data. Then it frees that data
    /// and waits, so that other tasks and its own heartbeats get a turn.
    fn yield_if_large(&mut self, mut batch: TaskBatch) -> Option<TaskBatch> {
        if batch.large_bytes <= LARGE_BYTES_MAX {
            return Some(batch);
        }
        *batch.view = View::new(batch.task.clone());
        (batch.large_bytes, batch.loads) = (0, 0);
        self.park(batch);
        None
    }

    /// Handles a commit conflict. A batch that was decided on cached records is retried immediately
    /// on fresh ones. Otherwise the task is contended, and the batch is parked.
    fn handle_conflict(&mut self, mut batch: TaskBatch) -> Option<TaskBatch> {
        self.core.count_refused();
        batch.view.commit_refused();
        batch.conflicts += 1;
        if !batch.is_fresh {
            batch.is_fresh = true;
            return Some(batch);
        }
        batch.contention.record_conflict();
        if batch.conflicts > CONFLICTS_MAX {
            let error = "too many concurrent changes to the task; try again".to_owned();
            fail(batch, &StoreError::Unavailable(error).into());
        } else {
            self.park(batch);
        }
        None
    }

    /// Replies to all commands of a batch, and caches its view unless the task has ended.
    fn finish_batch(&mut self, batch: &mut TaskBatch, decided: Box<DecidedBatch>) {
        reply(batch, decided);
        let ended = batch.view.header().is_ok_and(|header| header.state.is_final());
        if !ended {
            shared_leases::forget(&mut batch.view);
            batch.view.forget_announcements();
            let none = Box::new(View::new(batch.task.clone()));
            let view = std::mem::replace(&mut batch.view, none);
            self.views.insert(view, batch.contention, batch.large_bytes, batch.generation);
        }
    }
}

/// Returns true for a submission that is decided without loading its task, which rarely exists. If
/// it does, the guard on the header rejects the commit, and the submission is decided again.
fn creates_new_task(command: &Command) -> bool {
    matches!(command, Command::Submit(submission) if !submission.prewritten)
}

/// Loads the records that a commit returned into the view. An undecodable record is skipped, and
/// the next load that needs it reports the error.
fn load_returned_records(
    batch: &mut TaskBatch,
    keys: Vec<Key>,
    records: Vec<Option<StoredRecord>>,
) {
    for (key, stored) in keys.into_iter().zip(records) {
        let version = stored.as_ref().map(|record| record.version);
        batch.large_bytes +=
            stored.as_ref().map_or(0, |record| large_record_bytes(record.bytes.len()));
        let record = stored.map(|record| Record::decode(&key, &record.bytes)).transpose();
        if let Ok(record) = record {
            batch.view.load(key, record, version);
        }
    }
}
