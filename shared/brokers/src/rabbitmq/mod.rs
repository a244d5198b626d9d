//! The adapter for RabbitMQ 3.10 and later. It uses quorum queues, publisher confirms, mandatory
//! publishing and manual acknowledgements.
//!
//! It implements reconnection (`connection`), matching of returned messages (`publisher`) and
//! resubscription (`consumer`) itself; those modules explain why. `queue_repair` handles queues
//! that the broker can no longer serve, `rejected` manages rejected messages, and `probe` reads the
//! broker's product and version.

mod acks;
mod cluster;
mod connection;
mod consumer;
mod control;
mod counters;
mod headers;
mod probe;
mod publish_probe;
mod publisher;
mod queue_repair;
mod rejected;
mod settings;
mod single_consumer;
mod subscription;
mod topology;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use async_trait::async_trait;
use bytes::Bytes;
use lapin::BasicProperties;
use lapin::types::{AMQPValue, FieldTable};
use standfast_domain::ids::Queue;
use standfast_ports::{
    Binding, Broker, BrokerError, BrokerHealth, BrokerMessage, MessageDestination, MessageSource,
    QueueDepth, Subscription, Topic,
};
use tokio::time::{Instant, timeout_at};

use self::connection::{
    ConnectionHandle, ReconnectTask, RetryBackoff, close_current, open_channel,
};
use self::consumer::{ConsumerContext, SubscriptionFaults};
use self::control::ControlPublisher;
use self::counters::SharedRabbitCounters;
use self::probe::BrokerProduct;
use self::publish_probe::PublishProbe;
use self::publisher::{AmqpMessage, PublishOutcome, Publisher};
use self::settings::short_string;
use crate::limits::check_message;

pub use self::cluster::NodeStatus;
pub use self::counters::RabbitCounters;
pub use self::counters::RabbitStatus;
pub use self::rejected::REASON_HEADER;
pub use self::rejected::REJECTED_AT_HEADER;
pub use self::rejected::REJECTED_LIST_MAX;
pub use self::rejected::REJECTED_SCAN_MAX;
pub use self::rejected::ROUTING_KEY_HEADER;
pub use self::rejected::RejectedMessage;
pub use self::rejected::RejectedSelection;
pub use self::rejected::RejectedSummary;
pub use self::rejected::SENDER_HEADER;
pub use self::settings::BrokerNames;
pub use self::settings::CALL_TIMEOUT;
pub use self::settings::HEARTBEAT_SECONDS;
pub use self::settings::PREFIX;
pub use self::settings::RabbitSettings;
pub use self::settings::RabbitSettingsError;
pub use self::topology::DELIVERY_LIMIT;

/// The prefix of direct reply-to addresses. They have no queue: the broker delivers the message to
/// the waiting client or drops it, without reporting which. Up to RabbitMQ 4.1, a mandatory message
/// is returned as unroutable in both cases.
const DIRECT_REPLY: &str = "amq.rabbitmq.reply-to.";

/// AMQP's persistent delivery mode. Other messages are lost when the broker restarts.
const PERSISTENT: u8 = 2;

/// A client of one RabbitMQ node or cluster. It keeps two connections open until it is dropped.
pub struct RabbitBroker {
    settings: Arc<RabbitSettings>,
    publisher: Publisher,
    publish_probe: PublishProbe,
    /// One per topic, so that a burst on one topic drops no messages of another.
    control_publishers: [ControlPublisher; Topic::ALL.len()],
    publishing: ConnectionHandle,
    consuming: ConnectionHandle,
    counts: Arc<SharedRabbitCounters>,
    faults: SubscriptionFaults,
    product: tokio::sync::Mutex<BrokerProduct>,
    /// Dropping these stops the reconnect loops, and with them all subscriptions.
    _reconnect_tasks: [ReconnectTask; 2],
}

impl RabbitBroker {
    /// Starts the connections. With `wait`, this waits up to that long for them and declares the
    /// exchanges and shared queues. It fails immediately if the broker refuses the user or virtual
    /// host. Without `wait`, it returns immediately and keeps connecting in the background.
    #[boxed]
    pub async fn connect(
        settings: RabbitSettings,
        wait: Option<Duration>,
    ) -> Result<Self, BrokerError> {
        let settings = Arc::new(settings);
        let counts = Arc::new(SharedRabbitCounters::default());
        let (publishing, publish_keeper) =
            ConnectionHandle::start(settings.clone(), "publish", counts.clone());
        let (consuming, consume_keeper) =
            ConnectionHandle::start(settings.clone(), "consume", counts.clone());
        let broker = Self {
            publisher: Publisher::start(publishing.clone(), counts.clone()),
            publish_probe: PublishProbe::start(settings.clone(), publishing.clone()),
            control_publishers: Topic::ALL.map(|topic| {
                ControlPublisher::start(
                    settings.names.broadcast_exchange(topic),
                    publishing.clone(),
                )
            }),
            settings,
            publishing,
            consuming,
            counts,
            faults: Arc::new(Mutex::new(BTreeMap::new())),
            product: tokio::sync::Mutex::default(),
            _reconnect_tasks: [publish_keeper, consume_keeper],
        };
        if let Some(wait) = wait {
            broker.begin(Instant::now() + wait).await?;
            broker.require_one_cluster().await?;
        }
        Ok(broker)
    }

    /// Waits for the connections and declares the shared topology. If a connection is lost
    /// meanwhile, retries until the deadline.
    async fn begin(&self, deadline: Instant) -> Result<(), BrokerError> {
        let mut pauses = RetryBackoff::new();
        loop {
            let begun = self.begin_once(deadline).await;
            let refused = self.publishing.is_refused() || self.consuming.is_refused();
            let lost = matches!(begun, Err(BrokerError::Unavailable(_))) && !refused;
            let again = Instant::now() + pauses.next();
            if !lost || again >= deadline {
                return begun;
            }
            tokio::time::sleep_until(again).await;
        }
    }

    async fn begin_once(&self, deadline: Instant) -> Result<(), BrokerError> {
        self.publishing.wait_for_first_attempt(deadline).await?;
        self.consuming.wait_for_first_attempt(deadline).await?;
        self.declare_base(deadline).await
    }

    /// Returns the counters since startup, for metrics.
    pub fn counters(&self) -> RabbitCounters {
        self.counts.read()
    }

    /// Returns the current connection status, for metrics.
    pub fn status(&self) -> RabbitStatus {
        let (publishing, consuming) = (self.publishing.state(), self.consuming.state());
        RabbitStatus {
            publishing: publishing.live.is_some(),
            consuming: consuming.live.is_some(),
            blocked: publishing.blocked.is_some(),
        }
    }

    pub fn settings(&self) -> &RabbitSettings {
        &self.settings
    }

    /// Closes both connections gracefully, whereas dropping the value aborts them. In both cases
    /// the broker redelivers unacknowledged messages to other consumers.
    pub async fn close(self) {
        close_current(&self.consuming).await;
        close_current(&self.publishing).await;
    }

    /// Deletes the exchanges and shared queues under this broker's prefix, and these step queues.
    /// Intended for a temporary prefix, such as a benchmark's, that is no longer in use.
    pub async fn remove_all(&self, queues: &[Queue]) -> Result<(), BrokerError> {
        let live = self.consuming.wait_until(Instant::now() + CALL_TIMEOUT).await?;
        topology::remove(&open_channel(&live).await?, &self.settings.names, queues).await
    }

    async fn declare_base(&self, deadline: Instant) -> Result<(), BrokerError> {
        let live = self.consuming.wait_until(deadline).await?;
        let channel = open_channel(&live).await?;
        Ok(topology::declare_base(&channel, &self.settings.names).await?)
    }

    /// Declares on the consuming connection, which the broker keeps reading during an alarm.
    async fn declare_source(&self, source: &MessageSource) -> Result<(), BrokerError> {
        let live = self.consuming.wait_until(Instant::now() + CALL_TIMEOUT).await?;
        let channel = open_channel(&live).await?;
        topology::declare(&channel, &self.settings.names, source).await
    }

    fn trigger_queue(&self, name: &str) -> String {
        self.settings.names.source(&MessageSource::Trigger(name.to_owned()))
    }

    fn outgoing(&self, message: &BrokerMessage) -> Result<AmqpMessage, BrokerError> {
        check_message(message)?;
        // The default exchange routes to the queue named by the routing key.
        let (exchange, routing_key) = match &message.destination {
            MessageDestination::Steps(queue) => (String::new(), self.settings.names.steps(queue)),
            MessageDestination::Rejected => (String::new(), self.settings.names.rejected()),
            MessageDestination::Deferred => {
                (String::new(), self.settings.names.source(&MessageSource::Deferred))
            }
            MessageDestination::Overflow => {
                (String::new(), self.settings.names.source(&MessageSource::Overflow))
            }
            MessageDestination::Reply(queue) => (String::new(), queue.clone()),
            MessageDestination::Events(key) => (self.settings.names.events_exchange(), key.clone()),
        };
        let (mandatory, content_type) = match &message.destination {
            MessageDestination::Events(_) => (false, "application/cloudevents+json"),
            _ => (!routing_key.starts_with(DIRECT_REPLY), "application/json"),
        };
        let mut headers = FieldTable::default();
        for (name, value) in &message.headers {
            headers.insert(short_string(&**name)?, AMQPValue::LongString(value.as_str().into()));
        }
        let mut properties = BasicProperties::default()
            .with_delivery_mode(PERSISTENT)
            .with_content_type(short_string(content_type)?)
            .with_app_id(short_string(PREFIX)?)
            .with_message_id(short_string(&*message.message_id)?);
        if !message.headers.is_empty() {
            properties = properties.with_headers(headers);
        }
        if let Some(id) = &message.correlation_id {
            properties = properties.with_correlation_id(short_string(&**id)?);
        }
        Ok(AmqpMessage {
            exchange: short_string(exchange)?,
            mandatory,
            routing_key: short_string(routing_key)?,
            properties,
            body: message.body.clone(),
        })
    }

    /// Redeclares the queues of returned messages, which were deleted externally, and republishes
    /// those messages once. Reply queues belong to clients and are never declared here.
    async fn retry_returned(
        &self,
        messages: &[BrokerMessage],
        sent: &mut [Result<PublishOutcome, BrokerError>],
        deadline: Instant,
    ) {
        let mut again = Vec::new();
        let mut declared: BTreeMap<String, Result<(), BrokerError>> = BTreeMap::new();
        for (index, message) in messages.iter().enumerate() {
            let source = match &message.destination {
                MessageDestination::Steps(queue) => MessageSource::Steps(queue.clone()),
                MessageDestination::Rejected => MessageSource::Intake,
                MessageDestination::Deferred => MessageSource::Deferred,
                MessageDestination::Overflow => MessageSource::Overflow,
                MessageDestination::Reply(_) | MessageDestination::Events(_) => continue,
            };
            if !matches!(sent[index], Ok(PublishOutcome::Returned)) {
                continue;
            }
            let name = self.settings.names.source(&source);
            if !declared.contains_key(&name) {
                let late = BrokerError::Unavailable("timed out before declaring queues".to_owned());
                let outcome = timeout_at(deadline, self.declare_source(&source)).await;
                declared.insert(name.clone(), outcome.unwrap_or(Err(late)));
            }
            match declared.get(&name) {
                Some(Err(fault)) => sent[index] = Err(fault.clone()),
                Some(Ok(())) | None => again.push(index),
            }
        }
        let items = again.iter().filter_map(|&index| self.outgoing(&messages[index]).ok());
        let answers = self.publisher.send(items.collect(), deadline).await;
        for (index, answer) in again.into_iter().zip(answers) {
            sent[index] = Ok(answer);
        }
    }
}

/// Returns true if the message may have closed its channel, as publishing to a missing exchange
/// does.
fn may_lack_exchange(sent: &Result<PublishOutcome, BrokerError>, message: &BrokerMessage) -> bool {
    matches!(sent, Ok(PublishOutcome::Unknown(_)))
        && matches!(message.destination, MessageDestination::Events(_))
}

/// Converts a publish outcome to the result type of the `Broker` port.
fn publish_result(
    sent: Result<PublishOutcome, BrokerError>,
    message: &BrokerMessage,
) -> Result<(), BrokerError> {
    match sent? {
        PublishOutcome::Accepted => Ok(()),
        PublishOutcome::Returned => Err(BrokerError::Refused(match &message.destination {
            MessageDestination::Reply(name) => format!("reply queue `{name}` does not exist"),
            MessageDestination::Steps(name) => format!("no step queue for `{name}`"),
            MessageDestination::Rejected => "no queue for rejected messages".to_owned(),
            MessageDestination::Deferred | MessageDestination::Overflow => {
                "no queue for deferred messages".to_owned()
            }
            MessageDestination::Events(key) => format!("no exchange for routing key `{key}`"),
        })),
        PublishOutcome::Nacked => Err(BrokerError::Refused(format!(
            "the broker rejected message `{}`; check for a length limit or a failed queue",
            message.message_id
        ))),
        PublishOutcome::Unknown(reason) => Err(BrokerError::Unavailable(reason)),
    }
}

#[async_trait]
impl Broker for RabbitBroker {
    async fn declare(&self, queue: &Queue) -> Result<(), BrokerError> {
        self.declare_source(&MessageSource::Steps(queue.clone())).await
    }

    async fn publish(
        &self,
        messages: Vec<BrokerMessage>,
        bound: Duration,
    ) -> Vec<Result<(), BrokerError>> {
        let deadline = Instant::now() + bound;
        let mut sent: Vec<Result<PublishOutcome, BrokerError>> = Vec::with_capacity(messages.len());
        let mut items = Vec::with_capacity(messages.len());
        for message in &messages {
            match self.outgoing(message) {
                Ok(outgoing) => {
                    items.push(outgoing);
                    sent.push(Ok(PublishOutcome::Unknown("not sent".to_owned())));
                }
                Err(fault) => sent.push(Err(fault)),
            }
        }
        let mut answers = self.publisher.send(items, deadline).await.into_iter();
        for place in sent.iter_mut().filter(|place| place.is_ok()) {
            if let Some(answer) = answers.next() {
                *place = Ok(answer);
            }
        }
        if sent.contains(&Ok(PublishOutcome::Returned)) {
            self.retry_returned(&messages, &mut sent, deadline).await;
        }
        if sent.iter().zip(&messages).any(|(sent, message)| may_lack_exchange(sent, message)) {
            // The exchange may have been deleted externally. Redeclare it for the caller's retry.
            let _ = timeout_at(deadline, self.declare_base(deadline)).await;
        }
        sent.into_iter()
            .zip(&messages)
            .map(|(sent, message)| publish_result(sent, message))
            .collect()
    }

    fn notify_listeners(&self, topic: Topic, body: Bytes) {
        self.control_publishers[topic as usize].publish(body);
    }

    async fn subscribe(
        &self,
        source: MessageSource,
        prefetch: u16,
    ) -> Result<Box<dyn Subscription>, BrokerError> {
        let context = ConsumerContext {
            link: self.consuming.clone(),
            settings: self.settings.clone(),
            counts: self.counts.clone(),
            faults: self.faults.clone(),
        };
        Ok(Box::new(consumer::subscribe(context, source, prefetch).await?))
    }

    async fn bind_trigger(&self, name: &str, binding: Binding<'_>) -> Result<(), BrokerError> {
        let queue = &self.trigger_queue(name);
        let bind = |channel| async move { topology::bind_trigger(&channel, queue, binding).await };
        self.consuming.with_channel(bind).await
    }

    async fn unbind_trigger(&self, name: &str, binding: Binding<'_>) -> Result<(), BrokerError> {
        let queue = &self.trigger_queue(name);
        let unbind =
            |channel| async move { topology::unbind_trigger(&channel, queue, binding).await };
        self.consuming.with_channel(unbind).await
    }

    async fn check_external(&self, queue: &str) -> Result<(), BrokerError> {
        let depth = |channel| async move { topology::depth(&channel, queue).await };
        let why = match self.consuming.with_channel(depth).await? {
            _ if self.settings.names.is_own(queue) => "has the prefix of Standfast's own queues",
            None => "does not exist in this virtual host",
            Some(_) => return Ok(()),
        };
        Err(BrokerError::Topology(format!("queue `{queue}` {why}")))
    }

    async fn delete_trigger(&self, name: &str) -> Result<(), BrokerError> {
        let queue = &self.trigger_queue(name);
        let delete = |channel| async move { topology::delete(&channel, queue).await };
        self.consuming.with_channel(delete).await
    }

    async fn depth(&self, queue: &Queue) -> Result<QueueDepth, BrokerError> {
        self.depth_of(&MessageSource::Steps(queue.clone())).await
    }

    async fn health(&self) -> BrokerHealth {
        let (publishing, consuming) = (self.publishing.state(), self.consuming.state());
        let mut faults: Vec<String> = Vec::new();
        for (what, state) in [("publishing", &publishing), ("consuming", &consuming)] {
            if let Some(fault) = &state.fault {
                let advice =
                    "check that the broker is running and reachable; retrying indefinitely";
                faults.push(format!("not connected for {what} ({}); {advice}", fault.text));
            }
        }
        if let Some(reason) = &publishing.blocked {
            faults.push(format!(
                "the broker is blocking publishers ({reason}); free memory or disk space"
            ));
        }
        let mute =
            publishing.live.as_ref().and_then(|live| self.publish_probe.fault(live.generation));
        let connected = publishing.live.is_some() && publishing.blocked.is_none() && mute.is_none();
        faults.extend(mute.map(|text| format!("cannot publish: {text}")));
        faults.extend(self.subscription_faults());
        BrokerHealth {
            product: self.product(consuming.live.as_ref().map(|live| live.generation)).await,
            connected,
            blocked: publishing.blocked,
            faults,
        }
    }
}

impl RabbitBroker {
    /// Returns the number of ready messages and consumers of a source's queue.
    pub async fn depth_of(&self, source: &MessageSource) -> Result<QueueDepth, BrokerError> {
        let live = self.consuming.wait_until(Instant::now() + CALL_TIMEOUT).await?;
        let channel = open_channel(&live).await?;
        Ok(topology::depth(&channel, &self.settings.names.source(source))
            .await?
            .unwrap_or_default())
    }

    fn subscription_faults(&self) -> Vec<String> {
        let faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner);
        faults.values().cloned().collect()
    }

    /// Returns the product and version, read once per connection: an upgrade always closes
    /// connections.
    async fn product(&self, generation: Option<u64>) -> String {
        let mut product = self.product.lock().await;
        if let Some(generation) = generation
            && product.generation != generation
            && let Some(text) = probe::read_product(&self.settings).await
        {
            *product = BrokerProduct { generation, text };
        }
        if product.text.is_empty() { "RabbitMQ".to_owned() } else { product.text.clone() }
    }
}

fn is_not_found(error: &lapin::Error) -> bool {
    topology::has_code(error, 404)
}
