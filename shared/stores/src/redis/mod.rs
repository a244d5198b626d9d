//! The store for installations of many processes: one Redis primary, version 6.2 or newer.
//!
//! Every commit goes through one Lua script (`script`), which Redis runs alone: it compares,
//! then writes. Hot calls share one connection (`connection`); health uses a small pool, so
//! that a slow `INFO` holds nobody up.
//!
//! Time: Redis's `TIME`, but never before one given earlier. Each commit stores the latest time
//! (one key, written at most once a script) and each read looks at it; every process also keeps
//! the latest it has seen and hands it to its commits. So whatever is stored at a time is
//! followed only by that time or later ones, for all processes and after a restart. If a clock
//! was wrong and ahead, time stands still until Redis's has caught up, and health says so.

mod connection;
mod health;
mod keys;
mod reply_parser;
mod script;
mod startup_check;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use ::redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, ErrorKind, IntoConnectionInfo, Pipeline,
    RedisError, RedisResult, RedisWrite, ServerErrorKind, Value,
};
use async_trait::async_trait;
use deadpool_redis::{Manager, Pool, PoolError, Runtime};
use standfast_domain::commit::{Commit, CommitResult, IndexScope, Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::time::Time;
use standfast_engine::ports::{IndexRange, LoadRequest, Store, StoreError, StoreHealth};

use self::connection::SharedRedisConnection;
use self::keys::{RedisKey, RedisKeyPrefix};
use self::reply_parser::ReconnectPolicy;
use self::script::ScriptReference;
pub use self::startup_check::RedisStartupError;
use crate::limits;

/// Connections for health; two callers at once are already many.
const POOL_SIZE: usize = 2;

/// Keys that one step of a walk over all of Redis looks at.
const SCAN_COUNT: usize = 500;

/// Where Redis is and how patient to be with it.
#[derive(Clone, Debug)]
pub struct RedisOptions {
    /// Such as `redis://user:password@host:6379/0`, `rediss` for TLS, or `redis+unix:///path`.
    pub url: String,
    /// Starts every key: up to 32 letters, digits and dashes.
    pub prefix: String,
    /// The longest a call waits for its answer. It must exceed Redis's slowest moment (a fork
    /// for a snapshot, a slow disk under `appendfsync always`), since an answer that comes too
    /// late costs a repeat and a new connection.
    pub response_timeout: Duration,
    /// The longest one attempt to connect takes, with its handshake.
    pub connect_timeout: Duration,
}

impl RedisOptions {
    /// Takes the URL and the usual: prefix `standfast`, 10 s for answers, 5 s to connect.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            prefix: "standfast".to_owned(),
            response_timeout: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(5),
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

/// Keeps everything in one Redis. Cheap to call from any number of tasks at once.
pub struct RedisStore {
    prefix: RedisKeyPrefix,
    shared: SharedRedisConnection,
    pool: Pool,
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
        let config = AsyncConnectionConfig::new()
            .set_response_timeout(Some(options.response_timeout))
            .set_connection_timeout(Some(options.connect_timeout));
        let url = |error: RedisError| RedisConnectError::Url(error.to_string());
        let info = options.url.as_str().into_connection_info().map_err(url)?;
        if let ConnectionAddr::TcpTls { insecure: true, .. } = info.addr() {
            let wanted =
                "`#insecure` is not supported: set SSL_CERT_FILE to the server's CA certificate";
            return Err(RedisConnectError::Url(wanted.to_owned()));
        }
        // Commands are small and waited for: without this the kernel holds some back.
        let tcp = info.tcp_settings().clone().set_nodelay(true);
        let info = info.set_tcp_settings(tcp);
        let manager = Manager::new_with_config(info.clone(), config.clone()).map_err(url)?;
        let pool = Pool::builder(manager)
            .max_size(POOL_SIZE)
            .wait_timeout(Some(options.response_timeout))
            .create_timeout(Some(options.connect_timeout))
            .recycle_timeout(Some(options.response_timeout))
            .runtime(Runtime::Tokio1)
            .build()
            .map_err(|error| RedisConnectError::Url(error.to_string()))?;
        let client = Client::open(info).map_err(url)?;
        Ok(Self {
            prefix,
            shared: SharedRedisConnection::new(client, config),
            pool,
            digest: ::redis::Script::new(script::SOURCE).get_hash().to_owned(),
            latest: AtomicI64::new(0),
        })
    }

    /// Checks the options and that Redis answers.
    pub async fn connect(options: &RedisOptions) -> Result<Self, RedisConnectError> {
        let store = Self::open(options)?;
        store.now().await?;
        Ok(store)
    }

    /// Removes everything under this store's prefix. For what was made for a while under a
    /// prefix of its own, such as a benchmark; nothing may use it any more. A crash leaves the
    /// rest for the next call.
    pub async fn remove_all(&self) -> Result<(), StoreError> {
        let mut cursor = 0;
        loop {
            let mut pipe = Pipeline::with_capacity(1);
            let mut scan = ::redis::cmd("SCAN");
            scan.arg(cursor).arg("MATCH").arg(self.prefix.all()).arg("COUNT").arg(SCAN_COUNT);
            pipe.add_command(scan);
            let page = self.send_all(&pipe).await?.into_iter().next().unwrap_or_default();
            let mut parts = reply_parser::array(page)?.into_iter();
            cursor = reply_parser::number_in_text(parts.next().unwrap_or_default())?;
            let keys = reply_parser::array(parts.next().unwrap_or_default())?;
            if !keys.is_empty() {
                let mut unlink = ::redis::cmd("UNLINK");
                for key in keys {
                    unlink.arg(reply_parser::bytes(key)?);
                }
                let mut pipe = Pipeline::with_capacity(1);
                pipe.add_command(unlink);
                self.send_all(&pipe).await?;
            }
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    /// Gives the later of a time and the latest given.
    fn monotonic_time(&self, time: Time) -> Time {
        Time(time.0.max(self.latest.fetch_max(time.0, Ordering::AcqRel)))
    }

    /// Sends one command, except that a missing script is the caller's to handle.
    async fn send(&self, cmd: &Cmd) -> Result<RedisResult<Value>, StoreError> {
        let mut live = self.shared.get().await?;
        let result = live.connection.send_packed_command(cmd).await;
        match result.and_then(reply_parser::reply_or_error) {
            Ok(value) => Ok(Ok(value)),
            Err(error) if error.kind() == ErrorKind::Server(ServerErrorKind::NoScript) => {
                Ok(Err(error))
            }
            Err(error) => Err(self.handle_error(&live, &error)),
        }
    }

    /// Sends commands in one round trip and gives a reply for each.
    async fn send_all(&self, pipe: &Pipeline) -> Result<Vec<Value>, StoreError> {
        if pipe.is_empty() {
            return Ok(Vec::new());
        }
        let mut live = self.shared.get().await?;
        let result = live.connection.send_packed_commands(pipe, 0, pipe.len()).await;
        match result.and_then(|all| {
            all.into_iter().map(reply_parser::reply_or_error).collect::<RedisResult<Vec<_>>>()
        }) {
            Ok(values) if values.len() == pipe.len() => Ok(values),
            Ok(values) => Err(StoreError::Corrupt(format!(
                "expected {} replies from redis, found {}",
                pipe.len(),
                values.len()
            ))),
            Err(error) => Err(self.handle_error(&live, &error)),
        }
    }

    fn handle_error(&self, live: &connection::RedisConnection, error: &RedisError) -> StoreError {
        let verdict = reply_parser::classify_error(error);
        match verdict.reconnect {
            ReconnectPolicy::Now => self.shared.forget(live),
            ReconnectPolicy::IfOld if !live.is_fresh() => self.shared.forget(live),
            ReconnectPolicy::IfOld | ReconnectPolicy::No => {}
        }
        verdict.error
    }

    /// Runs one script. A Redis that does not know it (restarted, failed over, flushed) has done
    /// nothing, so the whole unit is sent again with the source.
    async fn commit_unit(
        &self,
        unit: &[Commit],
        into: &mut Vec<CommitResult>,
    ) -> Result<Time, StoreError> {
        let latest = Time(self.latest.load(Ordering::Acquire));
        let digest = ScriptReference::Digest(&self.digest);
        let known = self.send(&script::command(digest, &self.prefix, latest, unit)).await?;
        let value = match known {
            Ok(value) => value,
            Err(_) => self
                .send(&script::command(ScriptReference::Source, &self.prefix, latest, unit))
                .await?
                .map_err(|error| StoreError::Unavailable(error.to_string()))?,
        };
        script::answers(value, unit, into)
    }

    /// Reads the last two replies of a pipeline that ends with [`push_time`].
    fn parse_time(&self, replies: &mut Vec<Value>) -> Result<Time, StoreError> {
        let latest = reply_parser::number_in_text(replies.pop().unwrap_or_default())?;
        let clock = clock(replies.pop().unwrap_or_default())?;
        Ok(self.monotonic_time(Time(clock.0.max(latest))))
    }

    /// Returns the marker's key if any process has seen a replica. The marker is stored because
    /// Redis forgets a disconnected replica when it restarts.
    async fn replica_marker(&self, info: &str) -> Result<Option<String>, StoreError> {
        let key = self.prefix.replicated();
        let stored = self.send(&key_command("GET", &key)).await?;
        if matches!(stored, Ok(Value::Nil)) {
            if !health::shows_replica(info) {
                return Ok(None);
            }
            // A Redis that refuses writes still has a health report. The next check tries again.
            let _ = self.send(key_command("SET", &key).arg(1)).await;
        }
        Ok(Some(key.to_string()))
    }

    /// Gives what `INFO` says, Redis's time, the latest time stored, and some settings.
    async fn read_health_input(
        &self,
    ) -> RedisResult<(String, Value, Value, BTreeMap<String, String>)> {
        let mut connection = self.pool.get().await.map_err(from_pool)?;
        let mut pipe = Pipeline::with_capacity(3);
        pipe.cmd("INFO").arg("all");
        push_time(&mut pipe, &self.prefix);
        let (info, time, stored) = pipe.query_async(&mut connection).await?;
        // Managed services and access lists forbid this one; that is no failure.
        let mut ask = ::redis::cmd("CONFIG");
        let settings = ask.arg("GET").arg(health::SETTINGS).query_async(&mut connection).await;
        Ok((info, time, stored, settings.unwrap_or_default()))
    }
}

/// Adds Redis's own time and the latest given: two replies.
fn push_time(pipe: &mut Pipeline, prefix: &RedisKeyPrefix) {
    pipe.cmd("TIME");
    pipe.add_command(key_command("GET", &prefix.clock()));
}

fn clock(value: Value) -> Result<Time, StoreError> {
    let mut parts = reply_parser::array(value)?.into_iter();
    let seconds = reply_parser::number_in_text(parts.next().unwrap_or_default())?;
    let micros = reply_parser::number_in_text(parts.next().unwrap_or_default())?;
    Ok(Time(seconds.saturating_mul(1_000).saturating_add(micros / 1_000)))
}

fn key_command(command: &str, key: &RedisKey<'_>) -> Cmd {
    let mut cmd = ::redis::cmd(command);
    cmd.write_arg_fmt(key);
    cmd
}

fn from_pool(error: PoolError) -> RedisError {
    match error {
        PoolError::Backend(error) => error,
        other => (ErrorKind::Io, "acquire a connection", other.to_string()).into(),
    }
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
        let mut pipe = Pipeline::with_capacity(loads.len() + 2);
        for load in loads.iter().filter(|load| !load.fields.is_empty()) {
            let mut cmd = key_command("HMGET", &self.prefix.records(&load.scope));
            for field in &load.fields {
                cmd.write_arg(field.as_bytes());
            }
            pipe.add_command(cmd);
        }
        push_time(&mut pipe, &self.prefix);
        let mut replies = self.send_all(&pipe).await?;
        let time = self.parse_time(&mut replies)?;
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
        let mut answers = Vec::with_capacity(commits.len());
        let mut time = Time::default();
        for unit in script::split_commits(commits) {
            time = self.monotonic_time(self.commit_unit(unit, &mut answers).await?);
        }
        Ok((time, answers))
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
        let mut pipe = Pipeline::with_capacity(1);
        let mut cmd = key_command("LRANGE", &self.prefix.events(scope));
        cmd.arg(from).arg(last);
        pipe.add_command(cmd);
        let replies = self.send_all(&pipe).await?;
        let values = reply_parser::array(replies.into_iter().next().unwrap_or_default())?;
        values.into_iter().map(reply_parser::bytes).collect()
    }

    async fn read_ranges(&self, ranges: &[IndexRange]) -> Result<Vec<Vec<String>>, StoreError> {
        limits::check_ranges(ranges);
        let mut pipe = Pipeline::with_capacity(ranges.len());
        for range in ranges {
            pipe.add_command(range_command(&self.prefix, range));
        }
        let pages = self.send_all(&pipe).await?.into_iter();
        pages
            .map(|page| reply_parser::array(page)?.into_iter().map(reply_parser::text).collect())
            .collect()
    }

    async fn count_entries(
        &self,
        indexes: &[(IndexScope, String)],
    ) -> Result<Vec<u64>, StoreError> {
        let mut pipe = Pipeline::with_capacity(indexes.len());
        for (home, index) in indexes {
            pipe.add_command(key_command("ZCARD", &self.prefix.index(*home, index)));
        }
        let counts = self.send_all(&pipe).await?.into_iter();
        counts.map(|count| Ok(reply_parser::integer(Some(count))?.unsigned_abs())).collect()
    }

    /// One command takes all away at one moment, whatever the limit: unlinking costs Redis the
    /// same for any size, since a thread of its own frees the memory.
    async fn erase(&self, task: &TaskId, limit: usize) -> Result<bool, StoreError> {
        limits::check_size("records and events erased", limit);
        let scope = Scope::Task(task.clone());
        let mut cmd = key_command("UNLINK", &self.prefix.records(&scope));
        cmd.write_arg_fmt(self.prefix.events(&scope));
        let mut pipe = Pipeline::with_capacity(1);
        pipe.add_command(cmd);
        self.send_all(&pipe).await?;
        Ok(false)
    }

    async fn erase_remains(&self, task: &TaskId) -> Result<(), StoreError> {
        const SCRIPT: &str = "if redis.call('HEXISTS', KEYS[1], 'header') == 0 then \
                              redis.call('UNLINK', KEYS[1], KEYS[2]) end";
        let scope = Scope::Task(task.clone());
        let keys = [self.prefix.records(&scope), self.prefix.events(&scope)];
        let mut pipe = Pipeline::with_capacity(1);
        pipe.cmd("EVAL").arg(SCRIPT).arg(keys.len()).arg(&keys.map(|key| key.to_string()));
        self.send_all(&pipe).await.map(drop)
    }

    async fn now(&self) -> Result<Time, StoreError> {
        let mut pipe = Pipeline::with_capacity(2);
        push_time(&mut pipe, &self.prefix);
        let mut replies = self.send_all(&pipe).await?;
        self.parse_time(&mut replies)
    }

    async fn health(&self) -> Result<StoreHealth, StoreError> {
        let (info, time, stored, settings) = self
            .read_health_input()
            .await
            .map_err(|error| reply_parser::classify_error(&error).error)?;
        let clock = clock(time)?;
        let stored = reply_parser::number_in_text(stored)?;
        let latest = Time(stored.max(self.latest.load(Ordering::Acquire)));
        Ok(health::evaluate_health(&health::RedisHealthInput {
            info: &info,
            settings,
            clock,
            latest,
            replica_marker: self.replica_marker(&info).await?,
        }))
    }
}
