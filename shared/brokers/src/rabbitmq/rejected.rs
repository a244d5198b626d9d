//! Lists, requeues and drops rejected messages.
//!
//! Listing fetches messages on a dedicated channel without acknowledging them, and returns them to
//! the queue at the end. If the process dies in between, the broker returns them. Requeueing
//! publishes with a confirm first and acknowledges afterwards. A crash between the two duplicates
//! the message, and its ID makes the duplicate harmless.

use bytes::Bytes;
use lapin::message::BasicGetMessage;
use lapin::options::{BasicAckOptions, BasicGetOptions, BasicNackOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel};
use sha2::{Digest, Sha256};
use standfast_domain::time::Time;
use standfast_ports::BrokerError;
use tokio::time::{Instant, timeout};

use super::connection::open_channel;
use super::headers::text_headers;
use super::publisher::{AmqpMessage, PublishOutcome};
use super::settings::{CALL_TIMEOUT, short_string};
use super::{PERSISTENT, RabbitBroker, is_not_found};

/// Carries the problem document that says why a message was rejected.
pub const REASON_HEADER: &str = "standfast-reason";
/// Carries the routing key that a rejected message was first sent with.
pub const ROUTING_KEY_HEADER: &str = "standfast-routing-key";
/// Carries the time of rejection (RFC 3339), if the intake rejected the message.
pub const REJECTED_AT_HEADER: &str = "standfast-rejected-at";
/// The intake's placeholder for a missing message ID.
const NO_ID: &str = "none";
/// The number of hex digits in a name derived from the hash of a body.
const BODY_NAME_DIGITS: usize = 12;
/// Carries the proof of a rejected message's original sender.
pub const SENDER_HEADER: &str = "standfast-sender";
/// Carries the publisher's token, in messages that the broker itself dead-lettered.
const TOKEN_HEADER: &str = "standfast-token";
/// The maximum number of messages in one listing, since each is fetched with its body.
pub const REJECTED_LIST_MAX: usize = 1_000;
/// The maximum number of messages that one search by ID or one full pass scans. A larger backlog
/// takes several passes.
pub const REJECTED_SCAN_MAX: usize = 10_000;

/// One message in the rejected queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RejectedMessage {
    /// The message ID that the sender set.
    pub message_id: Option<String>,
    /// The original routing key, such as `submit`, if known.
    pub routing_key: Option<String>,
    /// The problem document, or the broker's reason (such as `delivery_limit`) if the broker
    /// dead-lettered the message.
    pub reason: Option<String>,
    /// All headers, converted to strings.
    pub headers: Vec<(String, String)>,
    /// The original body.
    pub body: Bytes,
    /// The time of rejection as recorded by the intake or the broker, or else the sender's
    /// timestamp.
    pub at: Option<Time>,
}

impl RejectedMessage {
    /// Returns its name for [`RejectedSelection::One`]: its ID, or else a hash of its body.
    pub fn name(&self) -> String {
        name_of(self.message_id.as_deref(), &self.body)
    }
}

/// The result of one pass over the rejected messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RejectedSummary {
    /// The number of messages requeued or dropped.
    pub done: usize,
    /// One reason for each message that was skipped.
    pub skipped_reasons: Vec<String>,
}

/// Selects rejected messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RejectedSelection {
    /// All messages in the queue when the pass starts.
    All,
    /// The first message with this name; see [`RejectedMessage::name`].
    One(String),
}

impl RejectedSelection {
    fn matches(&self, message: &BasicGetMessage) -> bool {
        match self {
            Self::All => true,
            Self::One(name) => {
                let id = message.properties.message_id().as_ref();
                name_of(id.map(|id| id.as_str()), &message.data) == *name
            }
        }
    }

    fn is_one(&self) -> bool {
        match self {
            Self::All => false,
            Self::One(_) => true,
        }
    }
}

impl RabbitBroker {
    /// Lists up to `limit` rejected messages, at most [`REJECTED_LIST_MAX`], without removing them.
    /// After a partial listing, the next one may start further on, because the broker queues
    /// returned messages behind those returned earlier.
    pub async fn rejected_list(&self, limit: usize) -> Result<Vec<RejectedMessage>, BrokerError> {
        let channel = self.rejected_channel().await?;
        let mut taken = Vec::new();
        while taken.len() < limit.min(REJECTED_LIST_MAX) {
            let Some(message) = self.rejected_next(&channel).await? else { break };
            taken.push(message);
        }
        let shown = taken.iter().map(describe).collect();
        requeue_all(&channel, taken).await;
        Ok(shown)
    }

    /// Counts the rejected messages. It fetches and returns one, because a queue that the broker
    /// lists but cannot serve reports a depth of zero.
    pub async fn rejected_count(&self) -> Result<u64, BrokerError> {
        let channel = self.rejected_channel().await?;
        let first = self.rejected_next(&channel).await?;
        let count = first.as_ref().map_or(0, |message| u64::from(message.message_count) + 1);
        requeue_all(&channel, Vec::from_iter(first)).await;
        Ok(count)
    }

    /// Republishes rejected messages with their original routing key. They keep their senders, so a
    /// message without a verified sender is skipped.
    pub async fn rejected_requeue(
        &self,
        pick: &RejectedSelection,
    ) -> Result<RejectedSummary, BrokerError> {
        self.rejected_each(pick, true).await
    }

    /// Permanently deletes rejected messages.
    pub async fn rejected_drop(
        &self,
        pick: &RejectedSelection,
    ) -> Result<RejectedSummary, BrokerError> {
        self.rejected_each(pick, false).await
    }

    async fn rejected_each(
        &self,
        pick: &RejectedSelection,
        again: bool,
    ) -> Result<RejectedSummary, BrokerError> {
        let channel = self.rejected_channel().await?;
        let (mut passed_over, mut pass) = (Vec::new(), RejectedSummary::default());
        let (mut looked, mut most) = (0, REJECTED_SCAN_MAX);
        let mut outcome = Ok(());
        while looked < most {
            let Some(message) = self.rejected_next(&channel).await? else { break };
            if looked == 0 {
                // Exclude messages that are rejected again during this pass.
                most = most.min(message.message_count as usize + 1);
            }
            looked += 1;
            if !pick.matches(&message) {
                passed_over.push(message);
                continue;
            }
            if again && let Err(fault) = self.republish(&message).await {
                passed_over.push(message);
                match fault {
                    BrokerError::Refused(reason) => pass.skipped_reasons.push(reason),
                    other => outcome = Err(after(pass.done, other)),
                }
                match outcome.is_ok() && !pick.is_one() {
                    true => continue, // the remaining messages may still succeed
                    false => break,
                }
            }
            acknowledge(&message).await.map_err(|error| after(pass.done, error))?;
            pass.done += 1;
            if pick.is_one() {
                break;
            }
        }
        requeue_all(&channel, passed_over).await;
        outcome.map(|()| pass)
    }

    async fn rejected_channel(&self) -> Result<Channel, BrokerError> {
        let live = self.consuming.wait_until(Instant::now() + CALL_TIMEOUT).await?;
        open_channel(&live).await
    }

    async fn rejected_next(
        &self,
        channel: &Channel,
    ) -> Result<Option<BasicGetMessage>, BrokerError> {
        let queue = short_string(self.settings.names.rejected())?;
        let get = channel.basic_get(queue, BasicGetOptions { no_ack: false });
        match timeout(CALL_TIMEOUT, get).await {
            Ok(Ok(message)) => Ok(message),
            Ok(Err(error)) if is_not_found(&error) => Ok(None),
            Ok(Err(error)) => Err(BrokerError::Unavailable(error.to_string())),
            Err(_) => Err(BrokerError::Unavailable("timed out fetching a message".to_owned())),
        }
    }

    async fn republish(&self, message: &BasicGetMessage) -> Result<(), BrokerError> {
        let shown = describe(message);
        let name = shown.name();
        let Some(key) = shown.routing_key else {
            let reason = format!("message `{name}` has no original destination; drop it");
            return Err(BrokerError::Refused(reason));
        };
        if !self.proves_sender(message, &shown.headers) {
            let reason = format!(
                "message `{name}` has no verified sender and would be sent as you: ask its sender \
                 to republish it, or drop it"
            );
            return Err(BrokerError::Refused(reason));
        }
        let outgoing = AmqpMessage {
            exchange: short_string(self.settings.names.exchange())?,
            routing_key: short_string(key)?,
            properties: self.republish_properties(&message.properties)?,
            body: shown.body,
            mandatory: true,
        };
        let deadline = Instant::now() + CALL_TIMEOUT;
        match self.publisher.send(vec![outgoing], deadline).await.pop() {
            Some(PublishOutcome::Accepted) => Ok(()),
            Some(PublishOutcome::Returned) => Err(BrokerError::Refused(format!(
                "message `{name}` could not be routed to a queue"
            ))),
            Some(PublishOutcome::Nacked) => {
                Err(BrokerError::Refused(format!("the broker rejected message `{name}`")))
            }
            Some(PublishOutcome::Unknown(reason)) => Err(BrokerError::Unavailable(reason)),
            None => Err(BrokerError::Unavailable("no response".to_owned())),
        }
    }

    /// Returns true if the intake can identify the original sender: from the proof that it added on
    /// rejection, from a token that the broker preserved, or because the sender is this
    /// connection's user.
    fn proves_sender(&self, message: &BasicGetMessage, headers: &[(String, String)]) -> bool {
        let proven =
            headers.iter().any(|(name, _)| [SENDER_HEADER, TOKEN_HEADER].contains(&name.as_str()));
        let user = message.properties.user_id().as_ref().map(|user| user.as_str());
        let own = user == Some(self.settings.user());
        proven || (own && !headers.iter().any(|(name, _)| name == REASON_HEADER))
    }

    /// Returns the sender's properties without the headers that the rejection added. The broker
    /// requires the user ID to match the connection's, so the original one is replaced.
    fn republish_properties(&self, old: &BasicProperties) -> Result<BasicProperties, BrokerError> {
        let mut headers = FieldTable::default();
        for (name, value) in old.headers().iter().flatten() {
            let name = name.as_str();
            let added = [
                REASON_HEADER,
                REJECTED_AT_HEADER,
                ROUTING_KEY_HEADER,
                "x-death",
                "x-delivery-count",
            ];
            if !added.contains(&name) && !name.starts_with("x-first-death") {
                headers.insert(short_string(name)?, value.clone());
            }
        }
        let mut new = match old.message_id() {
            Some(id) if id.as_str() == NO_ID => without_id(old),
            _ => old.clone(),
        };
        new = new.with_headers(headers).with_delivery_mode(PERSISTENT);
        Ok(new.with_user_id(short_string(self.settings.user())?))
    }
}

/// Returns messages to the queue, oldest first. A quorum queue delivers returned messages before
/// new ones, in the order of their return. The response to the channel close confirms that the
/// broker has processed them, so the next fetch on another channel finds them.
async fn requeue_all(channel: &Channel, messages: Vec<BasicGetMessage>) {
    for message in messages {
        let back = message.acker.nack(BasicNackOptions { multiple: false, requeue: true });
        // If the nack is lost, closing the channel requeues the message.
        let _ = timeout(CALL_TIMEOUT, back).await;
    }
    let _ = timeout(CALL_TIMEOUT, channel.close(200, "looked".into())).await; // best effort
}

async fn acknowledge(message: &BasicGetMessage) -> Result<(), BrokerError> {
    let ack = message.acker.ack(BasicAckOptions { multiple: false });
    match timeout(CALL_TIMEOUT, ack).await {
        Ok(Ok(true)) => Ok(()),
        Ok(_) | Err(_) => {
            let reason = "the last message may still be there: its acknowledgement was lost";
            Err(BrokerError::Unavailable(reason.to_owned()))
        }
    }
}

fn describe(message: &BasicGetMessage) -> RejectedMessage {
    let table = message.properties.headers().as_ref();
    let headers = text_headers(table);
    let header = |name: &str| {
        headers.iter().find(|(found, _)| found == name).map(|(_, value)| value.clone())
    };
    let death = table.and_then(first_death);
    let died_with = death.and_then(|death| match death.inner().get("routing-keys")? {
        AMQPValue::FieldArray(keys) => keys.as_slice().first().and_then(long_text),
        _ => None,
    });
    let died_at = death.and_then(|death| match death.inner().get("time")? {
        AMQPValue::Timestamp(seconds) => parse_timestamp(*seconds),
        _ => None,
    });
    let rejected_at = header(REJECTED_AT_HEADER).and_then(|at| Time::parse_rfc3339(&at));
    let sent_at = message.properties.timestamp().and_then(parse_timestamp);
    RejectedMessage {
        message_id: message.properties.message_id().as_ref().map(ToString::to_string),
        routing_key: header(ROUTING_KEY_HEADER).or(died_with),
        reason: header(REASON_HEADER).or_else(|| header("x-first-death-reason")),
        at: rejected_at.or(died_at).or(sent_at),
        body: Bytes::copy_from_slice(&message.data),
        headers,
    }
}

/// Copies the properties that the intake reads, except the message ID: the placeholder for a
/// missing ID must not become an idempotency key.
fn without_id(old: &BasicProperties) -> BasicProperties {
    let mut new = BasicProperties::default();
    if let Some(kind) = old.content_type() {
        new = new.with_content_type(kind.clone());
    }
    if let Some(correlation) = old.correlation_id() {
        new = new.with_correlation_id(correlation.clone());
    }
    if let Some(reply_to) = old.reply_to() {
        new = new.with_reply_to(reply_to.clone());
    }
    if let Some(timestamp) = old.timestamp() {
        new = new.with_timestamp(*timestamp);
    }
    new
}

/// Converts an AMQP timestamp, in seconds since the Unix epoch.
fn parse_timestamp(seconds: u64) -> Option<Time> {
    i64::try_from(seconds).ok()?.checked_mul(1_000).map(Time)
}

/// Returns a message's ID, or else a name derived from the hash of its body.
fn name_of(id: Option<&str>, body: &[u8]) -> String {
    if let Some(id) = id.filter(|id| *id != NO_ID) {
        return id.to_owned();
    }
    let digest = hex::encode(Sha256::digest(body));
    format!("sha256:{}", &digest[..BODY_NAME_DIGITS])
}

/// Adds the number of messages already processed to an `Unavailable` error.
fn after(done: usize, fault: BrokerError) -> BrokerError {
    match (done, fault) {
        (1.., BrokerError::Unavailable(why)) => {
            BrokerError::Unavailable(format!("{why}; {done} were already processed"))
        }
        (_, fault) => fault,
    }
}

/// The oldest entry of `x-death`, which the broker writes newest first.
fn first_death(table: &FieldTable) -> Option<&FieldTable> {
    match table.inner().get("x-death")? {
        AMQPValue::FieldArray(deaths) => match deaths.as_slice().last()? {
            AMQPValue::FieldTable(death) => Some(death),
            _ => None,
        },
        _ => None,
    }
}

fn long_text(value: &AMQPValue) -> Option<String> {
    match value {
        AMQPValue::LongString(text) => Some(text.to_string()),
        _ => None,
    }
}
