//! Connection settings, and the names of exchanges and queues.

use std::fmt;
use std::time::Duration;

use lapin::types::ShortString;
use lapin::uri::AMQPUri;
use sha2::{Digest, Sha256};
use standfast_domain::ids::{Queue, check_name};
use standfast_ports::{BrokerError, MessageSource, Topic};

/// The heartbeat interval in seconds, unless the URL sets one. A dead peer is detected after two
/// intervals, so with the broker's default of 60 s a worker would receive nothing for two minutes.
pub const HEARTBEAT_SECONDS: u16 = 10;

/// The default prefix of all exchange and queue names.
pub const PREFIX: &str = "standfast";

/// The timeout of any broker call other than a publish: opening a channel, declaring, counting or
/// acknowledging. A healthy broker responds within milliseconds.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The smallest supported `frame_max` in bytes, which is RabbitMQ's default. All headers of a
/// message must fit in one frame, including the problem document of a rejected message, and an
/// oversized frame closes the connection.
const FRAME_BYTES_MIN: u32 = 131_072;

/// The query parameters that a URL may carry.
const PARAMETERS: [&str; 5] =
    ["heartbeat", "frame_max", "channel_max", "connection_timeout", "auth_mechanism"];

/// An invalid broker URL or prefix. The message is worded to follow "failed to".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("read the broker's settings: {0}")]
pub struct RabbitSettingsError(String);

/// How to reach RabbitMQ, and the prefix of all names there.
#[derive(Clone)]
pub struct RabbitSettings {
    /// The nodes of one cluster; at least one.
    pub(crate) nodes: Vec<BrokerNode>,
    pub(crate) names: BrokerNames,
}

/// The address and credentials of one node.
#[derive(Clone)]
pub(crate) struct BrokerNode {
    pub(crate) uri: AMQPUri,
}

impl BrokerNode {
    fn parse(url: &str) -> Result<Self, RabbitSettingsError> {
        check_parameters(url)?;
        let malformed = |fault: &str| {
            RabbitSettingsError(format!(
                "expected a URL such as amqp://USER:PASSWORD@HOST:5672/VHOST, or one such URL per \
                 node, separated by commas: {fault}"
            ))
        };
        let mut uri: AMQPUri = url.parse().map_err(|fault: String| malformed(&fault))?;
        if uri.authority.host.contains(',') {
            return Err(malformed("a URL has several hosts"));
        }
        if let Some(host) = bracketed_host(url) {
            // The URL parser returns no host for an IPv6 address and would default to localhost.
            uri.authority.host = host;
        }
        if uri.vhost.is_empty() {
            "/".clone_into(&mut uri.vhost);
        }
        if uri.query.frame_max.is_some_and(|bytes| (1..FRAME_BYTES_MIN).contains(&bytes)) {
            let reason = format!(
                "`frame_max` must be at least {FRAME_BYTES_MIN}, so that headers fit in one frame"
            );
            return Err(RabbitSettingsError(reason));
        }
        match uri.query.heartbeat {
            None => uri.query.heartbeat = Some(HEARTBEAT_SECONDS),
            Some(0) => {
                let reason = "`heartbeat=0` would never notice a dead broker; use 5 to 60 seconds";
                return Err(RabbitSettingsError(reason.to_owned()));
            }
            Some(_) => {}
        }
        Ok(Self { uri })
    }

    /// Returns host, port and virtual host, without the password.
    pub(crate) fn address(&self) -> String {
        format!("{}, virtual host `{}`", self.host_and_port(), self.uri.vhost)
    }

    pub(crate) fn host_and_port(&self) -> String {
        format!("{}:{}", self.host(), self.uri.authority.port)
    }

    pub(crate) fn host(&self) -> &str {
        &self.uri.authority.host
    }

    pub(crate) fn user(&self) -> &str {
        &self.uri.authority.userinfo.username
    }
}

impl RabbitSettings {
    /// Parses `amqp://USER:PASSWORD@HOST:PORT/VHOST?heartbeat=10` (or `amqps`), or one such URL
    /// per node, separated by commas. User and password default to `guest`, an empty virtual host
    /// means `/`, and an unknown parameter is an error.
    pub fn parse(urls: &str) -> Result<Self, RabbitSettingsError> {
        let nodes = split_urls(urls).into_iter().map(BrokerNode::parse);
        let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
        let differs = |node: &&BrokerNode| {
            node.uri.vhost != nodes[0].uri.vhost || node.user() != nodes[0].user()
        };
        if let Some(node) = nodes.iter().find(differs) {
            return Err(RabbitSettingsError(format!(
                "expected the same user and virtual host in every URL, but {} differs from {}",
                node.host_and_port(),
                nodes[0].host_and_port()
            )));
        }
        Ok(Self { nodes, names: BrokerNames { prefix: PREFIX.to_owned() } })
    }

    /// Sets another prefix, so that several installations can share a broker.
    pub fn with_prefix(mut self, prefix: &str) -> Result<Self, RabbitSettingsError> {
        check_name(prefix)
            .map_err(|fault| RabbitSettingsError(format!("invalid prefix: {fault}")))?;
        if prefix.starts_with("amq.") {
            let reason = "the prefix `amq.` belongs to the broker; choose another";
            return Err(RabbitSettingsError(reason.to_owned()));
        }
        prefix.clone_into(&mut self.names.prefix);
        Ok(self)
    }

    /// Returns the names of exchanges and queues under the configured prefix.
    pub fn names(&self) -> &BrokerNames {
        &self.names
    }

    /// Returns the hosts, ports and virtual host, without the password.
    pub fn address(&self) -> String {
        let nodes: Vec<String> = self.nodes.iter().map(BrokerNode::host_and_port).collect();
        format!("{}, virtual host `{}`", nodes.join(", "), self.nodes[0].uri.vhost)
    }

    pub(crate) fn user(&self) -> &str {
        self.nodes[0].user()
    }
}

/// Splits at the commas that precede a URL. Others belong to a password or a virtual host.
fn split_urls(mut text: &str) -> Vec<&str> {
    let starts_url = |rest: &str| {
        let scheme = rest.trim_start().split_once("://").map_or("", |(scheme, _)| scheme);
        !scheme.is_empty() && scheme.chars().all(|letter| letter.is_ascii_alphabetic())
    };
    let mut urls = Vec::new();
    while let Some((at, _)) = text.match_indices(',').find(|(at, _)| starts_url(&text[at + 1..])) {
        urls.push(text[..at].trim_end());
        text = text[at + 1..].trim_start();
    }
    urls.push(text);
    urls
}

impl fmt::Debug for RabbitSettings {
    /// Shows everything but the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RabbitSettings")
            .field("place", &self.address())
            .field("user", &self.user())
            .field("prefix", &self.names.prefix)
            .finish_non_exhaustive()
    }
}

fn check_parameters(url: &str) -> Result<(), RabbitSettingsError> {
    let query = url.split_once('?').map_or("", |(_, query)| query);
    for name in query.split('&').filter_map(|pair| pair.split('=').next()) {
        if !name.is_empty() && !PARAMETERS.contains(&name) {
            let known = PARAMETERS.join(", ");
            let reason = format!("unknown parameter `{name}` in the URL; expected one of {known}");
            return Err(RabbitSettingsError(reason));
        }
    }
    Ok(())
}

fn bracketed_host(url: &str) -> Option<String> {
    let authority = url.split_once("://")?.1.split(['/', '?']).next()?;
    let host = authority.rsplit('@').next()?.strip_prefix('[')?;
    Some(host.split_once(']')?.0.to_owned())
}

/// The names of exchanges and queues. The prefix and a queue's own name have at most 64 bytes each,
/// so no name reaches AMQP's limit of 255 bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerNames {
    prefix: String,
}

impl BrokerNames {
    /// The direct exchange that other services publish to: `standfast`.
    pub fn exchange(&self) -> String {
        self.prefix.clone()
    }

    /// The dead-letter exchange: `standfast.dead`.
    pub fn dead_exchange(&self) -> String {
        format!("{}.dead", self.prefix)
    }

    /// The queue of messages from other services: `standfast.intake`.
    pub fn intake(&self) -> String {
        format!("{}.intake", self.prefix)
    }

    /// The queue that wakes the workers of `queue`: `standfast.steps.QUEUE`.
    pub fn steps(&self, queue: &Queue) -> String {
        format!("{}.steps.{queue}", self.prefix)
    }

    /// The queue of dead-lettered step messages: `standfast.dead.steps`.
    pub fn dead_steps(&self) -> String {
        format!("{}.dead.steps", self.prefix)
    }

    /// The queue of rejected messages: `standfast.rejected`.
    pub fn rejected(&self) -> String {
        format!("{}.rejected", self.prefix)
    }

    /// The fanout exchange that broadcasts cancel notices to all workers: `standfast.control`.
    pub fn control_exchange(&self) -> String {
        format!("{}.control", self.prefix)
    }

    /// The fanout exchange of a topic.
    pub fn broadcast_exchange(&self, topic: Topic) -> String {
        match topic {
            Topic::Cancellations => self.control_exchange(),
            Topic::Referrals => format!("{}.referrals", self.prefix),
            Topic::Results => format!("{}.results", self.prefix),
            Topic::Watchers => format!("{}.watchers", self.prefix),
            Topic::Updates => format!("{}.updates", self.prefix),
        }
    }

    /// The topic exchange of task events: `standfast.events`.
    pub fn events_exchange(&self) -> String {
        format!("{}.events", self.prefix)
    }

    /// A listener's queue on the control exchange: `standfast.control.LISTENER`.
    pub fn control(&self, listener: &str) -> String {
        format!("{}.control.{listener}", self.prefix)
    }

    /// The target of the publish probe. This queue is never declared.
    pub(crate) fn probe_queue(&self) -> String {
        format!("{}.pulse", self.prefix)
    }

    /// The exclusive queue that the only consumer of `queue` holds.
    pub(crate) fn lock(&self, queue: &str) -> String {
        format!("{}.lock.{}", self.prefix, hex::encode(&Sha256::digest(queue)[..8]))
    }

    pub(crate) fn is_own(&self, queue: &str) -> bool {
        queue.strip_prefix(&self.prefix).is_some_and(|rest| rest.starts_with('.'))
    }

    pub(crate) fn source(&self, source: &MessageSource) -> String {
        match source {
            MessageSource::Steps(queue) => self.steps(queue),
            MessageSource::Intake => self.intake(),
            MessageSource::DeadSteps => self.dead_steps(),
            MessageSource::Deferred => format!("{}.deferred", self.prefix),
            MessageSource::Mailbox => format!("{}.mailbox", self.prefix),
            MessageSource::Overflow => format!("{}.overflow", self.prefix),
            MessageSource::External(queue) => queue.clone(),
            MessageSource::Trigger(name) => format!("{}.trigger.{name}", self.prefix),
            MessageSource::Control { topic, listener } => {
                format!("{}.{listener}", self.broadcast_exchange(*topic))
            }
        }
    }
}

/// Converts to an AMQP short string. Lapin's `into` panics on more than 255 bytes.
pub(crate) fn short_string(text: impl Into<String>) -> Result<ShortString, BrokerError> {
    ShortString::try_new(text).map_err(|fault| BrokerError::Refused(fault.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_url_gets_the_defaults() {
        let settings = RabbitSettings::parse("amqp://mq.example.org/").unwrap();
        assert_eq!(settings.address(), "mq.example.org:5672, virtual host `/`");
        assert_eq!(settings.user(), "guest");
        assert_eq!(settings.nodes[0].uri.query.heartbeat, Some(HEARTBEAT_SECONDS));
        assert_eq!(settings.names().rejected(), "standfast.rejected");
    }

    #[test]
    fn the_password_is_not_shown() {
        let settings =
            RabbitSettings::parse("amqps://ana:s3cret@[::1]:7/jobs?heartbeat=5").unwrap();
        assert!(!format!("{settings:?}").contains("s3cret"), "{settings:?}");
        assert_eq!(settings.address(), "::1:7, virtual host `jobs`");
        assert_eq!(settings.nodes[0].uri.query.heartbeat, Some(5));
    }

    #[test]
    fn only_a_comma_before_a_url_separates_nodes() {
        for (urls, address) in [
            ("amqp://u:a,b@one/x,y", "one:5672, virtual host `x,y`"),
            ("amqp://u:a,b@one,amqps://u:a,b@two", "one:5672, two:5671, virtual host `/`"),
            ("amqp://one/v?heartbeat=5 , amqp://[::1]:7/v", "one:5672, ::1:7, virtual host `v`"),
        ] {
            assert_eq!(RabbitSettings::parse(urls).unwrap().address(), address);
        }
    }

    #[test]
    fn faults_are_named() {
        for (url, word) in [
            ("amqp://h/?heartbeats=3", "heartbeats"),
            ("amqp://h/?heartbeat=0", "heartbeat=0"),
            ("amqp://h/?frame_max=8192", "131072"),
            ("http://h/", "scheme"),
            ("h:5672", "URL"),
            ("amqp://a,b/", "one such URL per node"),
            ("amqp://a:1,b:2/", "one such URL per node"),
            ("amqp://a/,http://b/", "scheme"),
            ("amqp://a/x,amqp://b/y", "b:5672 differs from a:5672"),
            ("amqp://u:p@a,amqp://b", "the same user"),
        ] {
            let fault = RabbitSettings::parse(url).unwrap_err().to_string();
            assert!(fault.contains(word), "{url}: {fault}");
        }
        let settings = RabbitSettings::parse("amqp://h").unwrap();
        for prefix in ["", "a/b", "amq.x", &"a".repeat(65)] {
            assert!(settings.clone().with_prefix(prefix).is_err(), "{prefix}");
        }
    }
}
