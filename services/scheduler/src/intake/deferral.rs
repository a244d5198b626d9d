//! Keeps submissions whose step queue is full.
//!
//! Left unacknowledged, they would fill the intake's prefetch and block cancellations and signals.
//! They move to a queue of their own instead, and circulate there until they are accepted.

use std::sync::Arc;

use standfast_engine::ports::{
    BrokerError, BrokerMessage, Delivery, MessageDestination, MessageSource,
};
use standfast_protocol::amqp::{ROUTING_KEY_HEADER, SUBMIT};
use tokio_util::sync::CancellationToken;

use super::rejection::{NO_ID, signed_copy};
use super::{Intake, PUBLISH_TIMEOUT, RETRY_DELAY, header, wait};

/// Holds the `reply_to` property of a deferred message.
const REPLY_TO_HEADER: &str = "standfast-reply-to";
/// Identifies a copy in the overflow queue.
pub(super) const TICKET_HEADER: &str = "standfast-overflow-ticket";

impl Intake {
    /// Subscribes once a queue has had a maximum depth. Other installations need no deferred queue.
    pub(super) async fn consume_deferred(self: Arc<Self>, shutdown: CancellationToken) {
        while !self.engine.queue_settings().await.may_defer {
            if !wait(RETRY_DELAY, &shutdown).await {
                return;
            }
        }
        self.consume(MessageSource::Deferred, shutdown).await;
    }

    /// Moves a message to the end of the deferred queue. An error keeps it where it is.
    pub(super) async fn defer(&self, delivery: &Delivery) -> Result<(), BrokerError> {
        if header(delivery, ROUTING_KEY_HEADER).is_some() {
            tokio::time::sleep(RETRY_DELAY).await; // bounds the rate of circulation
        }
        self.set_aside(delivery, None).await
    }

    /// Publishes a copy that [`restore`] turns back into the message. With a ticket, it goes to the
    /// overflow queue.
    pub(super) async fn set_aside(
        &self,
        delivery: &Delivery,
        ticket: Option<u128>,
    ) -> Result<(), BrokerError> {
        let seal =
            self.seal(delivery).await.map_err(|it| BrokerError::Unavailable(it.to_string()))?;
        let mut copy = signed_copy(delivery, seal.map(|(signature, _)| signature));
        copy.headers.retain(|(name, _)| name != REPLY_TO_HEADER);
        copy.headers
            .extend(delivery.reply_to.clone().map(|queue| (REPLY_TO_HEADER.to_owned(), queue)));
        copy.headers.extend(ticket.map(|it| (TICKET_HEADER.to_owned(), it.to_string())));
        let destination =
            ticket.map_or(MessageDestination::Deferred, |_| MessageDestination::Overflow);
        let copy = BrokerMessage { destination, ..copy };
        self.engine.broker().publish(vec![copy], PUBLISH_TIMEOUT).await.into_iter().collect()
    }
}

/// Restores the properties with which a moved message was published.
pub(super) fn restore(delivery: &mut Delivery) {
    delivery.routing_key = header(delivery, ROUTING_KEY_HEADER).unwrap_or(SUBMIT).to_owned();
    delivery.reply_to = header(delivery, REPLY_TO_HEADER).map(str::to_owned);
    delivery.message_id.take_if(|id| id == NO_ID);
}
