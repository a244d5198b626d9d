//! Receives the hints that processes broadcast to each other.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;

use crate::ports::{Broker, MessageSource, Topic};

/// Messages that the broker may send ahead, so that a burst needs few round trips.
const PREFETCH: u16 = 500;
/// The delay before a rejected subscription is retried.
const RESUBSCRIBE_DELAY: Duration = Duration::from_secs(30);

/// Calls `receive` with each message of a topic until the handle is dropped. An empty body means
/// that messages may have been missed.
pub(crate) fn listen(
    broker: &Arc<dyn Broker>,
    topic: Topic,
    listener: &str,
    receive: impl Fn(&[u8]) + Send + 'static,
) -> AbortOnDropHandle<()> {
    let broker = broker.clone();
    let source = MessageSource::Control { topic, listener: listener.to_owned() };
    AbortOnDropHandle::new(tokio::spawn(async move {
        let mut warned = false;
        loop {
            match broker.subscribe(source.clone(), PREFETCH).await {
                Ok(mut subscription) => {
                    warned = false;
                    receive(&[]);
                    while let Some(delivery) = subscription.next().await {
                        receive(&delivery.body);
                        delivery.acker.ack().await;
                    }
                }
                Err(error) if !warned => {
                    tracing::warn!(%error, ?topic, "failed to subscribe to broadcasts; retrying");
                    warned = true;
                }
                Err(_) => {}
            }
            tokio::time::sleep(RESUBSCRIBE_DELAY).await;
        }
    }))
}
