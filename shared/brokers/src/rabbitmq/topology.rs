//! Declares queues and exchanges, and explains conflicts with existing ones.
//!
//! ```text
//! exchange standfast ── submit, signal, stop ──▶ standfast.intake
//!                                                      │ dead-lettered
//!                                                      ▼
//! standfast.steps.QUEUE ── dead ──▶ exchange standfast.dead
//!                                       │ steps       │ rejected
//!                                       ▼             ▼
//!                           standfast.dead.steps   standfast.rejected
//!
//! exchange standfast ── signal ──▶ standfast.mailbox, which one scheduler reads in order
//! exchanges of other services ──▶ standfast.trigger.NAME
//! standfast.deferred: submissions waiting for capacity in a step queue
//! standfast.overflow: messages waiting for room in a mailbox
//!
//! exchange standfast.control ── fanout ──▶ standfast.control.LISTENER.N, one per process
//! exchanges standfast.referrals and standfast.results: fanout, like standfast.control
//! exchange standfast.events ── hold.opened.KIND, task.completed.KIND, … ──▶ external queues
//! ```
//!
//! Except for control and lock queues, all queues declared here are durable quorum queues.
//! Dead-lettering is at-least-once, which requires `x-overflow=reject-publish` in addition to the
//! strategy. Length limits and timeouts are left to policies, because the arguments of an existing
//! queue cannot be changed. Only two functions delete queues: [`remove`], for temporary prefixes,
//! and [`delete`], for a deleted trigger's queue or a broken queue whose messages are dispensable.

use std::time::Duration;

use lapin::options::{
    ExchangeDeclareOptions, ExchangeDeleteOptions, QueueBindOptions, QueueDeclareOptions,
    QueueDeleteOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Channel, Consumer, ErrorKind, ExchangeKind};
use standfast_domain::ids::Queue;
use standfast_ports::{Binding, BrokerError, MessageSource, QueueDepth, Topic};
use tokio::time::timeout;

use super::settings::{BrokerNames, CALL_TIMEOUT, short_string};

/// The number of deliveries after which a message is dead-lettered. A message that crashes its
/// consumer this often will do so again. RabbitMQ 4 has the same default and earlier versions have
/// none, so an explicit limit makes all versions behave alike.
pub const DELIVERY_LIMIT: i32 = 20;

/// The delivery limit of queues without a dead-letter exchange, where reaching it would lose the
/// message. Every listing counts as a delivery, so the limit is set out of reach. Without the
/// argument, RabbitMQ 4 would drop a message after twenty listings.
const DELIVERY_LIMIT_KEPT: i32 = 1_000_000_000;

/// The routing keys that other services publish with.
pub(crate) const INTAKE_KEYS: [&str; 5] =
    ["submit", "signal", "stop", "trigger", "source.announce"];

/// Routing keys of the dead-letter exchange.
const DEAD_STEPS_KEY: &str = "steps";
const DEAD_INTAKE_KEY: &str = "rejected";

/// The timeout for deleting a queue. RabbitMQ waits five seconds for the queue's server process,
/// and then proceeds without it.
const DELETE_TIMEOUT: Duration = Duration::from_secs(20);

/// The maximum length of a listener's control queue; the oldest messages are dropped first. A hung
/// process must not fill the broker, and its heartbeats make up for missed messages.
const CONTROL_MESSAGES_MAX: i32 = 10_000;

/// Declares the exchanges and queues that a source needs. Idempotent.
pub(crate) async fn declare(
    channel: &Channel,
    names: &BrokerNames,
    source: &MessageSource,
) -> Result<(), BrokerError> {
    declare_base(channel, names).await?;
    Ok(declare_own(channel, names, source).await?)
}

/// Declares a source's own queue, without the shared topology.
pub(crate) async fn declare_own(
    channel: &Channel,
    names: &BrokerNames,
    source: &MessageSource,
) -> Result<(), TopologyError> {
    match source {
        MessageSource::Steps(queue) => declare_steps(channel, names, queue).await,
        // These messages wait while a step queue is full, which must not exhaust the delivery
        // limit.
        MessageSource::Deferred | MessageSource::Overflow | MessageSource::Trigger(_) => {
            declare_queue(channel, &names.source(source), retained_arguments()?).await
        }
        MessageSource::Intake
        | MessageSource::Mailbox
        | MessageSource::External(_)
        | MessageSource::DeadSteps
        | MessageSource::Control { .. } => Ok(()),
    }
}

/// Declares a trigger's queue and binds it to an existing exchange.
pub(crate) async fn bind_trigger(
    channel: &Channel,
    queue: &str,
    Binding { exchange, routing_key }: Binding<'_>,
) -> Result<(), TopologyError> {
    let options = ExchangeDeclareOptions { passive: true, ..Default::default() };
    let (name, kind) = (short_string(exchange)?, ExchangeKind::Topic);
    let exists =
        timeout(CALL_TIMEOUT, channel.exchange_declare(name, kind, options, FieldTable::default()));
    if let Ok(Err(error)) = exists.await
        && has_code(&error, 404)
    {
        let message = format!("exchange `{exchange}` does not exist in this virtual host");
        return Err(BrokerError::Topology(message).into());
    }
    declare_queue(channel, queue, retained_arguments()?).await?;
    bind(channel, queue, exchange, routing_key).await
}

/// Returns the numbers of ready messages and consumers. A missing queue closes the channel.
pub(crate) async fn depth(
    channel: &Channel,
    queue: &str,
) -> Result<Option<QueueDepth>, BrokerError> {
    let options = QueueDeclareOptions { passive: true, ..Default::default() };
    let count = channel.queue_declare(short_string(queue)?, options, FieldTable::default());
    match timeout(CALL_TIMEOUT, count).await {
        Ok(Ok(found)) => Ok(Some(QueueDepth {
            ready: found.message_count().into(),
            consumers: found.consumer_count().into(),
        })),
        Ok(Err(error)) if has_code(&error, 404) => Ok(None),
        Ok(Err(error)) => Err(explain(&format!("queue `{queue}`"), &error).into()),
        Err(_) => Err(BrokerError::Unavailable("timed out counting messages".to_owned())),
    }
}

/// Takes a lock until the returned consumer or its channel ends. If another connection has it, this
/// closes the channel and returns `None`.
pub(crate) async fn try_lock(
    channel: &Channel,
    queue: &str,
) -> Result<Option<Consumer>, BrokerError> {
    let options = QueueDeclareOptions { exclusive: true, auto_delete: true, ..Default::default() };
    let (name, arguments) = (short_string(queue)?, table([("x-queue-type", text("classic"))])?);
    let lock = async {
        match channel.queue_declare(name.clone(), options, arguments).await {
            Err(error) if has_code(&error, 405) => return Ok(None),
            declared => declared?,
        };
        channel
            .basic_consume(name, "".into(), Default::default(), FieldTable::default())
            .await
            .map(Some)
    };
    Ok(call_with_timeout(&format!("queue `{queue}`"), lock).await?)
}

pub(crate) fn has_code(error: &lapin::Error, code: u16) -> bool {
    matches!(error.kind(), ErrorKind::ProtocolError(fault) if fault.get_id() == code)
}

/// Removes a binding of a trigger's queue.
pub(crate) async fn unbind_trigger(
    channel: &Channel,
    queue: &str,
    Binding { exchange, routing_key }: Binding<'_>,
) -> Result<(), TopologyError> {
    let (name, exchange, key) =
        (short_string(queue)?, short_string(exchange)?, short_string(routing_key)?);
    let call = channel.queue_unbind(name, exchange, key, FieldTable::default());
    call_with_timeout(&format!("binding of `{queue}`"), call).await
}

/// Deletes a queue and its messages. A missing queue is not an error.
pub(crate) async fn delete(channel: &Channel, queue: &str) -> Result<(), TopologyError> {
    let call = channel.queue_delete(short_string(queue)?, QueueDeleteOptions::default());
    match timeout(DELETE_TIMEOUT, call).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(explain(&format!("queue `{queue}`"), &error)),
        Err(_) => Err(TopologyError::Unanswered(format!("timed out deleting queue `{queue}`"))),
    }
}

/// Why a topology operation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TopologyError {
    /// The broker had an internal error (541), which closes the connection.
    Internal(String),
    /// The operation timed out.
    Unanswered(String),
    Other(BrokerError),
}

impl From<BrokerError> for TopologyError {
    fn from(error: BrokerError) -> Self {
        Self::Other(error)
    }
}

impl From<TopologyError> for BrokerError {
    fn from(fault: TopologyError) -> Self {
        match fault {
            TopologyError::Internal(text) | TopologyError::Unanswered(text) => {
                Self::Unavailable(text)
            }
            TopologyError::Other(error) => error,
        }
    }
}

/// Deletes everything under a prefix: the common queues and exchanges, and these step queues.
pub(crate) async fn remove(
    channel: &Channel,
    names: &BrokerNames,
    queues: &[Queue],
) -> Result<(), BrokerError> {
    let unavailable = |error: lapin::Error| BrokerError::Unavailable(error.to_string());
    let steps = queues.iter().map(|queue| names.steps(queue));
    for queue in steps.chain([
        names.intake(),
        names.rejected(),
        names.dead_steps(),
        names.source(&MessageSource::Deferred),
        names.source(&MessageSource::Mailbox),
        names.source(&MessageSource::Overflow),
    ]) {
        let delete = channel.queue_delete(short_string(queue)?, QueueDeleteOptions::default());
        delete.await.map_err(unavailable)?;
    }
    let exchanges = [names.exchange(), names.dead_exchange(), names.events_exchange()];
    for exchange in exchanges.into_iter().chain(Topic::ALL.map(|it| names.broadcast_exchange(it))) {
        let delete =
            channel.exchange_delete(short_string(exchange)?, ExchangeDeleteOptions::default());
        delete.await.map_err(unavailable)?;
    }
    Ok(())
}

/// Declares the exchanges and queues that do not depend on a step queue.
pub(crate) async fn declare_base(
    channel: &Channel,
    names: &BrokerNames,
) -> Result<(), TopologyError> {
    let (exchange, dead) = (names.exchange(), names.dead_exchange());
    declare_exchange(channel, &exchange, ExchangeKind::Direct).await?;
    declare_exchange(channel, &dead, ExchangeKind::Direct).await?;
    declare_control(channel, &names.control_exchange()).await?;
    declare_exchange(channel, &names.events_exchange(), ExchangeKind::Topic).await?;
    declare_queue(channel, &names.rejected(), retained_arguments()?).await?;
    bind(channel, &names.rejected(), &dead, DEAD_INTAKE_KEY).await?;
    declare_queue(channel, &names.dead_steps(), retained_arguments()?).await?;
    bind(channel, &names.dead_steps(), &dead, DEAD_STEPS_KEY).await?;
    // Bound first: the intake skips the signals that it expects to be in this queue too.
    let mailbox = names.source(&MessageSource::Mailbox);
    declare_queue(channel, &mailbox, retained_arguments()?).await?;
    bind(channel, &mailbox, &exchange, "signal").await?;
    declare_queue(channel, &names.intake(), dead_letter_arguments(&dead, DEAD_INTAKE_KEY)?).await?;
    for key in INTAKE_KEYS {
        bind(channel, &names.intake(), &exchange, key).await?;
    }
    Ok(())
}

/// Declares a fanout exchange for broadcasts.
pub(crate) async fn declare_control(channel: &Channel, exchange: &str) -> Result<(), BrokerError> {
    Ok(declare_exchange(channel, exchange, ExchangeKind::Fanout).await?)
}

/// Declares a listener's exclusive queue, which is deleted with its connection or its consumer.
pub(crate) async fn declare_listener(
    channel: &Channel,
    exchange: &str,
    queue: &str,
) -> Result<(), BrokerError> {
    declare_control(channel, exchange).await?;
    let options = QueueDeclareOptions { exclusive: true, auto_delete: true, ..Default::default() };
    let arguments = table([
        ("x-queue-type", text("classic")), // the only type that can be exclusive
        ("x-max-length", AMQPValue::LongInt(CONTROL_MESSAGES_MAX)),
        ("x-overflow", text("drop-head")),
    ])?;
    let call = channel.queue_declare(short_string(queue)?, options, arguments);
    call_with_timeout(&format!("queue `{queue}`"), call).await?;
    Ok(bind(channel, queue, exchange, "").await?)
}

async fn declare_steps(
    channel: &Channel,
    names: &BrokerNames,
    queue: &Queue,
) -> Result<(), TopologyError> {
    let arguments = dead_letter_arguments(&names.dead_exchange(), DEAD_STEPS_KEY)?;
    declare_queue(channel, &names.steps(queue), arguments).await
}

/// Returns the arguments of a queue that dead-letters messages to the exchange `dead` with `key`
/// after [`DELIVERY_LIMIT`] deliveries.
fn dead_letter_arguments(dead: &str, key: &str) -> Result<FieldTable, BrokerError> {
    table([
        ("x-queue-type", text("quorum")),
        ("x-delivery-limit", AMQPValue::LongInt(DELIVERY_LIMIT)),
        ("x-dead-letter-exchange", text(dead)),
        ("x-dead-letter-routing-key", text(key)),
        ("x-dead-letter-strategy", text("at-least-once")),
        ("x-overflow", text("reject-publish")),
    ])
}

/// Returns the arguments of a queue that retains its messages until they are consumed.
fn retained_arguments() -> Result<FieldTable, BrokerError> {
    table([
        ("x-queue-type", text("quorum")),
        ("x-delivery-limit", AMQPValue::LongInt(DELIVERY_LIMIT_KEPT)),
    ])
}

fn text(value: &str) -> AMQPValue {
    AMQPValue::LongString(value.into())
}

fn table<const N: usize>(entries: [(&str, AMQPValue); N]) -> Result<FieldTable, BrokerError> {
    let mut table = FieldTable::default();
    for (name, value) in entries {
        table.insert(short_string(name)?, value);
    }
    Ok(table)
}

async fn declare_exchange(
    channel: &Channel,
    name: &str,
    kind: ExchangeKind,
) -> Result<(), TopologyError> {
    let options = ExchangeDeclareOptions { durable: true, ..Default::default() };
    let name = short_string(name)?;
    let call = channel.exchange_declare(name, kind, options, FieldTable::default());
    call_with_timeout("exchange", call).await
}

async fn declare_queue(
    channel: &Channel,
    name: &str,
    arguments: FieldTable,
) -> Result<(), TopologyError> {
    let options = QueueDeclareOptions { durable: true, ..Default::default() };
    let call = channel.queue_declare(short_string(name)?, options, arguments);
    call_with_timeout(&format!("queue `{name}`"), call).await.map(|_| ())
}

async fn bind(
    channel: &Channel,
    queue: &str,
    exchange: &str,
    key: &str,
) -> Result<(), TopologyError> {
    let (name, options) = (short_string(queue)?, QueueBindOptions::default());
    let call = channel.queue_bind(
        name,
        short_string(exchange)?,
        short_string(key)?,
        options,
        FieldTable::default(),
    );
    call_with_timeout(&format!("binding of `{queue}`"), call).await
}

async fn call_with_timeout<T>(
    what: &str,
    call: impl Future<Output = lapin::Result<T>>,
) -> Result<T, TopologyError> {
    match timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(explain(what, &error)),
        Err(_) => Err(TopologyError::Unanswered(format!("timed out declaring the {what}"))),
    }
}

/// Classifies an error as a topology conflict, a broken queue or an unavailable broker.
pub(crate) fn explain(what: &str, error: &lapin::Error) -> TopologyError {
    let unavailable = || TopologyError::Other(BrokerError::Unavailable(error.to_string()));
    let ErrorKind::ProtocolError(fault) = error.kind() else { return unavailable() };
    let said = fault.get_message().as_str();
    let topology = match fault.get_id() {
        541 => {
            return TopologyError::Internal(format!(
                "the broker reported an internal error for the {what} ({said})"
            ));
        }
        406 if is_limit_reached(said) => {
            format!("the {what} exceeds a broker limit; raise the limit ({said})")
        }
        406 => explain_mismatch(what, said),
        405 => format!(
            "the {what} is exclusive to another connection; delete it or set another prefix \
             ({said})"
        ),
        403 => format!(
            "no permission to declare the {what}; grant the user `configure`, `write` and `read` \
             on the prefix ({said})"
        ),
        _ => return unavailable(),
    };
    TopologyError::Other(BrokerError::Topology(topology))
}

/// Returns true if a broker error reports a limit on queues, exchanges or connections. Such
/// messages end like `queue limit in vhost '/' (100) is reached`.
pub(crate) fn is_limit_reached(said: &str) -> bool {
    said.contains("limit") && said.ends_with("is reached")
}

/// Parses a RabbitMQ error, such as `inequivalent arg 'x-overflow' for queue 'q' in vhost
/// '/': received the value 'reject-publish' of type 'longstr' but current is none`.
fn explain_mismatch(what: &str, said: &str) -> String {
    let advice = "delete it when it is empty, or set another prefix";
    let parsed = (|| {
        let (argument, rest) = said.split_once("inequivalent arg '")?.1.split_once("' for ")?;
        let (kind, rest) = rest.split_once(" '")?;
        let (name, rest) = rest.split_once("' in vhost ")?;
        let (wanted, found) = rest.split_once("received ")?.1.split_once(" but current is ")?;
        Some((argument, kind, name, value(wanted), value(found)))
    })();
    match parsed {
        Some((argument, kind, name, wanted, found)) => format!(
            "the {kind} `{name}` exists with a different `{argument}`: expected {wanted}, found \
             {found}; {advice}"
        ),
        None => format!("the {what} exists with different arguments ({said}); {advice}"),
    }
}

/// Shortens `the value 'quorum' of type 'longstr'` to `quorum`.
fn value(said: &str) -> &str {
    let said = said.strip_prefix("the value ").unwrap_or(said);
    let said = said.split("' of type").next().unwrap_or(said);
    said.trim_matches('\'')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mismatch_names_the_argument_and_both_values() {
        let said = "PRECONDITION_FAILED - inequivalent arg 'x-message-ttl' for queue 'a.steps.q' \
                    in vhost '/': received none but current is the value '5000' of type 'long'";
        assert_eq!(
            explain_mismatch("queue `a.steps.q`", said),
            "the queue `a.steps.q` exists with a different `x-message-ttl`: expected none, found \
             5000; delete it when it is empty, or set another prefix"
        );
        let said = "PRECONDITION_FAILED - inequivalent arg 'type' for exchange 'a' in vhost '/': \
                    received 'direct' but current is 'topic'";
        assert!(explain_mismatch("exchange", said).starts_with(
            "the exchange `a` exists with a different `type`: expected direct, found topic"
        ));
    }

    #[test]
    fn a_reached_limit_is_not_a_mismatch() {
        let limit = "PRECONDITION_FAILED - cannot declare queue 'q': queue limit in vhost '/' (1) \
                     is reached";
        assert!(is_limit_reached(limit));
        assert!(!is_limit_reached(
            "PRECONDITION_FAILED - inequivalent arg 'x-delivery-limit' for queue"
        ));
    }

    #[test]
    fn an_unrecognized_error_message_is_preserved() {
        let text = explain_mismatch("queue `q`", "PRECONDITION_FAILED - something else");
        assert!(text.contains("queue `q`") && text.contains("something else"), "{text}");
    }
}
