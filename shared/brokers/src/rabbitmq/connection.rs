//! One connection that is opened again for as long as the process lives.
//!
//! The library's own recovery stays off: it gives up after some minutes, does not bring back
//! channels that the broker closed, and leaves their consumers waiting for ever. Here a loop
//! opens the connection, watches it, and on its loss opens the next; whoever needs it waits
//! for the newest one. Publishing and consuming each have their own, because a broker with a
//! memory or disk alarm stops reading from connections that publish, acknowledgements included.

use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lapin::{Connection, ConnectionProperties, ErrorKind, Event};
use standfast_engine::ports::BrokerError;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, interval, sleep, timeout, timeout_at};
use tracing::{info, warn};

use super::counters::SharedRabbitCounters;
use super::probe;
use super::settings::{BrokerNode, CALL_TIMEOUT, RabbitSettings};
use super::topology;

/// First and longest pause between two attempts. The first is short, since most losses are a
/// restart of the broker's listener; the longest is what a person waits after mending it.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A connection that lived this long starts the pauses anew; one that dies at once does not.
pub(crate) const STABLE_AFTER: Duration = Duration::from_secs(5);
/// Longest wait for the broker's greeting and the log-in: RabbitMQ itself allows that long.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The head start of each node over the next one in the list.
const NODE_DELAY: Duration = Duration::from_millis(250);
/// How often the connection's state is looked at, should an event have been missed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Longest wait for a polite goodbye.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The connection of the moment.
#[derive(Clone)]
pub(crate) struct RabbitConnection {
    pub(crate) connection: Arc<Connection>,
    /// Rises with each connection, so that an old one is never mistaken for the newest.
    pub(crate) generation: u64,
}

/// What is known of the connection.
#[derive(Clone, Default)]
pub(crate) struct ConnectionState {
    pub(crate) live: Option<RabbitConnection>,
    /// The broker's reason while it reads nothing from publishers.
    pub(crate) blocked: Option<String>,
    /// Why the last attempt failed or the last connection was lost; none while connected.
    pub(crate) fault: Option<ConnectionFault>,
    generation: u64,
}

impl ConnectionState {
    fn is_refused(&self) -> bool {
        self.fault.as_ref().is_some_and(|fault| fault.refused)
    }
}

/// Why there is no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionFault {
    pub(crate) text: String,
    /// True if trying again is of no use before a person changes something.
    pub(crate) refused: bool,
}

/// A handle to one kept connection; the loop ends with the last handle's owner.
#[derive(Clone)]
pub(crate) struct ConnectionHandle {
    state: watch::Receiver<ConnectionState>,
}

/// Ends a kept connection's loop when dropped.
pub(crate) struct ReconnectTask(AbortHandle);

impl Drop for ReconnectTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl ConnectionHandle {
    /// Starts the loop; `purpose` names the connection in the broker's lists and in the log.
    pub(crate) fn start(
        settings: Arc<RabbitSettings>,
        purpose: &'static str,
        counts: Arc<SharedRabbitCounters>,
    ) -> (Self, ReconnectTask) {
        let (sender, state) = watch::channel(ConnectionState::default());
        let task = tokio::spawn(keep_connected(settings, purpose, counts, sender));
        (Self { state }, ReconnectTask(task.abort_handle()))
    }

    /// Gives what is known now.
    pub(crate) fn state(&self) -> ConnectionState {
        self.state.borrow().clone()
    }

    /// Waits for a connection without end; none once the loop has ended.
    pub(crate) async fn wait(&self) -> Option<RabbitConnection> {
        let mut state = self.state.clone();
        let found = state.wait_for(|state| state.live.is_some()).await.ok()?;
        found.live.clone()
    }

    /// Waits without end for a connection that the broker reads from; none once the loop has
    /// ended.
    pub(crate) async fn wait_unblocked(&self) -> Option<RabbitConnection> {
        let mut state = self.state.clone();
        let open = |state: &ConnectionState| state.live.is_some() && state.blocked.is_none();
        let found = state.wait_for(open).await.ok()?;
        found.live.clone()
    }

    /// Waits until the connection of a generation is lost or another has come.
    pub(crate) async fn wait_for_loss(&self, generation: u64) {
        let mut state = self.state.clone();
        let other = |state: &ConnectionState| {
            state.live.as_ref().is_none_or(|live| live.generation != generation)
        };
        let _ = state.wait_for(other).await; // the loop's end is one too
    }

    /// Waits for a connection until `deadline`.
    pub(crate) async fn wait_until(
        &self,
        deadline: Instant,
    ) -> Result<RabbitConnection, BrokerError> {
        match timeout_at(deadline, self.wait()).await {
            Ok(Some(live)) => Ok(live),
            Ok(None) => Err(BrokerError::Unavailable("the connection is closed".to_owned())),
            Err(_) => Err(BrokerError::Unavailable(self.fault_text())),
        }
    }

    /// Waits until the first attempts settle: connected, refused for good, or out of time.
    pub(crate) async fn wait_for_first_attempt(
        &self,
        deadline: Instant,
    ) -> Result<(), BrokerError> {
        let mut state = self.state.clone();
        let wait = state.wait_for(|state| state.live.is_some() || state.is_refused());
        match timeout_at(deadline, wait).await {
            Ok(Ok(state)) if state.live.is_some() => Ok(()),
            Ok(_) | Err(_) => Err(BrokerError::Unavailable(self.fault_text())),
        }
    }

    /// True if the broker lets us in no more.
    pub(crate) fn is_refused(&self) -> bool {
        self.state.borrow().is_refused()
    }

    fn fault_text(&self) -> String {
        let fault = self.state.borrow().fault.clone();
        fault.map_or_else(|| "no response yet".to_owned(), |fault| fault.text)
    }
}

fn pauses() -> ExponentialBackoff {
    ExponentialBuilder::default()
        .with_min_delay(PAUSE_FIRST)
        .with_max_delay(PAUSE_MAX)
        .with_factor(2.0)
        .with_jitter()
        .without_max_times()
        .build()
}

/// Gives pauses that grow with jitter and never end.
pub(crate) struct RetryBackoff {
    pauses: ExponentialBackoff,
    begun: bool,
}

impl RetryBackoff {
    pub(crate) fn new() -> Self {
        Self { pauses: pauses(), begun: false }
    }

    /// True once it gave a pause.
    pub(crate) fn have_begun(&self) -> bool {
        self.begun
    }

    pub(crate) fn next(&mut self) -> Duration {
        self.begun = true;
        self.pauses.next().unwrap_or(PAUSE_MAX)
    }
}

/// Opens, watches, opens again. Losing and regaining are logged once each.
async fn keep_connected(
    settings: Arc<RabbitSettings>,
    purpose: &'static str,
    counts: Arc<SharedRabbitCounters>,
    state: watch::Sender<ConnectionState>,
) {
    let mut pauses = RetryBackoff::new();
    let mut warned = false;
    let (mut ever, mut again, mut first) = (false, false, 0);
    loop {
        let opened = match &settings.nodes[..] {
            // The usual start needs no greeting, which RabbitMQ logs as a broken connection.
            [node] if !again => log_in(&settings, node, purpose).await.map(|it| (it, 0)),
            _ => open(&settings, purpose, first).await,
        };
        again = true;
        match opened {
            Ok((connection, node)) => {
                let broker = settings.nodes[node].address();
                // If this connection is lost, its node is tried last.
                first = node + 1;
                if ever {
                    counts.reconnections.add(1);
                }
                if warned {
                    info!(purpose, %broker, "reconnected to the broker");
                }
                ever = true;
                let since = Instant::now();
                let reason = watch_connection(Arc::new(connection), &state).await;
                warn!(purpose, %broker, %reason, "connection lost; retrying");
                warned = true;
                if since.elapsed() >= STABLE_AFTER {
                    pauses = RetryBackoff::new();
                }
            }
            Err(fault) => {
                if !warned {
                    warn!(purpose, reason = %fault.text, "the broker is unreachable; retrying");
                    warned = true;
                }
                state.send_modify(|state| state.fault = Some(fault));
            }
        }
        sleep(pauses.next()).await;
    }
}

/// Connects to the first node that accepts a login, beginning with the node at index `first`.
///
/// A node must send its greeting before the login starts: a login that gets no response cannot be
/// cancelled, its thread and socket stay, and a broker that hangs for a day would collect
/// thousands of them. Greetings are requested shortly after each other, so a hanging node costs
/// little time.
async fn open(
    settings: &RabbitSettings,
    purpose: &str,
    first: usize,
) -> Result<(Connection, usize), ConnectionFault> {
    let count = settings.nodes.len();
    let greet = |position: usize| async move {
        sleep(NODE_DELAY * position as u32).await;
        let index = (first + position) % count;
        (index, greet(&settings.nodes[index]).await)
    };
    let mut greetings: FuturesUnordered<_> = (0..count).map(greet).collect();
    let mut faults = Vec::new();
    while let Some((index, greeted)) = greetings.next().await {
        let connection = match greeted {
            Ok(()) => log_in(settings, &settings.nodes[index], purpose).await,
            Err(fault) => Err(fault),
        };
        match connection {
            Ok(connection) => return Ok((connection, index)),
            Err(fault) => faults.push(fault),
        }
    }
    let refused = faults.iter().any(|fault| fault.refused);
    let texts: Vec<String> = faults.into_iter().map(|fault| fault.text).collect();
    Err(ConnectionFault { text: texts.join("; "), refused })
}

async fn greet(node: &BrokerNode) -> Result<(), ConnectionFault> {
    match timeout(HANDSHAKE_TIMEOUT, probe::greeting(node)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(unreachable(node, &error)),
        Err(_) => Err(login_timeout(node)),
    }
}

/// Logs in to one node.
pub(crate) async fn log_in(
    settings: &RabbitSettings,
    node: &BrokerNode,
    purpose: &str,
) -> Result<Connection, ConnectionFault> {
    let name = format!("{} {purpose}", settings.names.exchange());
    let properties = ConnectionProperties::default().with_connection_name(name.into());
    let attempt = Connection::connect_uri(node.uri.clone(), properties);
    match timeout(HANDSHAKE_TIMEOUT, attempt).await {
        Ok(Ok(connection)) => Ok(connection),
        Ok(Err(error)) => Err(connection_fault(node, &error)),
        Err(_) => Err(login_timeout(node)),
    }
}

fn login_timeout(node: &BrokerNode) -> ConnectionFault {
    ConnectionFault { text: format!("login to {} timed out", node.address()), refused: false }
}

/// Says in whole words why the broker was not reached, and whether it said no.
fn connection_fault(node: &BrokerNode, error: &lapin::Error) -> ConnectionFault {
    let place = node.address();
    match error.kind() {
        ErrorKind::ProtocolError(fault) if fault.get_id() == 403 => ConnectionFault {
            text: format!(
                "{place} rejected user `{}`: check user and password ({})",
                node.user(),
                fault.get_message()
            ),
            refused: true,
        },
        ErrorKind::ProtocolError(fault) if fault.get_id() == 530 => {
            not_allowed(node, fault.get_message().as_str())
        }
        ErrorKind::IOError(fault) => unreachable(node, fault),
        _ => ConnectionFault { text: format!("{place}: {error}"), refused: false },
    }
}

/// Explains code 530, which has two causes: the virtual host is missing or closed to the user, or
/// there are as many connections as may be. Of those some may end, so that is no refusal for good.
fn not_allowed(node: &BrokerNode, said: &str) -> ConnectionFault {
    let text = format!(
        "{} denied access to user `{}`: create the virtual host and grant access, or, if a \
         connection limit was reached, close other connections or raise the limit ({said})",
        node.address(),
        node.user()
    );
    ConnectionFault { text, refused: !topology::is_limit_reached(said) }
}

fn unreachable(node: &BrokerNode, error: &std::io::Error) -> ConnectionFault {
    let (place, text) = (node.address(), error.to_string());
    let says = |part: &str| text.contains(part);
    // Of an authority that nobody has named, or that has changed its key.
    let unknown_authority = says("UnknownIssuer") || says("BadSignature");
    let refused = unknown_authority || says("invalid peer certificate");
    let text = if says("lookup address") || says("resolve") {
        format!("cannot resolve host `{}`: {text}", node.host())
    } else if unknown_authority {
        format!("{place}: {text}: set SSL_CERT_FILE to the server's CA certificate")
    } else {
        format!("{place}: {text}")
    };
    ConnectionFault { text, refused }
}

/// Shows a connection to all who wait and watches it until it ends; gives the reason.
async fn watch_connection(
    connection: Arc<Connection>,
    state: &watch::Sender<ConnectionState>,
) -> String {
    // Events are handed to one listener only, so this is the only one.
    let mut events = Box::pin(connection.events_listener());
    state.send_modify(|state| {
        state.generation += 1;
        let generation = state.generation;
        state.live = Some(RabbitConnection { connection: connection.clone(), generation });
        state.blocked = None;
        state.fault = None;
    });
    let mut look = interval(CHECK_INTERVAL);
    let mut last_error = None;
    let reason = loop {
        tokio::select! {
            event = events.next() => match event {
                Some(Event::ConnectionBlocked(reason)) => {
                    warn!(%reason, "the broker is blocking publishers");
                    state.send_modify(|state| state.blocked = Some(reason));
                }
                Some(Event::ConnectionUnblocked) => {
                    info!("the broker is accepting messages again");
                    state.send_modify(|state| state.blocked = None);
                }
                // Errors of single channels come here too; their owners see to those.
                Some(Event::Error(error)) => last_error = Some(error.to_string()),
                Some(_) => {}
                None => break "the connection ended".to_owned(),
            },
            _ = look.tick() => {}
        }
        if !connection.status().connected() {
            break last_error.unwrap_or_else(|| "the connection ended".to_owned());
        }
    };
    state.send_modify(|state| {
        state.live = None;
        state.blocked = None;
        state.fault = Some(ConnectionFault { text: reason.clone(), refused: false });
    });
    reason
}

/// Says goodbye; what a frozen broker does not answer is left to its heartbeats.
pub(crate) async fn close_current(link: &ConnectionHandle) {
    let Some(live) = link.state().live else { return };
    close_connection(&live).await;
}

/// Opens a connection that is one owner's alone, and that nobody opens again.
pub(crate) async fn open_separate(
    settings: &RabbitSettings,
    purpose: &str,
) -> Result<RabbitConnection, BrokerError> {
    let connection = open(settings, purpose, 0).await;
    let (connection, _) = connection.map_err(|fault| BrokerError::Unavailable(fault.text))?;
    Ok(RabbitConnection { connection: Arc::new(connection), generation: 0 })
}

/// Closes a connection, politely if the broker answers in time.
pub(crate) async fn close_connection(live: &RabbitConnection) {
    let Ok(text) = super::settings::short_string("goodbye") else { return };
    let _ = timeout(CLOSE_TIMEOUT, live.connection.close(200, text)).await;
}

/// Opens a channel within [`CALL_TIMEOUT`].
pub(crate) async fn open_channel(live: &RabbitConnection) -> Result<lapin::Channel, BrokerError> {
    match timeout(CALL_TIMEOUT, live.connection.create_channel()).await {
        Ok(Ok(channel)) => Ok(channel),
        Ok(Err(error)) => Err(BrokerError::Unavailable(error.to_string())),
        Err(_) => Err(BrokerError::Unavailable("timed out opening a channel".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_not_let_in_learns_of_both_causes_and_waits_where_it_is_a_limit() {
        let settings = RabbitSettings::parse("amqp://ana:s3cret@mq/jobs").unwrap();
        let refused = |said: &str| {
            let ConnectionFault { text, refused } = not_allowed(&settings.nodes[0], said);
            for part in [said, "`ana`", "create the virtual host", "raise the limit"] {
                assert!(text.contains(part), "{part}: {text}");
            }
            refused
        };
        // As RabbitMQ words them.
        let closed = "NOT_ALLOWED - access to vhost 'jobs' refused for user 'ana'";
        assert!(refused("NOT_ALLOWED - vhost jobs not found") && refused(closed));
        assert!(!refused(&format!("{closed}: connection limit (9) is reached")));
        assert!(!refused(
            "NOT_ALLOWED - connection refused for user 'ana': user connection limit (9) is reached"
        ));
    }
}
