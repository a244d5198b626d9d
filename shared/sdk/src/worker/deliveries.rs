//! Receives steps from AMQP queues.
//!
//! A message is acknowledged after its attempt is reported, or when there is nothing to claim.
//! During an API outage, messages stay unacknowledged and the prefetch limit pauses delivery.
//! Attempts survive a broken channel; their redelivered messages find nothing to claim.
//!
//! RabbitMQ 4.3 and later cancel a slow consumer without closing its channel. The worker then
//! subscribes on a new channel and keeps the old one until its messages are acknowledged.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{BoxStream, SelectAll};
use lapin::message::Delivery;
use lapin::options::{
    BasicAckOptions, BasicCancelOptions, BasicConsumeOptions, BasicQosOptions, BasicRejectOptions,
};
use lapin::types::{FieldTable, ShortString};
use lapin::uri::AMQPUri;
use lapin::{Channel, Connection};
use standfast_protocol::amqp::{StepMessage, steps_queue};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::attempt::ReceivedClaim;
use super::{RunningWorker, announce, attempt, cancel_notices, poll};
use crate::amqp::{connect, in_time, short};
use crate::backoff::Backoff;
use crate::client::new_key;
use crate::error::Error;
use crate::http::retry_after;

/// How long the connection is kept for acks after the attempts have ended.
const FINAL_ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// If a queue's consumers are cancelled more often than this, the worker reconnects with backoff.
const CANCEL_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// Consumes all queues until the worker shuts down.
pub(crate) async fn receive(worker: &Arc<RunningWorker>, uri: &AMQPUri) -> Result<(), Error> {
    let Some(announced) = announce::announce_first(worker).await? else { return Ok(()) };
    announce::during(worker, &announced, consume_with_reconnects(worker, uri)).await
}

async fn consume_with_reconnects(worker: &Arc<RunningWorker>, uri: &AMQPUri) -> Result<(), Error> {
    let (mut backoff, mut has_connected) = (Backoff::new(), false);
    loop {
        let open = tokio::select! {
            open = AmqpReceiver::open(worker, uri) => open,
            () = worker.shutdown.drain.cancelled() => return Ok(()),
        };
        has_connected |= open.is_ok();
        let ended = match open {
            Ok(open) => open.deliver(worker, &mut backoff).await,
            Err(error) => Err(error),
        };
        let error = match ended {
            Ok(()) => return Ok(()),
            // A restarted broker may reject logins until its definitions are loaded.
            Err(error @ Error::Setup(_)) if !has_connected => return Err(error),
            Err(error) => error,
        };
        tracing::warn!(%error, "failed to consume from the broker; reconnecting");
        tokio::select! {
            () = tokio::time::sleep(backoff.next_pause(None)) => {}
            () = worker.shutdown.drain.cancelled() => return Ok(()),
        }
    }
}

/// A connection that consumes the worker's queues.
struct AmqpReceiver {
    connection: Connection,
    deliveries: SelectAll<BoxStream<'static, ConsumerEvent>>,
    control: Option<AbortOnDropHandle<()>>,
}

/// One consumer of a queue, with a channel of its own. Each of its messages holds it, since the
/// channel closes with the last holder.
struct QueueConsumer {
    queue: String,
    channel: Channel,
    tag: ShortString,
    /// When the broker cancelled the one before it, if it did.
    replaced: Option<Instant>,
}

/// A delivery, or `None` when the consumer ends.
type ConsumerEvent = (Arc<QueueConsumer>, Option<lapin::Result<Delivery>>);

impl AmqpReceiver {
    async fn open(worker: &RunningWorker, uri: &AMQPUri) -> Result<Self, Error> {
        let connection = connect(uri, &format!("standfast-sdk worker {}", worker.id)).await?;
        let mut deliveries = SelectAll::new();
        for queue in &worker.queues {
            deliveries.push(consume(worker, &connection, queue, None).await?);
        }
        let control =
            cancel_notices::subscribe(&worker.cancel_notices, &connection, &worker.id).await;
        Ok(Self { connection, deliveries, control })
    }

    /// Processes deliveries until shutdown. Any consumer error abandons the connection, because the
    /// other consumers may have stalled.
    async fn deliver(
        mut self,
        worker: &Arc<RunningWorker>,
        backoff: &mut Backoff,
    ) -> Result<(), Error> {
        loop {
            let next = tokio::select! {
                next = self.deliveries.next() => next,
                () = worker.shutdown.drain.cancelled() => break,
            };
            match next {
                Some((source, Some(Ok(delivery)))) => {
                    backoff.reset();
                    spawn_delivery(worker, source, delivery);
                }
                Some((_, Some(Err(error)))) => return Err(error.into()),
                Some((source, None)) => tokio::select! {
                    again = self.consume_again(worker, &source) => again?,
                    () = worker.shutdown.drain.cancelled() => break,
                },
                None => return Ok(()),
            }
        }
        hold_open_for_acks(worker, self.connection, self.control);
        Ok(())
    }

    /// Replaces a consumer that the broker has cancelled.
    async fn consume_again(
        &mut self,
        worker: &RunningWorker,
        ended: &QueueConsumer,
    ) -> Result<(), Error> {
        let queue = &ended.queue;
        let in_a_row = ended.replaced.is_some_and(|before| before.elapsed() < CANCEL_INTERVAL_MIN);
        if in_a_row || !ended.channel.status().connected() {
            return Err(Error::NotPublished(format!("the consumer of `{queue}` was cancelled")));
        }
        tracing::info!(queue, "the broker cancelled the consumer; consuming again");
        // Otherwise RabbitMQ may revive the consumer after a late ack, with no reader attached.
        let cancel = ended.channel.basic_cancel(ended.tag.clone(), BasicCancelOptions::default());
        in_time("cancel", cancel).await?;
        let now = Some(Instant::now());
        self.deliveries.push(consume(worker, &self.connection, queue, now).await?);
        Ok(())
    }
}

/// Consumes a queue over a new channel.
async fn consume(
    worker: &RunningWorker,
    connection: &Connection,
    queue: &str,
    replaced: Option<Instant>,
) -> Result<BoxStream<'static, ConsumerEvent>, Error> {
    let channel = in_time("open a channel", connection.create_channel()).await?;
    let prefetch = u16::try_from(worker.concurrency).unwrap_or(u16::MAX);
    let qos = channel.basic_qos(prefetch, BasicQosOptions::default());
    in_time("set the prefetch", qos).await?;
    let consume = channel.basic_consume(
        short("queue", &steps_queue(queue))?,
        ShortString::default(),
        BasicConsumeOptions::default(),
        FieldTable::default(),
    );
    let consumer = in_time("consume", consume).await?;
    let (queue, tag) = (queue.to_owned(), consumer.tag());
    let source = Arc::new(QueueConsumer { queue, channel, tag, replaced });
    let with_end = consumer.map(Some).chain(futures::stream::iter([None]));
    Ok(with_end.map(move |delivery| (Arc::clone(&source), delivery)).boxed())
}

/// Keeps the connection open for the acks and cancellation notices of running attempts. Other
/// deliveries are requeued when it closes.
fn hold_open_for_acks(
    worker: &Arc<RunningWorker>,
    connection: Connection,
    control: Option<AbortOnDropHandle<()>>,
) {
    let attempts = worker.attempts.clone();
    worker.connections.spawn(async move {
        attempts.wait().await;
        drop(control);
        let close = connection.close(200, ShortString::default());
        drop(tokio::time::timeout(FINAL_ACK_TIMEOUT, close).await);
    });
}

fn spawn_delivery(worker: &Arc<RunningWorker>, source: Arc<QueueConsumer>, delivery: Delivery) {
    let worker_of_attempt = Arc::clone(worker);
    worker
        .attempts
        .spawn(async move { handle_delivery(&worker_of_attempt, &source.queue, delivery).await });
}

async fn handle_delivery(worker: &Arc<RunningWorker>, queue: &str, delivery: Delivery) {
    let message: StepMessage = match serde_json::from_slice(&delivery.data) {
        Ok(message) => message,
        Err(error) => {
            tracing::error!(%error, queue, "dead-lettering an invalid step message");
            let options = BasicRejectOptions { requeue: false };
            if let Err(error) = delivery.acker.reject(options).await {
                tracing::debug!(%error, "could not reject a message");
            }
            return;
        }
    };
    let slot = tokio::select! {
        slot = worker.transport.link.slot() => slot,
        () = worker.shutdown.drain.cancelled() => return,
    };
    let listener = worker.cancel_notices.listen(&message.task, &message.step, message.attempt);
    let is_answered = match claim_with_retry(worker, queue, &message).await {
        DeliveryClaim::Claimed(claim) => {
            let notice = Arc::clone(&listener.heartbeat_now);
            worker.spawn(attempt::start(worker, *claim, Some(slot), notice)).await.unwrap_or(false)
        }
        DeliveryClaim::NothingToClaim => true,
        DeliveryClaim::GaveUp => false,
    };
    if is_answered {
        ack(&delivery).await;
    }
}

enum DeliveryClaim {
    Claimed(Box<ReceivedClaim>),
    NothingToClaim,
    GaveUp,
}

/// Claims a message's step, retrying while the API is unavailable.
async fn claim_with_retry(
    worker: &RunningWorker,
    queue: &str,
    message: &StepMessage,
) -> DeliveryClaim {
    let (mut backoff, key) = (Backoff::new(), new_key());
    let queues = [queue.to_owned()];
    loop {
        let error = match poll::claim(worker, &queues, &key, 0, Some(message.clone())).await {
            Ok(Some(claim)) => return DeliveryClaim::Claimed(Box::new(claim)),
            Ok(None) => return DeliveryClaim::NothingToClaim,
            Err(error) => error,
        };
        if !error.is_passing() {
            worker.fail(error);
            return DeliveryClaim::GaveUp;
        }
        tracing::warn!(%error, queue, "the API is unavailable; retrying the claim");
        tokio::select! {
            () = tokio::time::sleep(backoff.next_pause(retry_after(&error))) => {}
            () = worker.shutdown.drain.cancelled() => return DeliveryClaim::GaveUp,
        }
    }
}

/// Acknowledges a delivery. If the channel has closed, the redelivery is harmless.
async fn ack(delivery: &Delivery) {
    match delivery.acker.ack(BasicAckOptions::default()).await {
        Ok(true) => {}
        Ok(false) | Err(_) => tracing::debug!("could not ack; the message will be redelivered"),
    }
}
