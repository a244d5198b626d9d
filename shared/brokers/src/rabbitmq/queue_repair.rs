//! A queue that the broker can no longer serve, though it serves the connection.
//!
//! A kill at a bad moment can leave a quorum queue whose record is there and whose server is not,
//! or whose server never finds a leader. Declaring such a queue succeeds, consuming it fails
//! within the broker, at once or after a minute, and that error ends the whole connection. So a
//! queue of which this is feared is tried over a connection of its own.
//!
//! Messages of a step queue only wake, and those of dead steps are only counted: what is lost
//! with them comes again. Such a queue is deleted and declared anew once it has been refused
//! often enough. All others hold what people sent, and are left to a person.

use std::time::Duration;

use lapin::options::QueueDeclareOptions;
use lapin::types::FieldTable;
use standfast_engine::ports::{BrokerError, MessageSource};
use tokio::time::{Instant, timeout};

use super::connection::{RabbitConnection, close_connection, open_channel, open_separate};
use super::settings::{CALL_TIMEOUT, RabbitSettings, short_string};
use super::topology;

/// Refusals in a row, over connections of the queue's own, before it is given up.
const REFUSALS_MIN: u32 = 3;
/// The shortest time from the first of them to the last: a broker that has just started, or a
/// cluster that has just lost a node, gets that long to find itself.
const REFUSAL_PERIOD_MIN: Duration = Duration::from_secs(10);
/// The same for a queue that was declared anew again and again to no avail: it doubles each time.
const REFUSAL_PERIOD_MAX: Duration = Duration::from_secs(600);
/// Longest wait for a queue's answer over a connection of its own: four times what a broker
/// under load gets, since silence proves less than an error.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// What is held against one queue.
#[derive(Debug, Default)]
pub(crate) struct QueueFailures {
    is_isolated: bool,
    /// When the first refusal of a row came.
    since: Option<Instant>,
    refusals: u32,
    /// Times that it was declared anew in a row.
    recreations: u32,
}

impl QueueFailures {
    /// From now on the queue is tried over a connection of its own.
    pub(crate) fn isolate(&mut self) {
        self.is_isolated = true;
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.is_isolated
    }

    /// True if it was declared anew and is still not served.
    pub(crate) fn persists_after_recreation(&self) -> bool {
        self.recreations > 0
    }

    /// Notes a refusal over a connection of its own; true if the queue is to be given up.
    pub(crate) fn record_refusal(&mut self, now: Instant) -> bool {
        let since = *self.since.get_or_insert(now);
        self.refusals += 1;
        let doubled = 2_u32.saturating_pow(self.recreations);
        let least = REFUSAL_PERIOD_MIN.saturating_mul(doubled).min(REFUSAL_PERIOD_MAX);
        self.refusals >= REFUSALS_MIN && now.duration_since(since) >= least
    }

    /// Ends the row: something else was in the way.
    pub(crate) fn reset_refusals(&mut self) {
        (self.since, self.refusals) = (None, 0);
    }

    /// Begins a new row after the queue was declared anew.
    pub(crate) fn record_recreation(&mut self) {
        self.reset_refusals();
        self.recreations = self.recreations.saturating_add(1);
    }

    /// Ends it: the broker gave a consumer.
    pub(crate) fn record_success(&mut self) {
        self.reset_refusals();
        self.is_isolated = false;
    }

    /// Forgets also how often it was declared anew: the consumer has lived for a while.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }
}

/// True for a queue whose messages may be lost with it.
pub(crate) fn is_dispensable(source: &MessageSource) -> bool {
    match source {
        MessageSource::Steps(_) | MessageSource::DeadSteps => true,
        MessageSource::Intake
        | MessageSource::Deferred
        | MessageSource::Trigger(_)
        | MessageSource::Control { .. } => false,
    }
}

/// Says what becomes of a queue that is not served, and what a person can do.
pub(crate) fn advice(source: &MessageSource, queue: &str, suspicion: &QueueFailures) -> String {
    match source {
        MessageSource::Steps(_) | MessageSource::DeadSteps
            if suspicion.persists_after_recreation() =>
        {
            format!(
                "recreating it did not help: restart the broker, then run `rabbitmqctl \
                 delete_queue {queue}`; no work will be lost"
            )
        }
        MessageSource::Steps(_) | MessageSource::DeadSteps => {
            "it will be recreated if this continues; no work will be lost".to_owned()
        }
        MessageSource::Intake | MessageSource::Deferred | MessageSource::Trigger(_) => format!(
            "it may contain submissions, so it is not recreated automatically: restart the \
             broker; if that does not help, discard them with `rabbitmqctl delete_queue {queue}`"
        ),
        MessageSource::Control { .. } => "restart the broker".to_owned(),
    }
}

/// What came of declaring a queue anew.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueRecreation {
    Done,
    /// Somebody takes from it, so it is served: nothing was done.
    NotNeeded,
}

/// Deletes a queue and declares it anew, unless somebody takes from it meanwhile. Others may be
/// at the same: whoever comes last leaves a queue behind, consumers that were cancelled come
/// back, and what was published in between is woken again by the sweep.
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
    let live = open_separate(settings, "renew").await?; // the look may have cost the one before
    let outcome = delete_and_declare(&live, settings, source).await;
    close_connection(&live).await;
    outcome.map(|()| QueueRecreation::Done)
}

/// Twice: RabbitMQ 3.10 deletes a queue without a server and keeps that server's name, looks for
/// that one when it starts the next time, and the queue is dead again. A queue that lives takes
/// its name along.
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

/// True if the broker knows a consumer of a queue.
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

    /// Notes refusals at these seconds; gives the first at which the queue is given up.
    fn given_up_at(suspicion: &mut QueueFailures, seconds: &[u64]) -> Option<u64> {
        let start = Instant::now();
        seconds
            .iter()
            .copied()
            .find(|at| suspicion.record_refusal(start + Duration::from_secs(*at)))
    }

    #[test]
    fn a_queue_is_given_up_after_some_refusals_over_some_time() {
        assert_eq!(given_up_at(&mut QueueFailures::default(), &[0, 1, 2, 3, 9, 10]), Some(10));
        assert_eq!(given_up_at(&mut QueueFailures::default(), &[0, 60, 61]), Some(61));
    }

    #[test]
    fn a_row_that_was_interrupted_begins_anew() {
        let mut suspicion = QueueFailures::default();
        assert_eq!(given_up_at(&mut suspicion, &[0, 60]), None);
        suspicion.reset_refusals();
        assert_eq!(given_up_at(&mut suspicion, &[120, 121, 122]), None);
    }

    #[test]
    fn what_does_not_help_is_done_ever_more_seldom() {
        let mut suspicion = QueueFailures::default();
        for least in [10, 20, 40, 80, 160, 320, 600, 600] {
            let seconds: Vec<u64> = (0..=700).collect();
            assert_eq!(given_up_at(&mut suspicion, &seconds), Some(least));
            suspicion.record_recreation();
        }
        suspicion.record_success(); // a consumer that ends at once is no better
        assert_eq!(given_up_at(&mut suspicion, &[0, 1, 599]), None);
        suspicion.reset();
        assert_eq!(given_up_at(&mut suspicion, &[0, 1, 10]), Some(10));
    }

    #[test]
    fn only_what_wakes_or_counts_is_dispensable() {
        let listener = "w".to_owned();
        assert!(
            !is_dispensable(&MessageSource::Intake)
                && !is_dispensable(&MessageSource::Control {
                    topic: standfast_engine::ports::Topic::Results,
                    listener
                })
        );
    }
}
