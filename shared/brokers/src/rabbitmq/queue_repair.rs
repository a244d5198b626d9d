//! Detects and repairs queues that an otherwise healthy broker can no longer serve.
//!
//! Killing the broker at the wrong moment can leave a quorum queue that has metadata but no server
//! process, or that never elects a leader. Declaring such a queue succeeds, but consuming from it
//! causes an internal broker error, immediately or after a minute, which closes the whole
//! connection. A suspect queue is therefore retried on a dedicated connection.
//!
//! Step messages are only wake-ups, and dead step messages are only counted, so losing them loses
//! no work. These queues are deleted and redeclared after repeated failures. All other queues hold
//! user submissions and are left to an operator.

use std::time::Duration;

use lapin::options::QueueDeclareOptions;
use lapin::types::FieldTable;
use standfast_ports::{BrokerError, MessageSource};
use tokio::time::{Instant, timeout};

use super::connection::{RabbitConnection, close_connection, open_channel, open_separate};
use super::settings::{CALL_TIMEOUT, RabbitSettings, short_string};
use super::topology;

/// The number of consecutive refusals on dedicated connections before a queue is considered broken.
const REFUSALS_MIN: u32 = 3;
/// The minimum time between the first and the last of those refusals. It gives a broker that has
/// just started, or a cluster that has just lost a node, time to recover.
const REFUSAL_PERIOD_MIN: Duration = Duration::from_secs(10);
/// The upper bound of that period, which doubles after each unsuccessful recreation.
const REFUSAL_PERIOD_MAX: Duration = Duration::from_secs(600);
/// The timeout for subscribing on a dedicated connection. It is four times the normal call timeout,
/// because a timeout is weaker evidence than an error.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// The failure history of one queue.
#[derive(Debug, Default)]
pub(crate) struct QueueFailures {
    is_isolated: bool,
    /// The time of the first of the consecutive refusals.
    since: Option<Instant>,
    refusals: u32,
    /// The number of consecutive recreations.
    recreations: u32,
}

impl QueueFailures {
    /// Makes further attempts use a dedicated connection.
    pub(crate) fn isolate(&mut self) {
        self.is_isolated = true;
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.is_isolated
    }

    /// Returns true if the queue was recreated and still fails.
    pub(crate) fn persists_after_recreation(&self) -> bool {
        self.recreations > 0
    }

    /// Records a refusal on a dedicated connection. Returns true if the queue is now considered
    /// broken.
    pub(crate) fn record_refusal(&mut self, now: Instant) -> bool {
        let since = *self.since.get_or_insert(now);
        self.refusals += 1;
        let doubled = 2_u32.saturating_pow(self.recreations);
        let least = REFUSAL_PERIOD_MIN.saturating_mul(doubled).min(REFUSAL_PERIOD_MAX);
        self.refusals >= REFUSALS_MIN && now.duration_since(since) >= least
    }

    /// Resets the consecutive refusals, for example after a failure unrelated to the queue.
    pub(crate) fn reset_refusals(&mut self) {
        (self.since, self.refusals) = (None, 0);
    }

    /// Counts a recreation and resets the consecutive refusals.
    pub(crate) fn record_recreation(&mut self) {
        self.reset_refusals();
        self.recreations = self.recreations.saturating_add(1);
    }

    /// Ends the isolation after a consumer was created.
    pub(crate) fn record_success(&mut self) {
        self.reset_refusals();
        self.is_isolated = false;
    }

    /// Also resets the recreation count. Called once a consumer has been stable.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }
}

/// Returns true if the queue's messages can safely be lost.
pub(crate) fn is_dispensable(source: &MessageSource) -> bool {
    match source {
        MessageSource::Steps(_) | MessageSource::DeadSteps => true,
        MessageSource::Intake
        | MessageSource::Deferred
        | MessageSource::Trigger(_)
        | MessageSource::External(_)
        | MessageSource::Mailbox
        | MessageSource::Overflow
        | MessageSource::Control { .. } => false,
    }
}

/// Describes what happens to a broken queue, and what an operator can do.
pub(crate) fn advice(source: &MessageSource, queue: &str, failures: &QueueFailures) -> String {
    match source {
        MessageSource::Steps(_) | MessageSource::DeadSteps
            if failures.persists_after_recreation() =>
        {
            format!(
                "recreating it did not help: restart the broker, then run `rabbitmqctl \
                 delete_queue {queue}`; no work will be lost"
            )
        }
        MessageSource::Steps(_) | MessageSource::DeadSteps => {
            "it will be recreated if this continues; no work will be lost".to_owned()
        }
        MessageSource::Intake
        | MessageSource::Deferred
        | MessageSource::Trigger(_)
        | MessageSource::External(_)
        | MessageSource::Mailbox
        | MessageSource::Overflow => format!(
            "it may contain submissions, so it is not recreated automatically: restart the \
             broker; if that does not help, discard them with `rabbitmqctl delete_queue {queue}`"
        ),
        MessageSource::Control { .. } => "restart the broker".to_owned(),
    }
}

/// The result of recreating a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueRecreation {
    Done,
    /// The queue has a consumer, so it works and was left alone.
    NotNeeded,
}

/// Deletes and redeclares a queue, unless it has a consumer by now. Concurrent recreations are
/// safe: the last one leaves a queue behind, cancelled consumers resubscribe, and the sweep
/// republishes the messages that were lost in between.
pub(crate) async fn recreate_queue(
    settings: &RabbitSettings,
    source: &MessageSource,
) -> Result<QueueRecreation, BrokerError> {
    let live = open_separate(settings, "look").await?;
    let served = is_served(&live, &settings.names.source(source)).await;
    close_connection(&live).await;
    if served {
        return Ok(QueueRecreation::NotNeeded);
    }
    let live = open_separate(settings, "renew").await?; // the check may have closed the first one
    let outcome = delete_and_declare(&live, settings, source).await;
    close_connection(&live).await;
    outcome.map(|()| QueueRecreation::Done)
}

/// Deletes and declares twice. When RabbitMQ 3.10 deletes a queue that has no server process, it
/// keeps the server's name and tries to recover that server at the next start, which breaks the
/// queue again. Deleting a healthy queue removes the name too.
async fn delete_and_declare(
    live: &RabbitConnection,
    settings: &RabbitSettings,
    source: &MessageSource,
) -> Result<(), BrokerError> {
    let channel = open_channel(live).await?;
    for _ in 0..2 {
        topology::delete(&channel, &settings.names.source(source)).await?;
        topology::declare(&channel, &settings.names, source).await?;
    }
    Ok(())
}

/// Returns true if the queue has a consumer.
async fn is_served(live: &RabbitConnection, queue: &str) -> bool {
    let look = async {
        let channel = open_channel(live).await.ok()?;
        let options = QueueDeclareOptions { passive: true, ..Default::default() };
        let found =
            channel.queue_declare(short_string(queue).ok()?, options, FieldTable::default());
        Some(found.await.ok()?.consumer_count() > 0)
    };
    timeout(CALL_TIMEOUT, look).await.ok().flatten().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records refusals at these seconds, and returns the first at which the queue is considered
    /// broken.
    fn given_up_at(failures: &mut QueueFailures, seconds: &[u64]) -> Option<u64> {
        let start = Instant::now();
        seconds.iter().copied().find(|at| failures.record_refusal(start + Duration::from_secs(*at)))
    }

    #[test]
    fn a_queue_is_broken_after_the_minimum_refusals_and_period() {
        assert_eq!(given_up_at(&mut QueueFailures::default(), &[0, 1, 2, 3, 9, 10]), Some(10));
        assert_eq!(given_up_at(&mut QueueFailures::default(), &[0, 60, 61]), Some(61));
    }

    #[test]
    fn a_reset_restarts_the_refusal_count() {
        let mut failures = QueueFailures::default();
        assert_eq!(given_up_at(&mut failures, &[0, 60]), None);
        failures.reset_refusals();
        assert_eq!(given_up_at(&mut failures, &[120, 121, 122]), None);
    }

    #[test]
    fn unsuccessful_recreations_back_off_exponentially() {
        let mut failures = QueueFailures::default();
        for least in [10, 20, 40, 80, 160, 320, 600, 600] {
            let seconds: Vec<u64> = (0..=700).collect();
            assert_eq!(given_up_at(&mut failures, &seconds), Some(least));
            failures.record_recreation();
        }
        failures.record_success(); // a short-lived consumer does not reset the backoff
        assert_eq!(given_up_at(&mut failures, &[0, 1, 599]), None);
        failures.reset();
        assert_eq!(given_up_at(&mut failures, &[0, 1, 10]), Some(10));
    }

    #[test]
    fn intake_and_control_queues_are_not_dispensable() {
        let listener = "w".to_owned();
        assert!(
            !is_dispensable(&MessageSource::Intake)
                && !is_dispensable(&MessageSource::Control {
                    topic: standfast_ports::Topic::Results,
                    listener
                })
        );
    }
}
