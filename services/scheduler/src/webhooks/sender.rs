//! Sends the deliveries of one webhook. Each webhook has its own queue and concurrency, so a slow
//! receiver delays only itself.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use standfast_engine::{DeliveryOutcome, Engine, EngineError};

use super::request::WebhookClient;

/// Queued index entries, about 2 MB. The rest wait in the store.
const QUEUED_MAX: usize = 10_000;
/// Concurrency starts here, grows by one with each success and halves with each failure. Hanging
/// receivers therefore hold few sockets.
const CONCURRENCY_START: usize = 16;
const CONCURRENCY_MIN: usize = 4;
const CONCURRENCY_MAX: usize = 128;
/// How long a `Retry-After` can pause the webhook's other deliveries.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long the concurrency and failure streak of an idle webhook are remembered.
const IDLE_MAX: Duration = Duration::from_secs(5 * 60);

pub(super) struct Sender {
    engine: Engine,
    client: Arc<WebhookClient>,
    state: Mutex<State>,
}

/// Times are readings of the monotonic clock.
#[derive(Default)]
struct State {
    queue: VecDeque<String>,
    /// The entries that are queued, in flight or unreadable.
    known: BTreeSet<String>,
    in_flight: usize,
    concurrency: usize,
    /// Consecutive failures.
    streak: u32,
    paused_until: Duration,
    active_at: Duration,
}

impl State {
    fn record(&mut self, outcome: &DeliveryOutcome, now: Duration) {
        let DeliveryOutcome::Failed { retry_after, .. } = outcome else {
            (self.streak, self.concurrency) = (0, CONCURRENCY_MAX.min(self.concurrency + 1));
            return;
        };
        self.streak = self.streak.saturating_add(1);
        self.concurrency = CONCURRENCY_MIN.max(self.concurrency / 2);
        let pause = retry_after.unwrap_or_default().to_std().min(PAUSE_MAX);
        self.paused_until = self.paused_until.max(now + pause);
    }
}

impl Sender {
    pub fn new(engine: Engine, client: Arc<WebhookClient>) -> Arc<Self> {
        let state = Mutex::new(State { concurrency: CONCURRENCY_START, ..State::default() });
        Arc::new(Self { engine, client, state })
    }

    /// Queues an index entry. Returns false if it is already known or the queue is full.
    pub fn offer(&self, member: String) -> bool {
        let mut state = self.state();
        let is_accepted = state.queue.len() < QUEUED_MAX && state.known.insert(member.clone());
        if is_accepted {
            state.queue.push_back(member);
        }
        is_accepted
    }

    /// Starts as many queued deliveries as the concurrency allows.
    pub fn dispatch(self: &Arc<Self>) {
        let (now, mut state) = (self.now(), self.state());
        while now >= state.paused_until
            && state.in_flight < state.concurrency
            && let Some(member) = state.queue.pop_front()
        {
            (state.in_flight, state.active_at) = (state.in_flight + 1, now);
            tokio::spawn(self.clone().run(member));
        }
    }

    /// Forgets the queued entries. They remain in the store.
    pub fn clear(&self) {
        let mut state = self.state();
        while let Some(member) = state.queue.pop_front() {
            state.known.remove(&member);
        }
    }

    pub fn is_unused(&self) -> bool {
        let state = self.state();
        state.known.is_empty() && self.now().saturating_sub(state.active_at) > IDLE_MAX
    }

    async fn run(self: Arc<Self>, member: String) {
        let result = self.deliver(&member).await;
        self.state().in_flight -= 1;
        match result {
            Ok(()) => {
                self.state().known.remove(&member);
            }
            Err(error) if error.is_outage() => {
                self.state().known.remove(&member);
                self.clear(); // their results could not be stored either
            }
            // It stays known, so it is not sent or logged again until the next start.
            Err(error) => {
                tracing::error!(entry = member, %error, "skipped an unreadable webhook delivery");
            }
        }
        self.dispatch();
    }

    /// If the outcome cannot be stored, the delivery is sent again with the same ID.
    async fn deliver(&self, member: &str) -> Result<(), EngineError> {
        let Some(delivery) = self.engine.due_delivery(member).await? else { return Ok(()) };
        let outcome = self.client.send(&delivery).await;
        let streak = self.state().streak;
        self.state().record(&outcome, self.now());
        self.engine.settle_delivery(&delivery, outcome, streak).await
    }

    fn now(&self) -> Duration {
        self.engine.clock().monotonic()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use standfast_domain::time::Span;

    use super::*;

    fn failure(retry_after: Option<u64>) -> DeliveryOutcome {
        let retry_after = retry_after.map(Span::from_secs);
        DeliveryOutcome::Failed { message: String::new(), retry_after }
    }

    #[test]
    fn concurrency_follows_the_health_of_the_receiver() {
        let mut state = State { concurrency: CONCURRENCY_START, ..State::default() };
        (0..10).for_each(|_| state.record(&failure(None), Duration::ZERO));
        assert_eq!((state.concurrency, state.streak), (CONCURRENCY_MIN, 10));
        (0..200).for_each(|_| state.record(&DeliveryOutcome::Delivered, Duration::ZERO));
        assert_eq!((state.concurrency, state.streak), (CONCURRENCY_MAX, 0));
    }

    #[test]
    fn retry_after_pauses_the_webhook_for_at_most_a_minute() {
        let mut state = State::default();
        for (retry_after, until) in [(None, 0), (Some(30), 30), (Some(1), 30), (Some(999), 60)] {
            state.record(&failure(retry_after), Duration::ZERO);
            assert_eq!(state.paused_until, Duration::from_secs(until));
        }
    }
}
