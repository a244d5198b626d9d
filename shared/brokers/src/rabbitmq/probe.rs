//! Reads a broker's product, version and cluster name.
//!
//! Lapin reads these properties at login but does not expose them. This module therefore opens its
//! own connection, reads the greeting (`connection.start`, which precedes the login) and
//! disconnects.

use std::time::Duration;

use futures::{AsyncReadExt, AsyncWriteExt};
use lapin::tcp::AMQPUriTcpExt;
use lapin::types::parsing::parse_field_table;
use lapin::types::{AMQPValue, FieldTable};
use tokio::time::timeout;

use super::settings::{BrokerNode, RabbitSettings};

const GREETING_TIMEOUT: Duration = Duration::from_secs(2);
/// The AMQP 0-9-1 protocol header.
const HELLO: &[u8; 8] = b"AMQP\x00\x00\x09\x01";
/// The size of a frame header: type, channel and length.
const FRAME_HEAD_BYTES: usize = 7;
/// The size of the fields before the server properties: class, method and protocol version.
const START_HEAD_BYTES: usize = 6;
/// A greeting has about 500 bytes, so a much larger frame is not one.
const GREETING_BYTES_MAX: usize = 64 * 1024;

/// The cached product string, and the generation of the connection for which it was read.
#[derive(Default)]
pub(crate) struct BrokerProduct {
    pub(crate) generation: u64,
    pub(crate) text: String,
}

/// Returns, for example, `RabbitMQ 3.10.8`, from the first node that responds.
pub(crate) async fn read_product(settings: &RabbitSettings) -> Option<String> {
    let nodes = settings.nodes.iter().map(|node| Box::pin(read_properties(node)));
    let (properties, _) = futures::future::select_ok(nodes).await.ok()?;
    let product = text(&properties, "product")?;
    Some(match text(&properties, "version") {
        Some(version) => format!("{product} {version}"),
        None => product,
    })
}

/// Returns the name of a node's cluster, which is empty if the node does not send one.
pub(crate) async fn read_cluster_name(node: &BrokerNode) -> std::io::Result<String> {
    Ok(text(&read_properties(node).await?, "cluster_name").unwrap_or_default())
}

async fn read_properties(node: &BrokerNode) -> std::io::Result<FieldTable> {
    let greeting = timeout(GREETING_TIMEOUT, greeting(node)).await??;
    let table = greeting.get(START_HEAD_BYTES..).and_then(|table| parse_field_table(table).ok());
    Ok(table.ok_or_else(|| std::io::Error::other("not an AMQP greeting"))?.1)
}

/// Reads the payload of a node's greeting.
pub(crate) async fn greeting(node: &BrokerNode) -> std::io::Result<Vec<u8>> {
    let runtime = lapin::runtime::default_runtime().map_err(std::io::Error::other)?;
    let mut stream = node.uri.connect_async(&runtime).await?;
    stream.write_all(HELLO).await?;
    stream.flush().await?;
    let mut head = [0; FRAME_HEAD_BYTES];
    stream.read_exact(&mut head).await?;
    let length = u32::from_be_bytes([head[3], head[4], head[5], head[6]]) as usize;
    if length > GREETING_BYTES_MAX {
        return Err(std::io::Error::other("not an AMQP greeting"));
    }
    let mut payload = vec![0; length];
    stream.read_exact(&mut payload).await?;
    Ok(payload)
}

fn text(properties: &FieldTable, name: &str) -> Option<String> {
    match properties.inner().get(name)? {
        AMQPValue::LongString(text) => Some(text.to_string()),
        _ => None,
    }
}
