//! The store for installations of many processes: Redis 6.2 or newer, or Valkey, as a single
//! primary, behind Sentinel, or as a cluster.
//!
//! Every commit goes through one Lua script (`script`), which Redis runs alone: it compares,
//! then writes. Hot calls share one connection (`connection`); slow calls use small pools
//! (`primaries`).
//!
//! Time: Redis's `TIME`, but never before one given earlier. Each commit stores the latest time
//! (one key, written at most once a script) and each read looks at it; every process also keeps
//! the latest it has seen and hands it to its commits. So whatever is stored at a time is
//! followed only by that time or later ones, for all processes and after a restart. If a clock
//! was wrong and ahead, time stands still until Redis's has caught up, and health says so.
//! A cluster stores the latest time in each partition, and advances it by `cluster_clock`.

mod cluster_clock;
mod confirmation;
mod connection;
mod contents;
mod durability;
mod health;
mod inspection;
mod keys;
mod link;
mod polls;
mod primaries;
mod promotions;
mod reply_parser;
mod script;
mod sentinels;
mod server_history;
mod snapshot;
mod startup_check;
mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ::redis::{Cmd, ErrorKind, RedisError, RedisResult, RedisWrite, ServerErrorKind, Value};
use async_recursion::async_recursion as boxed;
use async_trait::async_trait;
use futures::future::join_all;
use standfast_domain::commit::{Commit, CommitResult, Guard, IndexScope, Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::time::Time;
use standfast_ports::{
    IndexRange, LoadRequest, Replication, ScopeContents, Store, StoreError, StoreHealth,
};
use tokio::time::Instant;

use self::cluster_clock::ClusterClock;
pub use self::confirmation::ConfirmMode;
use self::confirmation::Confirmations;
use self::connection::{RedisConnection, SharedRedisConnection};
use self::durability::DurabilityGate;
use self::keys::{RedisKey, RedisKeyPrefix};
use self::link::{Commands, Connector};
use self::primaries::Primaries;
use self::promotions::Promotions;
use self::reply_parser::ReconnectPolicy;
use self::script::{ScriptClock, ScriptReference};
use self::sentinels::Sentinels;
pub use self::startup_check::RedisStartupError;
use self::topology::Topology;
use crate::limits;

/// Where Redis is and how patient to be with it.
#[derive(Clone, Debug)]
pub struct RedisOptions {
    /// Such as `redis://user:password@host:6379/0`, `rediss` for TLS, `redis+unix:///path`,
    /// `redis+sentinel://host,host/NAME` or `redis+cluster://host,host`.
    pub url: String,
    /// Starts every key: up to 32 letters, digits and dashes.
    pub prefix: String,
    /// The longest a call waits for its answer. It must exceed Redis's slowest moment (a fork
    /// for a snapshot, a slow disk under `appendfsync always`), since an answer that comes too
    /// late costs a repeat and a new connection.
    pub response_timeout: Duration,
    /// The longest one attempt to connect takes, with its handshake.
    pub connect_timeout: Duration,
    /// How many replicas each primary has. If set, writes can be confirmed.
    pub replicas: Option<u32>,
    pub confirm: ConfirmMode,
    /// Whether the service always promotes a replica, and never restarts a primary with older data.
    pub is_managed: bool,
    /// Whether commits are refused while Redis could lose them.
    pub requires_durability: bool,
}

impl RedisOptions {
    /// Takes the URL and the usual: prefix `standfast`, 10 s for answers, 5 s to connect.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            prefix: "standfast".to_owned(),
            response_timeout: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(5),
            replicas: None,
            confirm: ConfirmMode::All,
            is_managed: false,
            requires_durability: false,
        }
    }
}

/// Why no store was made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RedisConnectError {
    /// The prefix could break the keys.
    #[error("use the key prefix `{0}`: expected 1 to 32 letters, digits or dashes")]
    Prefix(String),
    /// The URL cannot be read.
    #[error("parse the Redis URL: {0}")]
    Url(String),
    /// Redis did not answer.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Keeps everything in Redis. Cheap to call from any number of tasks at once.
pub struct RedisStore {
    prefix: RedisKeyPrefix,
    shared: Arc<SharedRedisConnection>,
    primaries: Primaries,
    options: RedisOptions,
    confirmations: Confirmations,
    durability: DurabilityGate,
    promotions: Promotions,
    polls: Mutex<polls::PollCache>,
    /// Present in a cluster.
    cluster_clock: Option<ClusterClock>,
    /// When the memory use was last read, and its percentage.
    memory: Mutex<(Option<Instant>, Option<u8>)>,
    /// The script's digest, by which Redis knows it.
    digest: String,
    /// The latest time given, in milliseconds.
    latest: AtomicI64,
}

impl RedisStore {
    /// Checks the options; the first call connects, and each call after a failure tries again.
    pub fn open(options: &RedisOptions) -> Result<Self, RedisConnectError> {
        let prefix = RedisKeyPrefix::new(&options.prefix)
            .ok_or_else(|| RedisConnectError::Prefix(options.prefix.clone()))?;
        let topology = Topology::parse(&options.url).map_err(RedisConnectError::Url)?;
        let connector = Connector {
            sentinels: match &topology {
                Topology::Sentinel(group) => Some(Arc::new(Sentinels::new(group.clone()))),
                Topology::Single(_) | Topology::Cluster(_) => None,
            },
            topology,
            response_timeout: options.response_timeout,
            connect_timeout: options.connect_timeout,
        };
        Ok(Self {
            prefix,
            cluster_clock: matches!(connector.topology, Topology::Cluster(_))
                .then(ClusterClock::default),
            shared: Arc::new(SharedRedisConnection::new(connector)),
            primaries: Primaries::default(),
            options: options.clone(),
            confirmations: Confirmations::default(),
            durability: DurabilityGate::default(),
            promotions: Promotions::default(),
            polls: Mutex::default(),
            memory: Mutex::default(),
            digest: ::redis::Script::new(script::SOURCE).get_hash().to_owned(),
            latest: AtomicI64::new(0),
        })
    }

    /// Checks the options and that Redis answers.
    #[boxed]
    pub async fn connect(options: &RedisOptions) -> Result<Self, RedisConnectError> {
        let store = Self::open(options)?;
        store.now().await?;
        Ok(store)
    }

    fn is_cluster(&self) -> bool {
        self.cluster_clock.is_some()
    }

    /// Counts new connections. Each may lead to another server, or to one that has restarted.
    fn reconnects(&self) -> u64 {
        self.shared.connections_made() + self.primaries.changes()
    }

    /// Gives the later of a time and the latest given.
    fn monotonic_time(&self, time: Time) -> Time {
        Time(time.0.max(self.latest.fetch_max(time.0, Ordering::AcqRel)))
    }

    /// Returns the latest time that this process knows without asking a single server.
    async fn local_time(&self) -> Result<Time, StoreError> {
        Ok(self.monotonic_time(match &self.cluster_clock {
            Some(clock) => Box::pin(clock.now(self.primaries.all(&self.shared))).await?,
            None => Time(0),
        }))
    }

    /// Sends one command. Returns `None` if Redis does not know the script.
    async fn send_script(&self, home: IndexScope, cmd: Cmd) -> Result<Option<Value>, StoreError> {
        let live = self.shared.get().await?;
        let result = live.call(live.link.clone().send(&self.prefix, home, cmd)).await;
        match result.and_then(reply_parser::reply_or_error) {
            Ok(value) => Ok(Some(value)),
            Err(error) if error.kind() == ErrorKind::Server(ServerErrorKind::NoScript) => Ok(None),
            Err(error) => Err(self.handle_error(&live, &error)),
        }
    }

    /// Sends one command about the keys of a scope.
    async fn send(&self, home: IndexScope, cmd: Cmd) -> Result<Value, StoreError> {
        let unknown = || StoreError::Unavailable("Redis did not load the script".to_owned());
        self.send_script(home, cmd).await?.ok_or_else(unknown)
    }

    /// Sends commands in one round trip and gives a reply for each.
    async fn send_all(&self, commands: Commands) -> Result<Vec<Value>, StoreError> {
        let count = commands.len();
        if count == 0 {
            return Ok(Vec::new());
        }
        let live = self.shared.get().await?;
        let result = live.call(live.link.clone().send_all(&self.prefix, commands)).await;
        match result.and_then(|all| {
            all.into_iter().map(reply_parser::reply_or_error).collect::<RedisResult<Vec<_>>>()
        }) {
            Ok(values) if values.len() == count => Ok(values),
            Ok(values) => Err(StoreError::Corrupt(format!(
                "expected {count} replies from redis, found {}",
                values.len()
            ))),
            Err(error) => Err(self.handle_error(&live, &error)),
        }
    }

    /// Sends commands, then reads the time in the same round trip.
    async fn send_timed(&self, mut commands: Commands) -> Result<(Time, Vec<Value>), StoreError> {
        let count = commands.len();
        let mut homes = BTreeSet::new();
        if self.is_cluster() {
            homes.extend(commands.iter().map(|(home, _)| *home));
        }
        if homes.is_empty() {
            homes.insert(IndexScope::Installation);
        }
        commands
            .extend(homes.into_iter().map(|it| (it, key_command("GET", &self.prefix.clock(it)))));
        if !self.is_cluster() {
            commands.push((IndexScope::Installation, ::redis::cmd("TIME")));
        }
        let mut replies = self.send_all(commands).await?;
        let mut time = match self.is_cluster() {
            true => self.local_time().await?,
            false => reply_parser::time(replies.pop().unwrap_or_default())?,
        };
        for stored in replies.drain(count..) {
            time = time.max(Time(reply_parser::number_in_text(stored)?));
        }
        Ok((self.monotonic_time(time), replies))
    }

    fn handle_error(&self, live: &RedisConnection, error: &RedisError) -> StoreError {
        let verdict = reply_parser::classify_error(error);
        let reconnects = match verdict.reconnect {
            // The other nodes of a cluster still work, so its connection is replaced less often.
            ReconnectPolicy::Now => !self.is_cluster() || !live.is_fresh(),
            ReconnectPolicy::IfOld => !live.is_fresh(),
            ReconnectPolicy::No => false,
        };
        if reconnects && self.is_cluster() && error.is_timeout() {
            // The cluster client can hang while it refreshes its slots, which stalls all calls.
            self.shared.abandon(live);
        } else if reconnects {
            self.shared.forget(live);
        }
        verdict.error
    }

    /// Applies commits in order. In a cluster, they must all belong to `home`. A Redis that does
    /// not know the script (restarted or flushed) has done nothing, so its source is sent.
    async fn commit_in_order(
        &self,
        home: IndexScope,
        commits: &[&Commit],
    ) -> Result<Vec<CommitResult>, StoreError> {
        let mut results = Vec::with_capacity(commits.len());
        for unit in script::split_commits(commits) {
            let latest = self.local_time().await?;
            let clock = ScriptClock { home, latest, trusts_server: !self.is_cluster() };
            let command = |reference| script::command(reference, &self.prefix, clock, unit);
            let reply =
                match self.send_script(home, command(ScriptReference::Digest(&self.digest))).await?
                {
                    Some(reply) => reply,
                    None => self.send(home, command(ScriptReference::Source)).await?,
                };
            self.monotonic_time(script::answers(reply, unit, self.is_cluster(), &mut results)?);
        }
        Ok(results)
    }

    /// Applies the commits of each partition in order, and the partitions concurrently.
    async fn commit_by_partition(
        &self,
        commits: &[Commit],
    ) -> Result<Vec<CommitResult>, StoreError> {
        let mut groups: BTreeMap<IndexScope, (Vec<usize>, Vec<&Commit>)> = BTreeMap::new();
        for (position, commit) in commits.iter().enumerate() {
            let (positions, commits) = groups.entry(commit.scope.index_scope()).or_default();
            positions.push(position);
            commits.push(commit);
        }
        let calls = groups.iter().map(|(home, (_, commits))| self.commit_in_order(*home, commits));
        let mut results = Vec::with_capacity(commits.len());
        for (group, (positions, _)) in
            join_all(Vec::from_iter(calls)).await.into_iter().zip(groups.values())
        {
            results.extend(positions.iter().zip(group?));
        }
        results.sort_unstable_by_key(|(position, _)| **position);
        Ok(results.into_iter().map(|(_, result)| result).collect())
    }
}

fn key_command(command: &str, key: &RedisKey<'_>) -> Cmd {
    let mut cmd = ::redis::cmd(command);
    cmd.write_arg_fmt(key);
    cmd
}

fn range_command(prefix: &RedisKeyPrefix, range: &IndexRange) -> Cmd {
    let key = prefix.index(range.index_scope, &range.index);
    let low = match range.after.as_str() {
        "" => "-".to_owned(),
        after => format!("({after}"),
    };
    let high = range.before.as_ref().map_or_else(|| "+".to_owned(), |before| format!("({before}"));
    let mut cmd = if range.reverse {
        let mut cmd = key_command("ZREVRANGEBYLEX", &key);
        cmd.arg(high).arg(low);
        cmd
    } else {
        let mut cmd = key_command("ZRANGEBYLEX", &key);
        cmd.arg(low).arg(high);
        cmd
    };
    cmd.arg("LIMIT").arg(0).arg(range.limit);
    cmd
}

#[async_trait]
impl Store for RedisStore {
    async fn load(
        &self,
        loads: &[LoadRequest],
    ) -> Result<(Time, Vec<Vec<Option<StoredRecord>>>), StoreError> {
        limits::check_loads(loads);
        let mut commands = Vec::with_capacity(loads.len() + 2);
        for load in loads.iter().filter(|load| !load.fields.is_empty()) {
            let mut cmd = key_command("HMGET", &self.prefix.records(&load.scope));
            for field in &load.fields {
                cmd.write_arg(field.as_bytes());
            }
            commands.push((load.scope.index_scope(), cmd));
        }
        let (time, replies) = self.send_timed(commands).await?;
        let mut replies = replies.into_iter();
        let mut all = Vec::with_capacity(loads.len());
        for load in loads {
            all.push(if load.fields.is_empty() {
                Vec::new()
            } else {
                let values = reply_parser::array(replies.next().unwrap_or_default())?;
                reply_parser::records(values.into_iter(), load.fields.len())?
            });
        }
        Ok((time, all))
    }

    async fn commit(&self, commits: &[Commit]) -> Result<(Time, Vec<CommitResult>), StoreError> {
        limits::check_commits(commits);
        if commits.is_empty() {
            return Ok((self.now().await?, Vec::new()));
        }
        let reconnects = self.admit_commit().await?;
        let results = match self.is_cluster() {
            true => Box::pin(self.commit_by_partition(commits)).await?,
            false => {
                self.commit_in_order(IndexScope::Installation, &Vec::from_iter(commits)).await?
            }
        };
        self.acknowledge_commit(reconnects).await?;
        Ok((self.monotonic_time(Time(0)), results))
    }

    async fn read_events(
        &self,
        scope: &Scope,
        from: u64,
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        limits::check_size("events read", limit);
        // Redis counts list positions as signed numbers; no list is that long.
        let (Ok(from), true) = (i64::try_from(from), limit > 0) else {
            return Ok(Vec::new());
        };
        let last = from.saturating_add_unsigned(limit as u64 - 1);
        let mut cmd = key_command("LRANGE", &self.prefix.events(scope));
        cmd.arg(from).arg(last);
        let values = reply_parser::array(self.send(scope.index_scope(), cmd).await?)?;
        values.into_iter().map(reply_parser::bytes).collect()
    }

    async fn read_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        limits::check_ranges(ranges);
        let commands = ranges.iter().map(|it| (it.index_scope, range_command(&self.prefix, it)));
        let pages = self.send_all(commands.collect()).await?.into_iter();
        pages
            .map(|page| reply_parser::array(page)?.into_iter().map(reply_parser::text).collect())
            .collect()
    }

    async fn poll_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        self.read_unless_empty(ranges).await
    }

    async fn count_entries(
        &self,
        indexes: &[(IndexScope, String)],
    ) -> Result<Vec<u64>, StoreError> {
        let command = |(home, index): &(IndexScope, String)| {
            (*home, key_command("ZCARD", &self.prefix.index(*home, index)))
        };
        let counts = self.send_all(indexes.iter().map(command).collect()).await?.into_iter();
        counts.map(|count| Ok(reply_parser::integer(Some(count))?.unsigned_abs())).collect()
    }

    /// One command takes all away at one moment, whatever the limit: unlinking costs Redis the
    /// same for any size, since a thread of its own frees the memory.
    async fn erase(&self, task: &TaskId, limit: usize) -> Result<bool, StoreError> {
        limits::check_size("records and events erased", limit);
        self.erase_scope(&Scope::Task(task.clone()), false).await?;
        Ok(false)
    }

    async fn erase_remains(&self, task: &TaskId) -> Result<(), StoreError> {
        self.erase_scope(&Scope::Task(task.clone()), true).await
    }

    async fn read_records(&self, scope: &Scope) -> Result<Vec<(String, StoredRecord)>, StoreError> {
        self.scan_records(scope).await
    }

    async fn replace(
        &self,
        scope: &Scope,
        guard: &Guard,
        contents: &ScopeContents,
    ) -> Result<bool, StoreError> {
        self.replace_in_parts(scope, guard, contents).await
    }

    fn replication(&self) -> Option<&dyn Replication> {
        (self.options.replicas.is_some() || self.is_cluster()).then_some(self)
    }

    fn generation(&self) -> u64 {
        self.reconnects() + self.seen().timeline.0
    }

    async fn memory_used_percent(&self) -> Option<u8> {
        self.recent_memory_percent().await
    }

    async fn now(&self) -> Result<Time, StoreError> {
        Ok(self.send_timed(Vec::new()).await?.0)
    }

    async fn health(&self) -> Result<StoreHealth, StoreError> {
        self.inspect().await
    }
}
