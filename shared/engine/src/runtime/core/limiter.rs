//! An actor that applies a process's operations on concurrency and rate limits.
//!
//! Like a lane, it decides all pending operations of a limit on a cached record, and stores many
//! limits in one call. Every round writes the record, so a stale cache is always detected.
//!
//! After the store's clock was set back, each process is ahead of it by a different amount. One
//! that finds another's starts in a rate limit then continues from their time, because its own
//! would end the period early.

mod round;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use standfast_domain::commit::{Commit, CommitId, Scope, StoredRecord};
use standfast_domain::flow::{Limit, LimitId, LimitRequest, Rank, Terms, Ticket, Waiter};
use standfast_domain::state::index::SEPARATOR;
use standfast_domain::time::{Span, Time};
use tokio::sync::{mpsc, oneshot};

use self::round::Round;
use crate::EngineError;
use crate::ports::{BATCH_MAX, IndexRange, LoadRequest, READ_RETRY_TIMEOUT, StoreError};
use crate::runtime::core::{DeferredWork, EngineCore};
use crate::runtime::versioned;

/// The index of a partition's limits, by the time of their next check: `DUE|FIELD`.
pub const LIMITS: &str = "limits";
/// Operations in one round. With the waiters that they wake, their index changes fit a commit.
const ROUND_MAX: usize = 256;
/// Records that are cached.
const CACHED_MAX: usize = 4_096;
/// Maximum retries of a round after conflicts with other processes.
const CONFLICTS_MAX: u32 = 64;
/// The process that queues a rate limit's waiters also wakes them with a local timer, if they are
/// due within this time.
const LOCAL_TIMER_MAX: Span = Span::from_secs(60);

/// A change to a limit.
#[derive(Debug)]
pub(crate) enum LimitOperation {
    /// Admits a step or queues it. The flag is true if this limit has woken it.
    Acquire(Ticket, Rank, bool, LimitRequest),
    /// Frees a slot. The flag is true if the ticket's whole attempt has ended.
    Release(Ticket, bool),
    /// Stops expecting a woken step. The flag is true if it cannot start at all.
    Forget(Ticket, bool),
    BackOff(Span),
    Override(Option<Terms>),
    /// Wakes waiters, and checks holders if that is due.
    Check,
}

/// For an acquisition, the delay before its start; `None` if it was queued.
type Response = Result<Option<Duration>, EngineError>;

pub(crate) struct LimitMessage {
    id: LimitId,
    operation: LimitOperation,
    reply: Option<oneshot::Sender<Response>>,
}

/// The handle of the actor.
pub(crate) struct Limiter(mpsc::UnboundedSender<LimitMessage>);

impl Limiter {
    pub fn new() -> (Self, mpsc::UnboundedReceiver<LimitMessage>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self(sender), receiver)
    }

    /// Queues an operation. If it is lost, a scheduler's check of the limit has the same effect.
    pub fn send(&self, id: LimitId, operation: LimitOperation) {
        let _ = self.0.send(LimitMessage { id, operation, reply: None });
    }

    /// Applies an operation and waits until it is stored.
    pub async fn call(&self, id: LimitId, operation: LimitOperation) -> Response {
        let (reply, response) = oneshot::channel();
        let _ = self.0.send(LimitMessage { id, operation, reply: Some(reply) });
        let gone = || StoreError::Unavailable("the engine is shutting down".to_owned());
        response.await.map_err(|_| gone())?
    }
}

/// A limit as it was last read or written.
#[derive(Clone, Default)]
struct Known {
    limit: Limit,
    version: Option<CommitId>,
    /// How far the limit's time is behind that of this process.
    lag: Span,
}

impl Known {
    /// Reads another process's version. `ahead` is this one's time, if it is ahead of the store's.
    fn reload(
        self,
        id: &LimitId,
        stored: Option<StoredRecord>,
        ahead: Option<Time>,
    ) -> Result<Self, StoreError> {
        let Some(stored) = stored else { return Ok(Self::default()) };
        let limit: Limit = versioned::decode(&id.field(), &stored.bytes)?;
        let changed = ahead.zip(limit.rate_changed_since(&self.limit));
        let lag = changed.map_or(self.lag, |(now, at)| now.since(at));
        Ok(Self { limit, version: Some(stored.version), lag })
    }
}

#[derive(Default)]
struct Actor {
    /// A limit that is missing here is assumed not to exist. A conflict returns its record.
    known: BTreeMap<LimitId, Known>,
    timers: BTreeMap<LimitId, Time>,
}

pub(crate) async fn run(core: Weak<EngineCore>, mut inbox: mpsc::UnboundedReceiver<LimitMessage>) {
    let (mut actor, mut messages) = (Actor::default(), Vec::new());
    while inbox.recv_many(&mut messages, ROUND_MAX).await > 0 {
        let Some(core) = core.upgrade() else { return };
        let mut pending: BTreeMap<LimitId, Vec<LimitMessage>> = BTreeMap::new();
        for message in messages.drain(..) {
            pending.entry(message.id.clone()).or_default().push(message);
        }
        if actor.known.len() > CACHED_MAX {
            actor.known.clear();
        }
        if let Err(error) = actor.apply(&core, &mut pending).await {
            for (id, messages) in pending {
                actor.known.remove(&id);
                fail(messages, &error);
            }
        }
    }
}

fn fail(messages: Vec<LimitMessage>, error: &StoreError) {
    for reply in messages.into_iter().filter_map(|message| message.reply) {
        let _ = reply.send(Err(error.clone().into()));
    }
}

impl Actor {
    /// Commits the pending operations, and removes each from `pending` once it has been replied to.
    async fn apply(
        &mut self,
        core: &Arc<EngineCore>,
        pending: &mut BTreeMap<LimitId, Vec<LimitMessage>>,
    ) -> Result<(), StoreError> {
        for conflicts in 0..CONFLICTS_MAX {
            if conflicts > 2 {
                let jitter = u64::from(core.random()[0]) * u64::from(conflicts) * 4;
                core.clock().sleep(Duration::from_micros(jitter)).await;
            }
            let mut rounds = self.decide(core, pending).await?;
            while !rounds.is_empty() {
                let mut weight = 0;
                let fit = rounds.iter().take_while(|(_, commit)| {
                    weight += commit.indexes.len() + 2;
                    weight <= BATCH_MAX
                });
                let count = fit.count().max(1);
                let (fitting, commits) = rounds.drain(..count).unzip();
                self.commit(core, fitting, commits, pending).await?;
            }
            if pending.is_empty() {
                return Ok(());
            }
        }
        Err(StoreError::Unavailable("too many concurrent changes to a limit; try again".to_owned()))
    }

    async fn decide(
        &mut self,
        core: &EngineCore,
        pending: &BTreeMap<LimitId, Vec<LimitMessage>>,
    ) -> Result<Vec<(Round, Commit)>, StoreError> {
        let now = match core.now() {
            Some(now) => now,
            None => core.store.now().await?,
        };
        let mut rounds = Vec::with_capacity(pending.len());
        for (id, messages) in pending {
            let known = self.known.get_mut(id).map_or_else(Known::default, |known| {
                known.lag = known.lag.min(core.time.lead()); // no writer is behind the store
                known.clone()
            });
            let operations = messages.iter().map(|message| &message.operation);
            rounds.push(Round::new(id.clone(), known, operations, now));
        }
        let ranges: Vec<IndexRange> = rounds.iter().filter_map(Round::first_waiters).collect();
        let mut pages = match ranges.is_empty() {
            true => Vec::new().into_iter(),
            false => core.store.read_ranges(&ranges).await?.into_iter(),
        };
        let finish = |mut round: Round| {
            let page = round.first_waiters().and_then(|_| pages.next()).unwrap_or_default();
            let page = page.iter().filter_map(|member| Waiter::parse(member)).collect();
            let commit = round.finish(page, core.commit_id());
            (round, commit)
        };
        Ok(rounds.into_iter().map(finish).collect())
    }

    async fn commit(
        &mut self,
        core: &Arc<EngineCore>,
        rounds: Vec<Round>,
        commits: Vec<Commit>,
        pending: &mut BTreeMap<LimitId, Vec<LimitMessage>>,
    ) -> Result<(), StoreError> {
        let (now, results) = core.commit(&commits, READ_RETRY_TIMEOUT).await?;
        let is_ahead = rounds.iter().any(|round| round.now.after(round.lag) > now);
        let mut conflicts = Vec::new();
        for ((round, commit), result) in rounds.into_iter().zip(&commits).zip(results) {
            if !result.applied {
                conflicts.push(round.id);
                continue;
            }
            // After the store's clock was set back, this process's time is ahead of it.
            let now = now.max(round.now);
            let messages = pending.remove(&round.id).unwrap_or_default();
            for (message, start) in messages.into_iter().zip(&round.starts) {
                let delay = start.map(|at| at.since(now).to_std());
                message.reply.map(|reply| reply.send(Ok(delay)));
            }
            self.finish(core, round, commit.id, now);
        }
        if conflicts.is_empty() {
            return Ok(());
        }
        let loads: Vec<LoadRequest> = conflicts.iter().map(load_request).collect();
        for (id, records) in conflicts.into_iter().zip(core.load(&loads, READ_RETRY_TIMEOUT).await?)
        {
            let known = self.known.remove(&id).unwrap_or_default();
            let ahead = core.now().filter(|_| is_ahead);
            match known.reload(&id, records.into_iter().flatten().next(), ahead) {
                Ok(known) => drop(self.known.insert(id, known)),
                Err(error) => fail(pending.remove(&id).unwrap_or_default(), &error),
            }
        }
        Ok(())
    }

    /// Schedules the follow-up work of a committed round, and updates the cache.
    fn finish(&mut self, core: &Arc<EngineCore>, round: Round, version: CommitId, now: Time) {
        let Round { id, limit, woken, upkeep, lag, .. } = round;
        for ticket in woken {
            core.defer(DeferredWork::WakeWaiter(id.clone(), ticket));
        }
        if !upkeep.holders.is_empty() || !upkeep.overdue.is_empty() {
            core.defer(DeferredWork::CheckLimit(id.clone(), upkeep));
        }
        let due = limit.due.filter(|due| limit.waiting > 0 && due.since(now) <= LOCAL_TIMER_MAX);
        let (due, now) = (due.map(|due| due.after(lag)), now.after(lag));
        self.timers.retain(|_, at| *at > now);
        if let Some(due) = due.filter(|due| self.timers.get(&id).is_none_or(|at| due < at)) {
            self.timers.insert(id.clone(), due);
            let (weak, clock, id) = (Arc::downgrade(core), core.clock.clone(), id.clone());
            tokio::spawn(async move {
                clock.sleep(due.since(now).to_std() + Duration::from_millis(2)).await;
                weak.upgrade().inspect(|core| core.limiter.send(id, LimitOperation::Check));
            });
        }
        match limit.due {
            Some(_) => self.known.insert(id, Known { limit, version: Some(version), lag }),
            None => self.known.remove(&id),
        };
    }
}

/// Parses a member of [`LIMITS`].
pub fn parse_limit_member(member: &str) -> Option<LimitId> {
    LimitId::from_field(member.split_once(SEPARATOR)?.1)
}

pub(crate) fn load_request(id: &LimitId) -> LoadRequest {
    LoadRequest { scope: Scope::Partition(id.partition()), fields: vec![id.field()] }
}

fn encode(limit: &Limit) -> Vec<u8> {
    versioned::encode(limit)
}
