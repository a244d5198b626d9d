//! Reads the settings and memory use of all primaries.

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::Duration;

use ::redis::{RedisResult, Value};
use futures::future::{join_all, try_join_all};
use standfast_domain::commit::IndexScope;
use standfast_ports::{Store, StoreError, StoreHealth};
use tokio::time::Instant;

use super::health::{self, RedisHealthInput};
use super::primaries::Primary;
use super::reply_parser::{self, store_error};
use super::server_history::ServerHistory;
use super::topology::at_address;
use super::{RedisStore, key_command};

/// How long a reading of the memory use is reused.
const MEMORY_TTL: Duration = Duration::from_millis(250);
/// How long a submission may wait for a new reading.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a replica may take to report. One that hangs must not delay the others.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(1);

/// What one primary reports.
struct ServerReport {
    info: String,
    time: Value,
    settings: BTreeMap<String, String>,
    has_waitaof: bool,
}

impl RedisStore {
    /// Returns the health of all primaries. In a cluster, each finding names its server.
    pub(super) async fn inspect(&self) -> Result<StoreHealth, StoreError> {
        let primaries = self.primaries.all(&self.shared).await?;
        let each = try_join_all(primaries.iter().map(|it| self.inspect_one(it))).await?;
        if !self.is_cluster() {
            return Ok(each.into_iter().next().unwrap_or_default());
        }
        Ok(health::of_cluster(primaries.iter().map(|it| it.address.as_str()).zip(each)))
    }

    async fn inspect_one(&self, primary: &Primary) -> Result<StoreHealth, StoreError> {
        let replicas = self.options.replicas;
        let report = read_report(primary, replicas.is_some()).await.map_err(store_error)?;
        if !health::is_primary(&report.info) {
            self.primaries.forget();
        }
        Ok(health::evaluate_health(&RedisHealthInput {
            info: &report.info,
            settings: report.settings,
            clock: reply_parser::time(report.time)?,
            // Read after the report, so that the engine's calls are the ones to meet an outage.
            latest: self.now().await?,
            replica_marker: self.replica_marker(&report.info).await?,
            replicas,
            confirm: self.options.confirm,
            is_managed: self.options.is_managed,
            has_waitaof: report.has_waitaof,
            was_durable: self.passed_at().is_some(),
        }))
    }

    /// Returns the addresses of the reachable replicas that have no append-only file.
    #[async_recursion::async_recursion]
    pub async fn volatile_replicas(&self) -> Result<Vec<String>, StoreError> {
        let mut replicas = Vec::new();
        for (primary, history) in self.read_histories().await? {
            replicas.extend(self.replica_info(&primary, &history).await);
        }
        replicas.retain(|(_, info)| info.contains("aof_enabled:0") && !self.options.is_managed);
        Ok(replicas.into_iter().map(|(address, _)| address).collect())
    }

    /// Returns the address and `INFO` of each replica that responds.
    pub(super) async fn replica_info(
        &self,
        primary: &Primary,
        history: &ServerHistory,
    ) -> Vec<(String, String)> {
        let each = history.replicas.iter().map(|(host, port)| {
            tokio::time::timeout(REPLICA_TIMEOUT, async move {
                let server = at_address(&primary.settings, host, *port);
                let mut connection = self.shared.connector.connect_to(&server).await.ok()?;
                let info = ::redis::cmd("INFO").query_async(&mut connection).await.ok()?;
                Some((server.addr().to_string(), info))
            })
        });
        join_all(Vec::from_iter(each)).await.into_iter().flatten().flatten().collect()
    }

    /// Returns the marker's key if any process has seen a replica. The marker is stored because
    /// Redis forgets a disconnected replica when it restarts.
    async fn replica_marker(&self, info: &str) -> Result<Option<String>, StoreError> {
        let (home, key) = (IndexScope::Installation, self.prefix.replicated());
        if self.send(home, key_command("GET", &key)).await? == Value::Nil {
            if !health::shows_replica(info) {
                return Ok(None);
            }
            let mut set = key_command("SET", &key);
            set.arg(1);
            // A Redis that refuses writes still has a health report. The next check tries again.
            let _ = self.send(home, set).await;
        }
        Ok(Some(key.to_string()))
    }

    /// Returns the memory use of the fullest primary. One caller refreshes an old reading.
    pub(super) async fn recent_memory_percent(&self) -> Option<u8> {
        let cache = || self.memory.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *cache() {
            (Some(at), percent) if at.elapsed() < MEMORY_TTL => return *percent,
            (at, _) => *at = Some(Instant::now()),
        }
        let read = async {
            let mut cmd = ::redis::cmd("INFO");
            cmd.arg("memory");
            let primaries = self.primaries.all(&self.shared).await?;
            try_join_all(primaries.iter().map(|primary| primary.query::<String>(&cmd))).await
        };
        if let Ok(Ok(each)) = tokio::time::timeout(MEMORY_TIMEOUT, Box::pin(read)).await {
            cache().1 = each.iter().filter_map(|info| health::memory_used_percent(info)).max();
        }
        cache().1
    }
}

async fn read_report(primary: &Primary, confirms: bool) -> RedisResult<ServerReport> {
    let mut connection = primary.connection().await?;
    let (info, time) =
        ::redis::pipe().cmd("INFO").arg("all").cmd("TIME").query_async(&mut connection).await?;
    // Managed services and access lists forbid these, which is not an error.
    let mut config = ::redis::cmd("CONFIG");
    let settings = config.arg("GET").arg(health::SETTINGS).query_async(&mut connection).await;
    let mut probe = ::redis::cmd("WAITAOF");
    let has_waitaof =
        confirms && probe.arg(0).arg(0).arg(1).exec_async(&mut connection).await.is_ok();
    Ok(ServerReport { info, time, settings: settings.unwrap_or_default(), has_waitaof })
}
