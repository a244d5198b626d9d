//! Asks the Sentinels about the primary, with the commands that a restricted user may run.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ::redis::aio::MultiplexedConnection;
use ::redis::{AsyncConnectionConfig, Client, ConnectionInfo, ErrorKind, RedisResult};
use futures::future::join_all;
use tokio::time::Instant;

use super::topology::{SentinelGroup, at_address};

/// How long one Sentinel may take to connect or respond.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long a check for a failover is reused. Sentinel takes 100 ms or more to promote a replica.
const CHECK_TTL: Duration = Duration::from_millis(25);

pub(super) struct Sentinels {
    group: SentinelGroup,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The working connections, by the position of their Sentinel.
    connections: HashMap<usize, MultiplexedConnection>,
    /// When no failover was last seen, and the primary's address.
    stable: Option<(Instant, String)>,
}

/// What one Sentinel knows.
struct Report {
    primary: ConnectionInfo,
    /// Increases with each promotion.
    epoch: u64,
    is_promoting: bool,
}

impl Sentinels {
    pub(super) fn new(group: SentinelGroup) -> Self {
        Self { group, state: Mutex::default() }
    }

    /// Returns the primary with the highest epoch, because a Sentinel that is cut off keeps an old
    /// one.
    pub(super) async fn primary(&self) -> RedisResult<ConnectionInfo> {
        let reports = join_all((0..self.group.sentinels.len()).map(|it| self.ask(it))).await;
        let latest = reports.into_iter().max_by_key(|it| it.as_ref().ok().map(|it| it.epoch));
        Ok(latest.ok_or((ErrorKind::Io, "the URL names no Sentinel"))??.primary)
    }

    /// Returns true if a connected Sentinel is replacing this primary, or has replaced it.
    pub(super) async fn is_replacing(&self, address: &str) -> bool {
        let started = Instant::now();
        if self
            .state()
            .stable
            .as_ref()
            .is_some_and(|(at, it)| at.elapsed() < CHECK_TTL && it == address)
        {
            return false;
        }
        let connected = Vec::from_iter(self.state().connections.keys().copied());
        let reports = join_all(connected.into_iter().map(|it| self.ask(it))).await;
        let latest = reports.into_iter().flatten().max_by_key(|it| (it.epoch, it.is_promoting));
        let is_replacing =
            latest.is_some_and(|it| it.is_promoting || it.primary.addr().to_string() != address);
        self.state().stable = (!is_replacing).then(|| (started, address.to_owned()));
        is_replacing
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn ask(&self, position: usize) -> RedisResult<Report> {
        let known = self.state().connections.get(&position).cloned();
        let mut connection = match known {
            Some(connection) => connection,
            None => {
                let config = AsyncConnectionConfig::new()
                    .set_response_timeout(Some(TIMEOUT))
                    .set_connection_timeout(Some(TIMEOUT));
                let client = Client::open(self.group.sentinels[position].clone())?;
                client.get_multiplexed_async_connection_with_config(&config).await?
            }
        };
        let report = self.read_report(&mut connection).await;
        match report {
            Ok(_) => self.state().connections.insert(position, connection),
            Err(_) => self.state().connections.remove(&position),
        };
        report
    }

    async fn read_report(&self, connection: &mut MultiplexedConnection) -> RedisResult<Report> {
        let mut pipeline = ::redis::pipe();
        pipeline.cmd("SENTINEL").arg("MASTER").arg(&self.group.name);
        pipeline.cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(&self.group.name);
        let (state, (host, port)): (HashMap<String, String>, (String, u16)) =
            pipeline.query_async(connection).await?;
        let field = |name| state.get(name).map_or("", String::as_str);
        // `MASTER` names the old primary until all replicas follow the new one.
        let is_unchanged = field("ip") == host && field("port") == port.to_string();
        Ok(Report {
            primary: at_address(&self.group.primary, &host, port),
            epoch: field("config-epoch").parse().unwrap_or(0),
            is_promoting: is_unchanged && field("flags").contains("failover_in_progress"),
        })
    }
}
