//! A connection that reconnects indefinitely.
//!
//! Lapin's automatic recovery is disabled: it gives up after a few minutes, does not restore
//! channels that the broker closed, and leaves their consumers waiting forever. Instead, a loop
//! opens the connection, monitors it and reconnects when it is lost, and callers wait for the
//! current connection. Publishing and consuming use separate connections, because during a memory
//! or disk alarm the broker stops reading from connections that publish, including their
//! acknowledgements.

use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lapin::{Connection, ConnectionProperties, ErrorKind, Event};
use standfast_ports::BrokerError;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, interval, sleep, timeout, timeout_at};
use tracing::{info, warn};

use super::counters::SharedRabbitCounters;
use super::probe;
use super::settings::{BrokerNode, CALL_TIMEOUT, RabbitSettings};
use super::topology;

/// The initial and maximum reconnect delays. The first is short, because most disconnects are a
/// restart of the broker's listener. The maximum is how long an operator waits after fixing it.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A connection that lasts this long resets the backoff.
pub(crate) const STABLE_AFTER: Duration = Duration::from_secs(5);
/// The timeout for the greeting and for the login. It matches RabbitMQ's own handshake timeout.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The head start of each node over the next one in the list.
const NODE_DELAY: Duration = Duration::from_millis(250);
/// The poll interval of the connection status, in case an event was missed.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout for a graceful close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// An open connection.
#[derive(Clone)]
pub(crate) struct RabbitConnection {
    pub(crate) connection: Arc<Connection>,
    /// Incremented on each reconnection, to distinguish the current connection from earlier ones.
    pub(crate) generation: u64,
}

#[derive(Clone, Default)]
pub(crate) struct ConnectionState {
    pub(crate) live: Option<RabbitConnection>,
    /// The broker's reason for blocking publishers, while it does.
    pub(crate) blocked: Option<String>,
    /// Why the last attempt failed or the last connection was lost. `None` while connected.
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
    /// True if retrying cannot succeed until an operator intervenes.
    pub(crate) refused: bool,
}

/// A handle to a reconnecting connection. The loop runs until its [`ReconnectTask`] is dropped.
#[derive(Clone)]
pub(crate) struct ConnectionHandle {
    state: watch::Receiver<ConnectionState>,
}

/// Aborts the reconnect loop when dropped.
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

    pub(crate) fn state(&self) -> ConnectionState {
        self.state.borrow().clone()
    }

    /// Waits indefinitely for a connection. Returns `None` once the loop has stopped.
    pub(crate) async fn wait(&self) -> Option<RabbitConnection> {
        let mut state = self.state.clone();
        let found = state.wait_for(|state| state.live.is_some()).await.ok()?;
        found.live.clone()
    }

    /// Waits indefinitely for a connection that is not blocked. Returns `None` once the loop has
    /// stopped.
    pub(crate) async fn wait_unblocked(&self) -> Option<RabbitConnection> {
        let mut state = self.state.clone();
        let open = |state: &ConnectionState| state.live.is_some() && state.blocked.is_none();
        let found = state.wait_for(open).await.ok()?;
        found.live.clone()
    }

    /// Waits until the connection with this generation is lost or replaced.
    pub(crate) async fn wait_for_loss(&self, generation: u64) {
        let mut state = self.state.clone();
        let other = |state: &ConnectionState| {
            state.live.as_ref().is_none_or(|live| live.generation != generation)
        };
        let _ = state.wait_for(other).await; // a stopped loop also counts as a loss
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

    /// Runs an idempotent call on a new channel, and retries it once if the connection is lost.
    /// An internal error on any channel closes the connection, so the call may not be at fault.
    pub(crate) async fn with_channel<T, E: Into<BrokerError>, F: Future<Output = Result<T, E>>>(
        &self,
        call: impl Fn(lapin::Channel) -> F,
    ) -> Result<T, BrokerError> {
        let mut may_retry = true;
        loop {
            let live = self.wait_until(Instant::now() + CALL_TIMEOUT).await?;
            let result = match open_channel(&live).await {
                Ok(channel) => call(channel).await.map_err(Into::into),
                Err(error) => Err(error),
            };
            let should_retry = may_retry
                && matches!(result, Err(BrokerError::Unavailable(_)))
                && timeout(2 * CHECK_INTERVAL, self.wait_for_loss(live.generation)).await.is_ok();
            if !should_retry {
                return result;
            }
            may_retry = false;
        }
    }

    /// Waits until the connection is established, is permanently refused, or the deadline passes.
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

    /// Returns true if the last attempt was permanently refused.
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

/// An endless exponential backoff with jitter.
pub(crate) struct RetryBackoff {
    pauses: ExponentialBackoff,
    begun: bool,
}

impl RetryBackoff {
    pub(crate) fn new() -> Self {
        Self { pauses: pauses(), begun: false }
    }

    /// Returns true once a delay has been taken.
    pub(crate) fn have_begun(&self) -> bool {
        self.begun
    }

    pub(crate) fn next(&mut self) -> Duration {
        self.begun = true;
        self.pauses.next().unwrap_or(PAUSE_MAX)
    }
}

/// Runs the reconnect loop. Logs each outage and each recovery once.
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
            // Skip the greeting probe at first: RabbitMQ logs it as a broken connection.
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

/// Describes a connection error, and determines whether it is permanent.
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

/// Explains reply code 530, which has two causes: the virtual host is missing or closed to the
/// user, or a connection limit is reached. The latter is not permanent, because other connections
/// may close.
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
    // The certificate authority is not trusted, or has changed its key.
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

/// Makes a connection available to waiters and monitors it. Returns the reason why it closed.
async fn watch_connection(
    connection: Arc<Connection>,
    state: &watch::Sender<ConnectionState>,
) -> String {
    // Each event goes to only one listener, so there must be no other.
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
                // Channel errors also arrive here. The channel's owner handles them.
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

/// Closes the current connection. If the broker is frozen, its heartbeat timeout cleans up.
pub(crate) async fn close_current(link: &ConnectionHandle) {
    let Some(live) = link.state().live else { return };
    close_connection(&live).await;
}

/// Opens a dedicated connection, which does not reconnect.
pub(crate) async fn open_separate(
    settings: &RabbitSettings,
    purpose: &str,
) -> Result<RabbitConnection, BrokerError> {
    let connection = open(settings, purpose, 0).await;
    let (connection, _) = connection.map_err(|fault| BrokerError::Unavailable(fault.text))?;
    Ok(RabbitConnection { connection: Arc::new(connection), generation: 0 })
}

/// Closes a connection, gracefully if the broker responds in time.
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
    fn code_530_names_both_causes_and_is_retryable_only_for_limits() {
        let settings = RabbitSettings::parse("amqp://ana:s3cret@mq/jobs").unwrap();
        let refused = |said: &str| {
            let ConnectionFault { text, refused } = not_allowed(&settings.nodes[0], said);
            for part in [said, "`ana`", "create the virtual host", "raise the limit"] {
                assert!(text.contains(part), "{part}: {text}");
            }
            refused
        };
        // RabbitMQ's actual error messages.
        let closed = "NOT_ALLOWED - access to vhost 'jobs' refused for user 'ana'";
        assert!(refused("NOT_ALLOWED - vhost jobs not found") && refused(closed));
        assert!(!refused(&format!("{closed}: connection limit (9) is reached")));
        assert!(!refused(
            "NOT_ALLOWED - connection refused for user 'ana': user connection limit (9) is reached"
        ));
    }
}
