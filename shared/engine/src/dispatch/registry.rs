//! Tracks online workers and all handlers that have been registered.

mod handlers;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use standfast_domain::commit::{CommitId, IndexChange, Scope};
use standfast_domain::ids::{HandlerName, Principal, Queue, WorkerId};
use standfast_domain::state::record::StepState;
use standfast_domain::time::{Span, Time};

use crate::commands::submission::AnnouncedHandlers;
use crate::ports::{BATCH_MAX, LoadRequest};
use crate::{Engine, EngineError, retry_on_conflict};

/// How long an announcement holds unless it is made again.
pub const ANNOUNCEMENT_TTL: Span = Span::from_secs(30);
/// How long what was read is believed.
const CACHE_TTL: Duration = Duration::from_secs(2);
const WORKERS: &str = "workers";
const HANDLERS: &str = "handlers";

/// A worker as it announced itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerInfo {
    /// Its id; new at each start of its process.
    pub worker: WorkerId,
    /// As whom it announced itself; whoever comes as somebody else cannot speak for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<Principal>,
    /// Queues it takes from.
    pub queues: Vec<Queue>,
    /// Those of its queues that the broker does not give it at the moment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsubscribed: Vec<Queue>,
    /// Handlers it has.
    pub handlers: Vec<HandlerName>,
    /// How many attempts it runs, if it says so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<WorkerLoad>,
    /// Where it runs and how it receives steps.
    #[serde(default)]
    pub process: WorkerProcess,
    /// Gone unless announced again by then.
    pub expires_at: Time,
}

/// Where a worker runs and how it receives steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkerProcess {
    /// The name of its host.
    pub host: Option<String>,
    /// Its process ID.
    pub pid: Option<u32>,
    /// True if it also gets steps whose message another consumer has acknowledged.
    pub receives_referrals: bool,
    /// The API connection that announces it.
    pub connection: Option<String>,
}

/// What a worker says of itself.
#[derive(Clone, Copy, Debug)]
pub struct WorkerAnnouncement<'a> {
    /// Its id.
    pub worker: &'a WorkerId,
    /// As whom it comes.
    pub principal: &'a Principal,
    /// Queues it takes from.
    pub queues: &'a [Queue],
    /// Those of them that the broker does not give it at the moment.
    pub unsubscribed: &'a [Queue],
    /// Handlers it has.
    pub handlers: &'a [HandlerName],
    /// How many attempts it runs, if it says so.
    pub load: Option<WorkerLoad>,
    /// Where it runs and how it receives steps.
    pub process: &'a WorkerProcess,
}

/// How many attempts a worker runs, over all its queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerLoad {
    /// Attempts that it runs at once at most.
    pub concurrency: u32,
    /// Attempts that it ran when it said so.
    pub running: u32,
}

/// What keeps a ready step from starting, as far as announcements tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// No live worker of its queue has its handler.
    NoWorker,
    /// Some do, but the broker gives the queue to none of them at the moment.
    Unsubscribed,
    /// All that do run as many attempts as they can.
    Concurrency,
}

impl WaitReason {
    /// All reasons.
    pub const ALL: [Self; 3] = [Self::NoWorker, Self::Unsubscribed, Self::Concurrency];

    /// Gives the word used everywhere.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoWorker => "no_worker",
            Self::Unsubscribed => "unsubscribed",
            Self::Concurrency => "concurrency",
        }
    }
}

/// Says what a step of a queue lacks to be started. A worker that does not tell its load may
/// have room.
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

/// Reads and writes announcements.
pub struct WorkerRegistry {
    engine: Engine,
    handlers: TimedCache<Arc<AnnouncedHandlers>>,
    workers: TimedCache<Vec<WorkerInfo>>,
}

impl WorkerRegistry {
    /// Makes a registry over the installation's store.
    pub fn new(engine: Engine) -> Self {
        Self { engine, handlers: Mutex::new(None), workers: Mutex::new(None) }
    }

    /// Announces a worker; to be repeated well within [`ANNOUNCEMENT_TTL`]. Gives false, and
    /// changes nothing, while somebody else's announcement under that id holds.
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

    /// Takes a worker's announcement back: its own principal's, or with `None` whoever's it is.
    /// Gives false, and changes nothing, while somebody else's holds.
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
    pub async fn disconnect(&self, worker: &WorkerId, connection: &str) -> Result<(), EngineError> {
        let (known, version) = self.read_announcement(worker).await?;
        if known.is_some_and(|known| known.process.connection.as_deref() == Some(connection)) {
            self.remove(worker.as_str(), version).await?;
            self.forget_workers();
        }
        Ok(())
    }

    /// Reads what a worker has announced, and the version of that.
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
        let commit = commit.guard(&name, version).remove(name);
        let commit = commit.change_indexes([IndexChange::remove((WORKERS, worker))]);
        self.engine.commit_raw(commit).await
    }

    /// Gives the workers that live; may be seconds old. Those that died are cleaned up.
    pub async fn workers(&self) -> Result<Vec<WorkerInfo>, EngineError> {
        if let Some(known) = self.cached(&self.workers) {
            return Ok(known);
        }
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
                        self.remove(name, version).await?; // unless it is back meanwhile
                    }
                }
            }
        }
        self.store_cached(&self.workers, alive.clone());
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

    /// Reads the workers anew when they are asked for next: this process knows of a change.
    fn forget_workers(&self) {
        *self.workers.lock().expect("no panic while held") = None;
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
        votes.is_some_and(|(ask, principal)| ask.has_vote_of(principal))
    }

    /// Returns whether the worker takes steps of a handler from a queue.
    pub fn serves(&self, queue: &Queue, handler: &HandlerName) -> bool {
        self.queues.contains(queue) && self.handlers.contains(handler)
    }

    /// True while it stands and is somebody else's. One that names nobody is anyone's.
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
    fn a_step_lacks_a_worker_or_a_free_one() {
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
        assert_eq!(reason(&[&silent, &full]), None, "it may have room");
        assert_eq!(reason(&[&cut_off]), Some(WaitReason::Unsubscribed));
        assert_eq!(reason(&[&cut_off, &full]), Some(WaitReason::Concurrency), "one takes from it");
        assert_eq!(reason(&[&cut_off, &elsewhere]), None);
    }
}
