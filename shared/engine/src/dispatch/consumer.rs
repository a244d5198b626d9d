//! One worker's subscriptions to one queue.
//!
//! A prefetched message is unavailable to other workers, so the prefetch equals the worker's
//! concurrency. With very short attempts, the round trip to the broker would leave slots empty, so
//! a second subscription keeps a reserve. It is cancelled as soon as attempts get longer.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use standfast_domain::ids::Queue;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::Engine;
use crate::ports::{BrokerError, Delivery, MessageSource, Subscription};

/// The minimum interval between two measurements of the attempt rate.
const ADJUST_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Attempts count as short once each slot finishes this many per second.
const SHORT_ATTEMPTS_PER_SECOND: u64 = 20;
/// Attempts count as long again below this rate per slot. The hysteresis prevents flapping, because
/// requeueing a reserve's messages costs the broker more than keeping the reserve.
const LONG_ATTEMPTS_PER_SECOND: u64 = 4;
/// The initial delay before a new reserve after one had its messages requeued. It doubles each
/// time, and resets after a reserve that lasted `COOLDOWN_MAX`. A quorum queue counts each requeue
/// as a delivery and dead-letters a message after twenty, so alternating short and long attempts
/// must not exhaust that limit.
const COOLDOWN_MIN: Duration = Duration::from_secs(1);
const COOLDOWN_MAX: Duration = Duration::from_secs(60);
/// The minimum prefetch of a reserve: enough for short attempts during a round trip to the broker.
const RESERVE_MIN: u16 = 200;
/// The delay before a rejected subscription is retried.
const SUBSCRIBE_RETRY_DELAY: Duration = Duration::from_secs(30);

type PendingSubscription = JoinHandle<Result<Box<dyn Subscription>, BrokerError>>;

/// The subscription that lasts as long as the consumer.
enum MainSubscription {
    Opening(AbortOnDropHandle<Box<dyn Subscription>>),
    Open(Box<dyn Subscription>),
}

impl MainSubscription {
    fn open(engine: Engine, queue: Queue, prefetch: u16) -> Self {
        Self::Opening(AbortOnDropHandle::new(tokio::spawn(async move {
            loop {
                match engine.broker().subscribe(MessageSource::Steps(queue.clone()), prefetch).await
                {
                    Ok(subscription) => return subscription,
                    Err(error) => tracing::warn!(%queue, %error, "failed to subscribe; retrying"),
                }
                tokio::time::sleep(SUBSCRIBE_RETRY_DELAY).await;
            }
        })))
    }

    async fn next(&mut self) -> Option<Delivery> {
        loop {
            match self {
                Self::Opening(opening) => *self = Self::Open(opening.await.ok()?),
                Self::Open(subscription) => return subscription.next().await,
            }
        }
    }
}

/// The subscriptions that can deliver the next message.
struct DeliverySources {
    main: MainSubscription,
    reserve: Option<Box<dyn Subscription>>,
    opening: Option<PendingSubscription>,
}

impl DeliverySources {
    /// Waits for the next message. Cancel safe. The broker delivers to a reserve as soon as it
    /// opens, so this also polls a reserve that opens during the wait.
    async fn next(&mut self) -> Option<Delivery> {
        loop {
            let Self { main, reserve, opening } = self;
            let of_reserve = async {
                match reserve {
                    Some(reserve) => reserve.next().await,
                    None => std::future::pending().await,
                }
            };
            let opened = async {
                match opening {
                    Some(opening) => await_subscription(opening).await,
                    None => std::future::pending().await,
                }
            };
            let opened = tokio::select! {
                biased;
                delivery = main.next() => return delivery,
                Some(delivery) = of_reserve => return Some(delivery),
                opened = opened => opened,
            };
            self.opening = None;
            self.reserve = opened;
        }
    }

    /// Returns whether a reserve is open or opening.
    fn has_reserve(&self) -> bool {
        self.reserve.is_some() || self.opening.is_some()
    }
}

/// Exponential backoff between reserves.
struct ReserveCooldown {
    delays: ExponentialBackoff,
    until: Option<Instant>,
    /// When the last reserve was requested.
    started_at: Option<Instant>,
}

impl ReserveCooldown {
    fn new() -> Self {
        let delays = ExponentialBuilder::new()
            .with_min_delay(COOLDOWN_MIN)
            .with_max_delay(COOLDOWN_MAX)
            .without_max_times()
            .build();
        Self { delays, until: None, started_at: None }
    }

    fn has_elapsed(&self, now: Instant) -> bool {
        self.until.is_none_or(|until| until <= now)
    }

    fn start(&mut self, now: Instant) {
        self.started_at = Some(now);
    }

    fn extend(&mut self, now: Instant) {
        let lasted = self.started_at.take().map_or(Duration::ZERO, |began| now - began);
        if lasted >= COOLDOWN_MAX {
            *self = Self::new();
        }
        self.until = Some(now + self.delays.next().unwrap_or(COOLDOWN_MAX));
    }
}

/// The subscriptions to one queue.
pub(crate) struct QueueConsumer {
    engine: Engine,
    queue: Queue,
    concurrency: u16,
    sources: DeliverySources,
    /// The previous reserve. It is cancelled, but its deliveries can still be acknowledged.
    retired: Option<Box<dyn Subscription>>,
    ended: u64,
    adjusted_at: Instant,
    cooldown: ReserveCooldown,
}

impl QueueConsumer {
    /// Creates a consumer. Without `main`, it subscribes in the background.
    pub(crate) fn new(
        engine: Engine,
        queue: Queue,
        concurrency: u16,
        main: Option<Box<dyn Subscription>>,
    ) -> Self {
        let open = || MainSubscription::open(engine.clone(), queue.clone(), concurrency);
        let main = main.map_or_else(open, MainSubscription::Open);
        Self {
            engine,
            queue,
            concurrency,
            sources: DeliverySources { main, reserve: None, opening: None },
            retired: None,
            ended: 0,
            adjusted_at: Instant::now(),
            cooldown: ReserveCooldown::new(),
        }
    }

    /// Waits for the next message. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Delivery> {
        self.sources.next().await
    }

    /// Returns whether the main subscription is active on the broker.
    pub(crate) fn subscribed(&self) -> bool {
        matches!(&self.sources.main, MainSubscription::Open(main) if main.is_subscribed())
    }

    /// Opens or cancels the reserve according to the attempt rate. `ended` is the total number of
    /// the queue's attempts that have ended.
    pub(crate) async fn adjust_reserve(&mut self, ended: u64) {
        let elapsed = self.adjusted_at.elapsed();
        if elapsed < ADJUST_INTERVAL_MIN {
            return;
        }
        let doubled = self.sources.has_reserve();
        let short = are_attempts_short(ended - self.ended, elapsed, self.concurrency, doubled);
        (self.ended, self.adjusted_at) = (ended, Instant::now());
        if !short {
            return self.end_reserve().await;
        }
        if !doubled && self.subscribed() && self.cooldown.has_elapsed(self.adjusted_at) {
            self.cooldown.start(self.adjusted_at);
            let (engine, queue) = (self.engine.clone(), self.queue.clone());
            let prefetch = reserve_size(self.concurrency);
            self.sources.opening = Some(tokio::spawn(async move {
                engine.broker().subscribe(MessageSource::Steps(queue), prefetch).await
            }));
        }
    }

    /// Cancels the reserve, which requeues its prefetched messages. Those already delivered can be
    /// acknowledged until the next reserve is cancelled. After that, they are requeued and cause a
    /// harmless spurious wake.
    async fn end_reserve(&mut self) {
        let Some(mut reserve) = self.sources.reserve.take() else { return };
        if reserve.cancel().await > 0 {
            self.cooldown.extend(self.adjusted_at);
        }
        if let Some(mut older) = self.retired.replace(reserve) {
            older.close().await;
        }
    }

    /// Cancels all subscriptions, which requeues their prefetched messages. Returns them, so that
    /// the caller can close them once their deliveries are acknowledged.
    pub(crate) async fn stop(self) -> Vec<Box<dyn Subscription>> {
        let DeliverySources { main, mut reserve, opening } = self.sources;
        if let Some(mut opening) = opening {
            reserve = await_subscription(&mut opening).await;
        }
        let mut all = match main {
            MainSubscription::Open(main) => vec![main],
            MainSubscription::Opening(_) => Vec::new(),
        };
        all.extend(reserve);
        for subscription in &mut all {
            subscription.cancel().await;
        }
        all.extend(self.retired);
        all
    }
}

/// Returns whether `ended` attempts within `elapsed` on `concurrency` slots count as short. The
/// threshold is lower while there is a reserve (`doubled`).
fn are_attempts_short(ended: u64, elapsed: Duration, concurrency: u16, doubled: bool) -> bool {
    let each = if doubled { LONG_ATTEMPTS_PER_SECOND } else { SHORT_ATTEMPTS_PER_SECOND };
    let needed = u64::from(concurrency) * each;
    let millis = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
    ended * 1_000 >= needed.saturating_mul(millis)
}

/// Returns the prefetch of a reserve.
fn reserve_size(concurrency: u16) -> u16 {
    concurrency.max(RESERVE_MIN)
}

async fn await_subscription(opening: &mut PendingSubscription) -> Option<Box<dyn Subscription>> {
    match opening.await {
        Ok(Ok(reserve)) => Some(reserve),
        Ok(Err(error)) => {
            tracing::debug!(%error, "failed to open the reserve subscription");
            None
        }
        Err(_) => None, // the runtime has logged the panic
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use async_trait::async_trait;
    use bytes::Bytes;

    use super::*;
    use crate::ports::Acker;

    const PATIENCE: Duration = Duration::from_secs(20);

    struct StubAcker;

    #[async_trait]
    impl Acker for StubAcker {
        async fn ack(self: Box<Self>) -> bool {
            true
        }

        async fn dead_letter(self: Box<Self>) -> bool {
            true
        }
    }

    /// Yields its deliveries, then stays pending.
    struct StubSubscription(VecDeque<Delivery>);

    #[async_trait]
    impl Subscription for StubSubscription {
        async fn next(&mut self) -> Option<Delivery> {
            match self.0.pop_front() {
                Some(delivery) => Some(delivery),
                None => std::future::pending().await,
            }
        }

        fn is_subscribed(&self) -> bool {
            true
        }

        async fn cancel(&mut self) -> usize {
            self.0.len()
        }

        async fn close(&mut self) {}
    }

    fn delivery(id: &str) -> Delivery {
        Delivery {
            body: Bytes::new(),
            routing_key: String::new(),
            message_id: Some(id.to_owned()),
            correlation_id: None,
            reply_to: None,
            user_id: None,
            headers: Vec::new(),
            acker: Box::new(StubAcker),
        }
    }

    #[test]
    fn a_reserve_opens_at_twenty_attempts_per_second_per_slot_and_closes_below_four() {
        let second = Duration::from_secs(1);
        for (ended, elapsed, concurrency, doubled, short) in [
            (160, second, 8, false, true),
            (159, second, 8, false, false),
            (32, second, 8, true, true),
            (31, second, 8, true, false),
            (16, ADJUST_INTERVAL_MIN, 8, false, true),
            (15, ADJUST_INTERVAL_MIN, 8, false, false),
            (20, second, 1, false, true),
            (0, second, 1, true, false),
            (u64::from(u16::MAX) * 20, second, u16::MAX, false, true),
            (1_000, Duration::MAX, u16::MAX, true, false),
        ] {
            let at = format!("{ended} in {elapsed:?} on {concurrency}, doubled: {doubled}");
            assert_eq!(are_attempts_short(ended, elapsed, concurrency, doubled), short, "{at}");
        }
    }

    #[test]
    fn reserve_size_is_the_concurrency_but_at_least_200() {
        assert_eq!([1, 200, 201, u16::MAX].map(reserve_size), [200, 200, 201, u16::MAX]);
    }

    #[test]
    fn the_cooldown_grows_after_each_requeued_reserve() {
        let (mut rest, mut now) = (ReserveCooldown::new(), Instant::now());
        assert!(rest.has_elapsed(now), "the first reserve has no cooldown");
        let began = now;
        for _ in 0..20 {
            rest.start(now);
            now += ADJUST_INTERVAL_MIN;
            rest.extend(now);
            assert!(!rest.has_elapsed(now));
            now = rest.until.expect("the cooldown has started");
            assert!(rest.has_elapsed(now));
        }
        let twenty = now - began;
        assert!(
            twenty > 10 * COOLDOWN_MAX,
            "a message could reach the delivery limit after only {twenty:?}"
        );
        rest.start(now);
        now += COOLDOWN_MAX;
        rest.extend(now);
        assert!(rest.has_elapsed(now + COOLDOWN_MIN), "a long-lived reserve resets the cooldown");
    }

    #[tokio::test]
    async fn a_reserve_that_opens_during_a_wait_delivers_immediately() {
        let opening: PendingSubscription = tokio::spawn(async {
            tokio::task::yield_now().await; // let `next` start waiting first
            Ok(Box::new(StubSubscription(VecDeque::from([delivery("early")])))
                as Box<dyn Subscription>)
        });
        let main = MainSubscription::Open(Box::new(StubSubscription(VecDeque::new())));
        let mut sources = DeliverySources { main, reserve: None, opening: Some(opening) };
        let given = tokio::time::timeout(PATIENCE, sources.next()).await.expect("no timeout");
        assert_eq!(given.and_then(|delivery| delivery.message_id).as_deref(), Some("early"));
        assert!(sources.has_reserve());
    }
}
