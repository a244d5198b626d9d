//! Waits until enough replicas have all writes so far.
//!
//! `WAIT` and `WAITAOF` block their connection and cover only its writes. One round therefore
//! serves all waiting callers: on a separate connection to each primary, it writes and then waits.
//! It also reads the primaries' replication IDs, which tell whether a failover came in between.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ::redis::{ErrorKind, FromRedisValue, RedisResult, ServerErrorKind};
use async_trait::async_trait;
use deadpool_redis::Connection;
use futures::future::try_join_all;
use standfast_domain::commit::IndexScope;
use standfast_ports::{Replication, StoreError, Timeline};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::RedisStore;
use super::primaries::Primary;
use super::reply_parser::store_error;
use super::server_history::ServerHistory;

/// Starts with a deletion, so that it may write at the memory limit.
const WRITE_SCRIPT: &str =
    "redis.call('DEL', KEYS[1]) redis.call('SET', KEYS[1], 1) redis.call('DEL', KEYS[1])";
/// With a key, a cluster redirects it like a commit.
const INFO_SCRIPT: &str = "return redis.call('INFO', 'replication')";
/// How long a round waits for replicas. `appendfsync everysec` needs up to a second.
const WAIT_MS: u64 = 2_000;
/// How long a round may take, so that an unreachable primary does not delay its successor's.
const ROUND_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a server without `WAITAOF` is not asked for it again.
const UNSUPPORTED_TTL: Duration = Duration::from_secs(10);

/// The replicas that must confirm a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConfirmMode {
    #[default]
    All,
    /// Enough for a majority of the nodes, including the primary.
    Quorum,
}

impl ConfirmMode {
    pub(super) fn required(self, replicas: u32) -> u32 {
        match self {
            Self::All => replicas,
            Self::Quorum => replicas.div_ceil(2),
        }
    }
}

type RoundResult = Result<Timeline, StoreError>;

#[derive(Default)]
pub(super) struct Confirmations {
    /// Held by the caller that runs a round.
    leader: tokio::sync::Mutex<()>,
    rounds_started: AtomicU64,
    /// The last round's result, and the highest round number that it answers.
    last: watch::Sender<Option<(u64, RoundResult)>>,
    seen: Mutex<SeenServers>,
}

#[derive(Default)]
pub(super) struct SeenServers {
    pub timeline: Timeline,
    /// The replication IDs of the primaries.
    ids: BTreeSet<String>,
    /// The number of reconnects when they were read.
    reconnects: Option<u64>,
    /// The offset that this process has confirmed, by replication ID.
    pub confirmed: BTreeMap<String, u64>,
    lacked_waitaof_at: Option<Instant>,
}

#[async_trait]
impl Replication for RedisStore {
    async fn timeline(&self) -> RoundResult {
        if self.seen().reconnects != Some(self.reconnects()) {
            self.read_histories().await?;
        }
        Ok(self.seen().timeline)
    }

    async fn confirm(&self) -> RoundResult {
        let Confirmations { leader, rounds_started, last, .. } = &self.confirmations;
        let (next, mut results) = (rounds_started.load(Ordering::SeqCst) + 1, last.subscribe());
        let answered = async {
            let found = results.wait_for(|it| it.as_ref().is_some_and(|it| it.0 >= next)).await;
            found.ok()?.clone()
        };
        let _leading = tokio::select! {
            biased;
            Some((_, result)) = answered => return result,
            guard = leader.lock() => guard,
        };
        let mut number = rounds_started.fetch_add(1, Ordering::SeqCst) + 1;
        let round = async {
            match self.run_round(number).await {
                Err(StoreError::Unavailable(_) | StoreError::ReadOnly(_)) => {
                    self.primaries.forget();
                    self.run_round(number + 1).await
                }
                result => result,
            }
        };
        let result = timeout(ROUND_TIMEOUT, round).await.unwrap_or_else(|_| {
            self.primaries.forget();
            Err(StoreError::Unavailable("a Redis primary did not respond".to_owned()))
        });
        if result.is_err() {
            // The callers that have queued meanwhile would only wait as long again.
            number = rounds_started.fetch_add(1, Ordering::SeqCst) + 1;
        }
        last.send_replace(Some((number, result.clone())));
        result
    }

    fn is_sharded(&self) -> bool {
        self.is_cluster()
    }

    async fn unsafe_promotion(&self) -> Result<Option<String>, StoreError> {
        self.check_promotions().await
    }

    async fn leave(&self) -> Result<(), StoreError> {
        self.withdraw_report().await
    }

    async fn accept_promotion(&self) -> Result<(), StoreError> {
        self.accept_histories().await
    }
}

impl RedisStore {
    pub(super) fn seen(&self) -> MutexGuard<'_, SeenServers> {
        self.confirmations.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the histories of the servers that commits currently reach, and updates the timeline.
    pub(super) async fn read_histories(&self) -> Result<Vec<(Primary, ServerHistory)>, StoreError> {
        let shards = self.primaries.shards(&self.shared, &self.prefix).await?;
        let histories =
            try_join_all(shards.iter().map(|(_, homes)| self.history(homes[0]))).await?;
        self.observe(&histories);
        Ok(shards.into_iter().map(|(primary, _)| primary).zip(histories).collect())
    }

    fn observe(&self, histories: &[ServerHistory]) -> Timeline {
        let (mut seen, reconnects) = (self.seen(), Some(self.reconnects()));
        let ids = BTreeSet::from_iter(histories.iter().map(|it| it.id.clone()));
        // If a service hides the ID, any new connection may lead to another server.
        if ids != seen.ids || (ids.contains("") && reconnects != seen.reconnects) {
            seen.timeline.0 += 1;
        }
        (seen.ids, seen.reconnects) = (ids, reconnects);
        seen.timeline
    }

    async fn history(&self, home: IndexScope) -> Result<ServerHistory, StoreError> {
        let mut cmd = ::redis::Cmd::new();
        match self.is_cluster() {
            true => {
                cmd.arg("EVAL").arg(INFO_SCRIPT).arg(1).arg(self.prefix.clock(home).to_string())
            }
            false => cmd.arg("INFO").arg("replication"),
        };
        let info = String::from_redis_value(self.send(home, cmd).await?);
        Ok(ServerHistory::parse(&info.unwrap_or_default()))
    }

    async fn run_round(&self, number: u64) -> RoundResult {
        let before = self.seen().timeline;
        let shards = self.primaries.shards(&self.shared, &self.prefix).await?;
        // The slot of one scope may be moving, so each round uses another.
        let each = shards
            .iter()
            .map(|(primary, homes)| self.confirm_on(primary, homes[number as usize % homes.len()]));
        let (histories, ()) =
            tokio::try_join!(try_join_all(each), self.require_no_failover(&shards))?;
        let timeline = self.observe(&histories);
        if timeline == before {
            self.seen().confirmed.extend(histories.into_iter().map(|it| (it.id, it.offset)));
        }
        Ok(timeline)
    }

    /// A primary that Sentinel is replacing can still form a quorum with the other replica.
    async fn require_no_failover(
        &self,
        shards: &[(Primary, Vec<IndexScope>)],
    ) -> Result<(), StoreError> {
        match (&self.shared.connector.sentinels, self.options.confirm) {
            (Some(sentinels), ConfirmMode::Quorum)
                if sentinels.is_replacing(&shards[0].0.address).await =>
            {
                Err(StoreError::Unreplicated("Sentinel is promoting another primary".to_owned()))
            }
            _ => Ok(()),
        }
    }

    async fn confirm_on(
        &self,
        primary: &Primary,
        home: IndexScope,
    ) -> Result<ServerHistory, StoreError> {
        let wait = async {
            let mut connection = primary.connection().await?;
            let mut pipeline = ::redis::pipe();
            pipeline.cmd("INFO").arg("replication").cmd("EVAL").arg(WRITE_SCRIPT).arg(1);
            pipeline.arg(self.prefix.scratch(home, "confirm").to_string()).ignore();
            let (info,): (String,) = pipeline.query_async(&mut connection).await?;
            let history = ServerHistory::parse(&info);
            // An undeclared replica can be promoted too.
            let replicas = self.options.replicas.unwrap_or(0).max(history.replicas.len() as u32);
            let problem =
                self.wait(&mut connection, self.options.confirm.required(replicas)).await?;
            RedisResult::Ok((history, problem))
        };
        let (waited, written) = tokio::join!(wait, self.history(home));
        let (history, problem) = waited.map_err(store_error)?;
        if written?.id != history.id {
            self.shared.forget_if_old();
            return Err(StoreError::Unavailable("the Redis primary has changed".to_owned()));
        }
        match problem {
            Some(it) => {
                Err(StoreError::Unreplicated(format!("Redis at {}: {it}", primary.address)))
            }
            None => Ok(history),
        }
    }

    /// Returns what is missing after the wait, if anything.
    async fn wait(
        &self,
        connection: &mut Connection,
        required: u32,
    ) -> RedisResult<Option<String>> {
        let shortfall = |confirmed: u32, what: &str| {
            let seconds = WAIT_MS / 1_000;
            (confirmed < required)
                .then(|| format!("{confirmed} of {required} replicas {what} within {seconds} s"))
        };
        if self.seen().lacked_waitaof_at.is_none_or(|at| at.elapsed() > UNSUPPORTED_TTL) {
            let mut cmd = ::redis::cmd("WAITAOF");
            match cmd.arg(1).arg(required).arg(WAIT_MS).query_async::<(u32, u32)>(connection).await
            {
                Ok((0, _)) => return Ok(Some("the primary has not synced to disk".to_owned())),
                Ok((_, confirmed)) => return Ok(shortfall(confirmed, "synced to disk")),
                // Redis is older than 7.2, has no append-only file, or forbids the command.
                Err(error) if is_unsupported(&error) => {
                    self.seen().lacked_waitaof_at = Some(Instant::now());
                }
                Err(error) => return Err(error),
            }
        }
        if required == 0 {
            return Ok(None);
        }
        let mut cmd = ::redis::cmd("WAIT");
        Ok(shortfall(cmd.arg(required).arg(WAIT_MS).query_async(connection).await?, "responded"))
    }
}

fn is_unsupported(error: &::redis::RedisError) -> bool {
    error.kind() == ErrorKind::Server(ServerErrorKind::ResponseError)
        || error.code() == Some("NOPERM")
}
