//! The primary servers, for calls that address a server rather than a key: health checks, scans and
//! replica confirmations. They use small pools, so a slow one does not delay the shared connection.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use ::redis::cluster_routing::{RoutingInfo, SingleNodeRoutingInfo, Slot};
use ::redis::{
    ConnectionAddr, ConnectionInfo, ErrorKind, FromRedisValue, RedisError, RedisResult, Value,
};
use deadpool_redis::{Connection, Manager, Pool, PoolError, Runtime};
use standfast_domain::commit::IndexScope;
use standfast_ports::StoreError;
use tokio::time::Instant;

use super::connection::SharedRedisConnection;
use super::keys::{RedisKeyPrefix, all_homes};
use super::link::{Connector, Link};
use super::reply_parser::store_error;
use super::topology::{Topology, at_address};

/// Connections per primary: one for confirmations, and two for health checks.
const POOL_SIZE: usize = 3;
/// How long a cluster's slot map is used.
const SLOT_MAP_TTL: Duration = Duration::from_secs(1);

/// One primary server.
#[derive(Clone)]
pub(super) struct Primary {
    /// Its host and port.
    pub(super) address: String,
    pub(super) settings: ConnectionInfo,
    pool: Pool,
}

impl Primary {
    fn new(server: &ConnectionInfo, connector: &Connector) -> Result<Self, StoreError> {
        let manager = Manager::new_with_config(server.clone(), connector.config());
        let pool = Pool::builder(manager.map_err(store_error)?)
            .max_size(POOL_SIZE)
            .wait_timeout(Some(connector.response_timeout))
            .create_timeout(Some(connector.connect_timeout))
            .recycle_timeout(Some(connector.response_timeout))
            .runtime(Runtime::Tokio1)
            .build()
            .map_err(|error| StoreError::Unavailable(error.to_string()))?;
        Ok(Self { address: server.addr().to_string(), settings: server.clone(), pool })
    }

    /// Returns a connection that no other caller uses and that never reconnects.
    pub(super) async fn connection(&self) -> RedisResult<Connection> {
        self.pool.get().await.map_err(|error| match error {
            PoolError::Backend(error) => error,
            other => (ErrorKind::Io, "acquire a connection", other.to_string()).into(),
        })
    }

    /// Runs one command.
    pub(super) async fn query<T: FromRedisValue>(
        &self,
        cmd: &::redis::Cmd,
    ) -> Result<T, StoreError> {
        let mut connection = self.connection().await.map_err(store_error)?;
        cmd.query_async(&mut connection).await.map_err(store_error)
    }
}

/// A range of hash slots and its primary. Without a cluster, one range has all slots.
type SlotRange = (std::ops::RangeInclusive<u16>, Primary);

/// Finds the primaries and keeps their pools.
#[derive(Default)]
pub(super) struct Primaries {
    known: Mutex<Option<(Instant, Arc<[SlotRange]>)>>,
    slots: OnceLock<Vec<(IndexScope, u16)>>,
    changes: AtomicU64,
}

impl Primaries {
    /// Returns all primaries, ordered by address.
    pub(super) async fn all(
        &self,
        shared: &Arc<SharedRedisConnection>,
    ) -> Result<Vec<Primary>, StoreError> {
        let ranges = self.ranges(shared).await?;
        let by_address = BTreeMap::from_iter(ranges.iter().map(|(_, it)| (&it.address, it)));
        Ok(by_address.into_values().cloned().collect())
    }

    /// Returns the primaries that hold any scope, each with its scopes.
    pub(super) async fn shards(
        &self,
        shared: &Arc<SharedRedisConnection>,
        prefix: &RedisKeyPrefix,
    ) -> Result<Vec<(Primary, Vec<IndexScope>)>, StoreError> {
        let ranges = self.ranges(shared).await?;
        if !matches!(shared.connector.topology, Topology::Cluster(_)) {
            return Ok(vec![(ranges[0].1.clone(), vec![IndexScope::Installation])]);
        }
        let mut shards = BTreeMap::new();
        for (home, slot) in self.slots.get_or_init(|| slot_numbers(prefix)) {
            let missing =
                || StoreError::Unavailable(format!("no Redis node serves hash slot {slot}"));
            let (_, owner) = ranges.iter().find(|(it, _)| it.contains(slot)).ok_or_else(missing)?;
            shards
                .entry(&owner.address)
                .or_insert_with(|| (owner.clone(), Vec::new()))
                .1
                .push(*home);
        }
        Ok(shards.into_values().collect())
    }

    /// Counts how often a primary was first seen. A cluster connection follows failovers silently.
    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// Drops the pools, whose connections may lead to a former primary.
    pub(super) fn forget(&self) {
        *self.known() = None;
    }

    fn known(&self) -> MutexGuard<'_, Option<(Instant, Arc<[SlotRange]>)>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn ranges(
        &self,
        shared: &Arc<SharedRedisConnection>,
    ) -> Result<Arc<[SlotRange]>, StoreError> {
        let known = self.known().clone();
        let servers = match (&shared.connector.topology, &known) {
            (Topology::Single(_), Some((_, ranges))) => return Ok(ranges.clone()),
            (Topology::Cluster(_), Some((at, ranges))) if at.elapsed() < SLOT_MAP_TTL => {
                return Ok(ranges.clone());
            }
            (Topology::Single(server), None) => vec![(0, u16::MAX, server.clone())],
            (Topology::Cluster(nodes), _) => slot_map(shared.get().await?.link, &nodes[0]).await?,
            (Topology::Sentinel(group), _) => {
                slot_map(shared.get().await?.link, &group.primary).await?
            }
        };
        let known = known.iter().flat_map(|(_, ranges)| ranges.iter());
        let mut pools =
            HashMap::<_, _>::from_iter(known.map(|(_, it)| (it.address.clone(), it.clone())));
        let mut ranges = Vec::with_capacity(servers.len());
        for (first, last, server) in servers {
            let address = server.addr().to_string();
            if !pools.contains_key(&address) {
                let is_cluster = matches!(shared.connector.topology, Topology::Cluster(_));
                self.changes.fetch_add(u64::from(is_cluster), Ordering::AcqRel);
                pools.insert(address.clone(), Primary::new(&server, &shared.connector)?);
            }
            ranges.push((first..=last, pools[&address].clone()));
        }
        let ranges: Arc<[SlotRange]> = ranges.into();
        *self.known() = Some((Instant::now(), ranges.clone()));
        Ok(ranges)
    }
}

/// Returns the first slot, last slot and primary of each range.
async fn slot_map(
    link: Link,
    seed: &ConnectionInfo,
) -> Result<Vec<(u16, u16, ConnectionInfo)>, StoreError> {
    let mut cluster = match link {
        Link::Server(_, server) => return Ok(vec![(0, u16::MAX, (*server).clone())]),
        Link::Cluster(cluster) => cluster,
    };
    let (mut cmd, any) = (::redis::cmd("CLUSTER"), SingleNodeRoutingInfo::Random);
    cmd.arg("SLOTS");
    let reply = cluster.route_command(cmd, RoutingInfo::SingleNode(any)).await;
    let range = |range: Vec<Value>| {
        let mut parts = range.into_iter();
        let mut next = || parts.next().unwrap_or_default();
        let (first, last) = (u16::from_redis_value(next())?, u16::from_redis_value(next())?);
        let mut node = Vec::<Value>::from_redis_value(next())?.into_iter();
        let host = Option::<String>::from_redis_value(node.next().unwrap_or_default())?;
        let port = u16::from_redis_value(node.next().unwrap_or_default())?;
        // A node that does not know its own address reports none.
        let host = host.filter(|host| !host.is_empty()).unwrap_or_else(|| host_of(seed));
        Ok::<_, RedisError>((first, last, at_address(seed, &host, port)))
    };
    let ranges = reply.and_then(|reply| Ok(Vec::<Vec<Value>>::from_redis_value(reply)?));
    ranges.and_then(|ranges| ranges.into_iter().map(range).collect()).map_err(store_error)
}

fn host_of(server: &ConnectionInfo) -> String {
    match server.addr() {
        ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. } => host.clone(),
        other => other.to_string(),
    }
}

/// The `redis` crate computes slots, but does not expose their numbers.
fn slot_numbers(prefix: &RedisKeyPrefix) -> Vec<(IndexScope, u16)> {
    let numbers = HashMap::<_, _>::from_iter((0..).map_while(|n| Some((Slot::new(n)?, n))));
    all_homes()
        .map(|home| (home, numbers[&Slot::for_key(prefix.clock(home).to_string())]))
        .collect()
}
