//! Connects to each topology, and routes commands to the server that holds their keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ::redis::aio::MultiplexedConnection;
use ::redis::cluster::ClusterClient;
use ::redis::cluster_async::ClusterConnection;
use ::redis::cluster_routing::{Route, RoutingInfo, SingleNodeRoutingInfo, SlotAddr};
use ::redis::{AsyncConnectionConfig, Client, Cmd, ConnectionInfo, Pipeline, RedisResult, Value};
use futures::future::try_join_all;
use standfast_domain::commit::IndexScope;

use super::keys::RedisKeyPrefix;
use super::sentinels::Sentinels;
use super::topology::Topology;

/// Redirects and retries of one cluster request. The engine retries for longer.
const CLUSTER_RETRIES: u32 = 6;
/// The shortest and longest delay between them, in milliseconds.
const CLUSTER_RETRY_MS: (u64, u64) = (10, 200);

/// Opens connections.
#[derive(Clone)]
pub(super) struct Connector {
    pub(super) topology: Topology,
    pub(super) sentinels: Option<Arc<Sentinels>>,
    pub(super) response_timeout: Duration,
    pub(super) connect_timeout: Duration,
}

impl Connector {
    pub(super) fn config(&self) -> AsyncConnectionConfig {
        AsyncConnectionConfig::new()
            .set_response_timeout(Some(self.response_timeout))
            .set_connection_timeout(Some(self.connect_timeout))
    }

    /// Connects to one server.
    pub(super) async fn connect_to(
        &self,
        server: &ConnectionInfo,
    ) -> RedisResult<MultiplexedConnection> {
        Client::open(server.clone())?
            .get_multiplexed_async_connection_with_config(&self.config())
            .await
    }

    /// Connects to the current primary, or to all primaries of a cluster.
    pub(super) async fn connect(&self) -> RedisResult<Link> {
        let server = match &self.topology {
            Topology::Single(server) => server.clone(),
            Topology::Sentinel(_) => {
                self.sentinels.as_ref().expect("set for this topology").primary().await?
            }
            Topology::Cluster(nodes) => {
                let client = ClusterClient::builder(nodes.clone())
                    .retries(CLUSTER_RETRIES)
                    .min_retry_wait(CLUSTER_RETRY_MS.0)
                    .max_retry_wait(CLUSTER_RETRY_MS.1)
                    .response_timeout(self.response_timeout)
                    .connection_timeout(self.connect_timeout)
                    .tcp_settings(nodes[0].tcp_settings().clone())
                    .build()?;
                return client.get_async_connection().await.map(Link::Cluster);
            }
        };
        Ok(Link::Server(self.connect_to(&server).await?, Arc::new(server)))
    }
}

/// A connection that carries any number of calls at once.
#[derive(Clone)]
pub(super) enum Link {
    /// To the only primary, with its address.
    Server(MultiplexedConnection, Arc<ConnectionInfo>),
    /// To all primaries. It follows redirects, and resends requests after a lost connection.
    Cluster(ClusterConnection),
}

/// Commands for one round trip, each with the scope that holds its keys.
pub(super) type Commands = Vec<(IndexScope, Cmd)>;

impl Link {
    pub(super) async fn send(
        &mut self,
        prefix: &RedisKeyPrefix,
        home: IndexScope,
        cmd: Cmd,
    ) -> RedisResult<Value> {
        match self {
            Self::Server(connection, _) => connection.send_packed_command(&cmd).await,
            Self::Cluster(cluster) => {
                cluster.route_command(cmd, RoutingInfo::SingleNode(route(prefix, home))).await
            }
        }
    }

    /// Returns the replies in the order of the commands. Those of one scope run in order.
    pub(super) async fn send_all(
        &mut self,
        prefix: &RedisKeyPrefix,
        commands: Commands,
    ) -> RedisResult<Vec<Value>> {
        let count = commands.len();
        let cluster = match self {
            Self::Cluster(cluster) => cluster,
            Self::Server(connection, _) => {
                let mut pipeline = Pipeline::with_capacity(count);
                for (_, cmd) in commands {
                    pipeline.add_command(cmd);
                }
                return connection.send_packed_commands(&pipeline, 0, count).await;
            }
        };
        let mut groups: BTreeMap<IndexScope, (Vec<usize>, Pipeline)> = BTreeMap::new();
        for (position, (home, cmd)) in commands.into_iter().enumerate() {
            let (positions, pipeline) = groups.entry(home).or_default();
            positions.push(position);
            pipeline.add_command(cmd);
        }
        let requests = groups.into_iter().map(|(home, (positions, pipeline))| {
            let (mut cluster, route) = (cluster.clone(), route(prefix, home));
            async move {
                let replies = cluster.route_pipeline(pipeline, 0, positions.len(), route).await?;
                RedisResult::Ok(positions.into_iter().zip(replies))
            }
        });
        let mut replies = Vec::from_iter(try_join_all(requests).await?.into_iter().flatten());
        replies.sort_unstable_by_key(|(position, _)| *position);
        Ok(replies.into_iter().map(|(_, reply)| reply).collect())
    }
}

fn route(prefix: &RedisKeyPrefix, home: IndexScope) -> SingleNodeRoutingInfo {
    let key = prefix.clock(home).to_string();
    SingleNodeRoutingInfo::SpecificNode(Route::with_key(key, SlotAddr::Master))
}
