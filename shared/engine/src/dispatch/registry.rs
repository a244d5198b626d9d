//! Tracks online workers and all handlers that have been registered.

mod apps;
mod builds;
mod handlers;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use serde::{Deserialize, Serialize};
use standfast_domain::commit::{CommitId, IndexChange, Scope};
use standfast_domain::ids::{AppName, Build, HandlerName, Principal, Queue, WorkerId};
use standfast_domain::plan::definition::Definitions;
use standfast_domain::rules::functions::connected::ConnectedBuilds;
use standfast_domain::state::record::StepState;
use standfast_domain::time::{Span, Time};

pub use self::handlers::{DefinedHandler, Definer, KeyApps, Options};
use crate::commands::submission::AnnouncedHandlers;
use crate::ports::{BATCH_MAX, LoadRequest};
use crate::{Engine, EngineError, retry_on_conflict};

/// How long an announcement is valid unless it is renewed.
pub const ANNOUNCEMENT_TTL: Span = Span::from_secs(30);
/// How long the lists of workers and handlers are cached.
const CACHE_TTL: Duration = Duration::from_secs(2);
const WORKERS: &str = "workers";
const HANDLERS: &str = "handlers";

/// A worker's stored announcement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerInfo {
    /// The worker's ID, which changes each time its process starts.
    pub worker: WorkerId,
    /// The principal that announced the worker. No other principal may change the announcement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<Principal>,
    /// The queues that it consumes.
    pub queues: Vec<Queue>,
    /// Those of its queues for which it currently has no subscription on the broker.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsubscribed: Vec<Queue>,
    pub handlers: Vec<HandlerName>,
    /// Its load, if it reports one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<WorkerLoad>,
    #[serde(default)]
    pub process: WorkerProcess,
    /// When the worker counts as offline unless it announces itself again.
    pub expires_at: Time,
}

/// Where a worker runs and how it receives steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkerProcess {
    pub host: Option<String>,
    pub pid: Option<u32>,
    #[serde(skip_serializing_if = "Build::is_default")]
    pub build: Build,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app: Option<AppName>,
    /// The schedules that its code declares, if it announces them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedules: Option<Vec<String>>,
    /// True if it also receives steps whose message another consumer has acknowledged.
    pub receives_referrals: bool,
    /// The API connection that announces it.
    pub connection: Option<String>,
}

/// The data that a worker announces.
#[derive(Clone, Copy, Debug)]
pub struct WorkerAnnouncement<'a> {
    pub worker: &'a WorkerId,
    /// The principal that the worker acts as.
    pub principal: &'a Principal,
    /// The queues that it consumes.
    pub queues: &'a [Queue],
    /// Those of its queues for which it currently has no subscription on the broker.
    pub unsubscribed: &'a [Queue],
    pub handlers: &'a [HandlerName],
    /// Its load, if it reports one.
    pub load: Option<WorkerLoad>,
    pub process: &'a WorkerProcess,
}

/// A worker's load across all its queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerLoad {
    /// The maximum number of concurrent attempts.
    pub concurrency: u32,
    /// The attempts that were running at the time of the announcement.
    pub running: u32,
}

/// Why a ready step has not started, according to the workers' announcements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// No online worker of its queue has its handler.
    NoWorker,
    /// Suitable workers are online, but none is currently subscribed to the queue.
    Unsubscribed,
    /// All suitable workers are at their concurrency limit.
    Concurrency,
}

impl WaitReason {
    pub const ALL: [Self; 3] = [Self::NoWorker, Self::Unsubscribed, Self::Concurrency];

    /// Returns the name used in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoWorker => "no_worker",
            Self::Unsubscribed => "unsubscribed",
            Self::Concurrency => "concurrency",
        }
    }
}

/// Returns why a step cannot start, or `None` if a worker may be free. A worker that reports no
/// load is assumed to have a free slot.
pub fn wait_reason<'w>(
    workers: impl IntoIterator<Item = &'w WorkerInfo>,
    queue: &Queue,
    handler: &HandlerName,
) -> Option<WaitReason> {
    let fits = |worker: &&WorkerInfo| worker.serves(queue, handler);
    let mut fitting = workers.into_iter().filter(fits).peekable();
    if fitting.peek().is_none() {
        return Some(WaitReason::NoWorker);
    }
    let mut taking = fitting.filter(|worker| !worker.unsubscribed.contains(queue)).peekable();
    if taking.peek().is_none() {
        return Some(WaitReason::Unsubscribed);
    }
    let full = |worker: &WorkerInfo| worker.load.is_some_and(|of| of.running >= of.concurrency);
    taking.all(full).then_some(WaitReason::Concurrency)
}

type TimedCache<T> = Mutex<Option<(Duration, T)>>;

type PresentedCache = Arc<Mutex<BTreeMap<WorkerId, Arc<Definitions>>>>;

/// Reads and writes announcements.
pub struct WorkerRegistry {
    engine: Engine,
    handlers: TimedCache<Arc<AnnouncedHandlers>>,
    workers: TimedCache<Vec<WorkerInfo>>,
    builds: TimedCache<Arc<ConnectedBuilds>>,
    /// The definitions of the workers that have recently polled this process.
    presented: TimedCache<PresentedCache>,
}

impl WorkerRegistry {
    pub fn new(engine: Engine) -> Self {
        Self {
            engine,
            handlers: Mutex::new(None),
            workers: Mutex::new(None),
            builds: Mutex::new(None),
            presented: Mutex::new(None),
        }
    }

    /// Announces a worker. Call it again well within [`ANNOUNCEMENT_TTL`]. Returns false, and
    /// changes nothing, if another principal has an unexpired announcement with that ID.
    pub async fn announce(&self, announced: WorkerAnnouncement<'_>) -> Result<bool, EngineError> {
        let WorkerAnnouncement { worker, principal, queues, unsubscribed, handlers, load, .. } =
            announced;
        let now = self.engine.now().await?;
        let info = WorkerInfo {
            worker: worker.clone(),
            principal: Some(principal.clone()),
            queues: queues.to_vec(),
            unsubscribed: unsubscribed.to_vec(),
            handlers: handlers.to_vec(),
            load,
            process: announced.process.clone(),
            expires_at: now.after(ANNOUNCEMENT_TTL),
        };
        let bytes = serde_json::to_vec(&info).expect("plain data");
        let mut indexes = vec![IndexChange::add((WORKERS, worker.as_str()))];
        indexes.extend(handlers.iter().map(|name| IndexChange::add((HANDLERS, name.as_str()))));
        let done: Result<bool, EngineError> = retry_on_conflict(|| async {
            let (known, version) = self.read_announcement(worker).await?;
            if known.is_some_and(|known| known.belongs_to_other(principal, now)) {
                return Ok(Some(false));
            }
            let (commit, name) =
                (self.engine.new_commit(Scope::Installation), field(worker.as_str()));
            let commit = commit.guard(&name, version).put(name, bytes.clone());
            let commit = commit.change_indexes(indexes.clone());
            Ok(self.engine.commit_raw(commit).await?.then_some(true))
        })
        .await;
        if done == Ok(true) {
            self.forget_workers();
        }
        done
    }

    /// Withdraws a worker's announcement. Returns false, and changes nothing, if it is unexpired
    /// and belongs to a principal other than `by`. `None` skips that check.
    #[boxed]
    pub async fn withdraw(
        &self,
        worker: &WorkerId,
        by: Option<&Principal>,
    ) -> Result<bool, EngineError> {
        let now = self.engine.now().await?;
        let done: Result<bool, EngineError> = retry_on_conflict(|| async {
            let (known, version) = self.read_announcement(worker).await?;
            if by.is_some_and(|by| known.is_some_and(|known| known.belongs_to_other(by, now))) {
                return Ok(Some(false));
            }
            Ok(self.remove(worker.as_str(), version).await?.then_some(true))
        })
        .await;
        if done == Ok(true) {
            self.forget_workers();
        }
        done
    }

    /// Withdraws the announcement of a closed connection, unless the worker has reconnected.
    #[boxed]
    pub async fn disconnect(&self, worker: &WorkerId, connection: &str) -> Result<(), EngineError> {
        let (known, version) = self.read_announcement(worker).await?;
        if known.is_some_and(|known| known.process.connection.as_deref() == Some(connection)) {
            self.remove(worker.as_str(), version).await?;
            self.forget_workers();
        }
        Ok(())
    }

    /// Reads the store, and not the cache.
    pub(super) async fn is_announced(&self, worker: &WorkerId) -> Result<bool, EngineError> {
        Ok(self.read_announcement(worker).await?.0.is_some())
    }

    /// Reads a worker's announcement and its version.
    async fn read_announcement(
        &self,
        worker: &WorkerId,
    ) -> Result<(Option<WorkerInfo>, Option<CommitId>), EngineError> {
        let fields = [field(worker.as_str())];
        let [stored] = self.engine.load_stored(Scope::Installation, fields).await?;
        let version = stored.as_ref().map(|stored| stored.version);
        Ok((stored.and_then(|stored| serde_json::from_slice(&stored.bytes).ok()), version))
    }

    /// Removes an announcement, if it is still the one that was read.
    async fn remove(&self, worker: &str, version: Option<CommitId>) -> Result<bool, EngineError> {
        let (commit, name) = (self.engine.new_commit(Scope::Installation), field(worker));
        let commit =
            commit.guard(&name, version).remove(name).remove(handlers::worker_field(worker));
        let commit = commit.change_indexes([IndexChange::remove((WORKERS, worker))]);
        self.engine.commit_raw(commit).await
    }

    /// Returns the online workers, from a cache that may be seconds old. Removes expired
    /// announcements.
    #[boxed]
    pub async fn workers(&self) -> Result<Vec<WorkerInfo>, EngineError> {
        if let Some(known) = self.cached(&self.workers) {
            return Ok(known);
        }
        let alive = self.load_workers().await?;
        self.store_cached(&self.workers, alive.clone());
        Ok(alive)
    }

    /// Returns the online workers as of at most `age` ago.
    pub async fn recent_workers(&self, age: Duration) -> Result<Vec<WorkerInfo>, EngineError> {
        if age < CACHE_TTL { self.load_workers().await } else { self.workers().await }
    }

    #[boxed]
    async fn load_workers(&self) -> Result<Vec<WorkerInfo>, EngineError> {
        let now = self.engine.now().await?;
        let mut alive = Vec::new();
        for names in self.engine.installation_members(WORKERS).await?.chunks(BATCH_MAX) {
            let fields = names.iter().map(|name| field(name)).collect();
            let load = LoadRequest { scope: Scope::Installation, fields };
            let (_, records) = self.engine.store().load(&[load]).await?;
            for (name, stored) in names.iter().zip(records.into_iter().flatten()) {
                let version = stored.as_ref().map(|stored| stored.version);
                let info: Option<WorkerInfo> =
                    stored.and_then(|stored| serde_json::from_slice(&stored.bytes).ok());
                match info {
                    Some(info) if info.expires_at > now => alive.push(info),
                    Some(_) | None => {
                        self.remove(name, version).await?; // no-op if it was just renewed
                    }
                }
            }
        }
        Ok(alive)
    }

    fn cached<T: Clone>(&self, cache: &TimedCache<T>) -> Option<T> {
        let now = self.engine.clock().monotonic();
        let cached = cache.lock().expect("no panic while held");
        cached
            .as_ref()
            .filter(|(at, _)| now.saturating_sub(*at) < CACHE_TTL)
            .map(|(_, v)| v.clone())
    }

    /// Invalidates the cached workers after a change by this process.
    fn forget_workers(&self) {
        *self.workers.lock().expect("no panic while held") = None;
        *self.builds.lock().expect("no panic while held") = None;
    }

    fn store_cached<T>(&self, cache: &TimedCache<T>, value: T) {
        let now = self.engine.clock().monotonic();
        *cache.lock().expect("no panic while held") = Some((now, value));
    }
}

impl WorkerInfo {
    /// Returns whether the worker's principal approved a step, and therefore cannot claim it.
    pub fn has_approved(&self, step: &StepState) -> bool {
        let votes = step.ask.as_ref().zip(self.principal.as_ref());
        votes.is_some_and(|(request, principal)| request.has_vote_of(principal))
    }

    /// Returns whether the worker takes steps of a handler from a queue.
    pub fn serves(&self, queue: &Queue, handler: &HandlerName) -> bool {
        self.queues.contains(queue) && self.handlers.contains(handler)
    }

    /// Returns whether the announcement is unexpired and belongs to another principal. One without
    /// a principal can be changed by any caller.
    fn belongs_to_other(&self, by: &Principal, now: Time) -> bool {
        self.expires_at > now && self.principal.as_ref().is_some_and(|principal| principal != by)
    }
}

fn field(worker: &str) -> String {
    format!("worker/{worker}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker(queue: &str, handler: &str, load: Option<(u32, u32)>) -> WorkerInfo {
        WorkerInfo {
            worker: WorkerId::new("w").unwrap(),
            principal: None,
            queues: vec![Queue::new(queue).unwrap()],
            unsubscribed: Vec::new(),
            handlers: vec![HandlerName::new(handler).unwrap()],
            load: load.map(|(running, concurrency)| WorkerLoad { concurrency, running }),
            process: WorkerProcess::default(),
            expires_at: Time(0),
        }
    }

    #[test]
    fn wait_reason_distinguishes_missing_unsubscribed_and_busy_workers() {
        let (queue, handler) = (Queue::new("q").unwrap(), HandlerName::new("h").unwrap());
        let others = [worker("q", "other", None), worker("other", "h", Some((0, 1)))];
        let full = worker("q", "h", Some((4, 4)));
        let free = worker("q", "h", Some((3, 4)));
        let silent = worker("q", "h", None);
        let cut_off = WorkerInfo { unsubscribed: vec![queue.clone()], ..free.clone() };
        let elsewhere = WorkerInfo { unsubscribed: vec![Queue::new("r").unwrap()], ..free.clone() };
        let reason = |more: &[&WorkerInfo]| {
            let more = more.iter().copied().cloned();
            let workers: Vec<WorkerInfo> = others.iter().cloned().chain(more).collect();
            wait_reason(&workers, &queue, &handler)
        };
        assert_eq!(reason(&[]), Some(WaitReason::NoWorker));
        assert_eq!(reason(&[&full]), Some(WaitReason::Concurrency));
        assert_eq!(reason(&[&full, &full]), Some(WaitReason::Concurrency));
        assert_eq!(reason(&[&full, &free]), None);
        assert_eq!(reason(&[&silent, &full]), None, "an unknown load counts as free");
        assert_eq!(reason(&[&cut_off]), Some(WaitReason::Unsubscribed));
        assert_eq!(reason(&[&cut_off, &full]), Some(WaitReason::Concurrency), "one is subscribed");
        assert_eq!(reason(&[&cut_off, &elsewhere]), None);
    }
}
