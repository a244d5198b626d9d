//! Checks that the configured nodes are reachable and form one cluster.
//!
//! AMQP does not reveal a cluster's nodes or a queue's members. But an exclusive queue is locked
//! on every node of its cluster, and unknown elsewhere.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use futures::future::join_all;
use lapin::options::QueueDeclareOptions;
use lapin::types::FieldTable;
use lapin::{Connection, ErrorKind};
use standfast_ports::BrokerError;
use tokio::time::{sleep, timeout};

use super::connection::log_in;
use super::settings::{BrokerNode, CALL_TIMEOUT, RabbitSettings, short_string};
use super::{RabbitBroker, probe, topology};

/// How many times to look up the queue on another node, which may learn of it with a delay.
const LOOKUPS: u32 = 10;
const LOOKUP_DELAY: Duration = Duration::from_millis(200);
/// AMQP reply codes.
const NOT_FOUND: u16 = 404;
const RESOURCE_LOCKED: u16 = 405;

/// The state of one of several configured nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeStatus {
    /// It is in the same cluster as the first reachable node.
    Clustered,
    /// It could not be checked, for this reason.
    Unreachable(String),
    /// It does not share that node's queues. Holds a description.
    Separate(String),
}

impl RabbitBroker {
    /// Returns the address and status of each node, or nothing if only one is configured.
    #[boxed]
    pub async fn check_nodes(&self) -> Vec<(String, NodeStatus)> {
        let settings = &*self.settings;
        if settings.nodes.len() < 2 {
            return Vec::new();
        }
        let connections = join_all(settings.nodes.iter().map(|node| connect(settings, node))).await;
        let queue = settings.names.control(&format!("check-{:x}", RandomState::new().hash_one(0)));
        let (mut statuses, mut owner) = (Vec::new(), None);
        for (node, connection) in settings.nodes.iter().zip(&connections) {
            let address = node.host_and_port();
            let status = match (connection, &owner) {
                (Err(cause), _) => Err(cause.clone()),
                (Ok(connection), None) => declare(settings, connection, &queue)
                    .await
                    .map(|()| NodeStatus::Clustered)
                    .map_err(|error| format!("{address}: {error}")),
                (Ok(connection), Some(owner)) => match is_known(connection, &queue).await {
                    Ok(true) => Ok(NodeStatus::Clustered),
                    Ok(false) => Ok(NodeStatus::Separate(format!(
                        "{address} is not in the same cluster as {owner}"
                    ))),
                    Err(error) => Err(format!("{address}: {error}")),
                },
            };
            if status.is_ok() {
                owner.get_or_insert(address.clone());
            }
            statuses.push((address, status.unwrap_or_else(NodeStatus::Unreachable)));
        }
        let closing = connections.iter().flatten().map(|it| it.close(200, "goodbye".into()));
        let _ = timeout(CALL_TIMEOUT, join_all(closing)).await;
        statuses
    }

    /// Fails if the nodes belong to different clusters. Nodes with one cluster name pass, so that
    /// a network partition does not prevent a start.
    pub(super) async fn require_one_cluster(&self) -> Result<(), BrokerError> {
        if self.settings.nodes.len() < 2 {
            return Ok(());
        }
        let names = join_all(self.settings.nodes.iter().map(probe::read_cluster_name)).await;
        if names.into_iter().flatten().collect::<BTreeSet<_>>().len() < 2 {
            return Ok(());
        }
        for (_, status) in self.check_nodes().await {
            if let NodeStatus::Separate(found) = status {
                let advice = "join the nodes into one cluster, or remove one from --amqp";
                return Err(BrokerError::Topology(format!("{found}; {advice}")));
            }
        }
        Ok(())
    }
}

async fn connect(settings: &RabbitSettings, node: &BrokerNode) -> Result<Connection, String> {
    let greeted = probe::read_cluster_name(node).await;
    greeted.map_err(|error| format!("{}: {error}", node.host_and_port()))?;
    log_in(settings, node, "check").await.map_err(|fault| fault.text)
}

async fn declare(
    settings: &RabbitSettings,
    connection: &Connection,
    queue: &str,
) -> Result<(), String> {
    let channel = timeout(CALL_TIMEOUT, connection.create_channel()).await;
    let channel = channel.map_err(|_| "timed out")?.map_err(|error| error.to_string())?;
    let exchange = settings.names.control_exchange();
    topology::declare_listener(&channel, &exchange, queue).await.map_err(|error| error.to_string())
}

async fn is_known(connection: &Connection, queue: &str) -> Result<bool, String> {
    let queue = short_string(queue).map_err(|error| error.to_string())?;
    let options = QueueDeclareOptions { passive: true, ..Default::default() };
    for _ in 0..LOOKUPS {
        let lookup = async {
            let channel = connection.create_channel().await?;
            channel.queue_declare(queue.clone(), options, FieldTable::default()).await
        };
        let Err(error) = timeout(CALL_TIMEOUT, lookup).await.map_err(|_| "timed out")? else {
            return Ok(true);
        };
        match error.kind() {
            ErrorKind::ProtocolError(fault) if fault.get_id() == RESOURCE_LOCKED => {
                return Ok(true);
            }
            ErrorKind::ProtocolError(fault) if fault.get_id() == NOT_FOUND => {}
            _ => return Err(error.to_string()),
        }
        sleep(LOOKUP_DELAY).await;
    }
    Ok(false)
}
