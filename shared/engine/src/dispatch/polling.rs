//! Serves workers that poll over HTTP.
//!
//! Their requests can reach any API process, so no process can hold a message until the result is
//! stored. While a queue is polled, its messages are turned into referrals and acknowledged, and
//! polls take steps from the backlog.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{Queue, WorkerId};
use standfast_domain::state::record::ClaimRequestId;
use tokio::sync::watch;
use tokio::time::Instant;

use super::backlog::{WorkerBacklog, lock};
use super::consumer::QueueConsumer;
use super::scan::SCAN_INTERVAL;
use super::{Claimant, Dispatcher};
use crate::EngineError;
use crate::dispatch::claims::ClaimedAttempt;
use crate::ports::Delivery;

/// How long a worker counts as polling after its last request: twice the longest poll.
const POLLER_TTL: Duration = Duration::from_secs(60);
/// Messages of a polled queue that are processed concurrently.
const PREFETCH: u16 = 64;

/// The workers that polled each queue recently. Their backlogs are kept between requests.
#[derive(Default)]
pub(super) struct Pollers(Mutex<BTreeMap<Queue, BTreeMap<WorkerId, Poller>>>);

struct Poller {
    polled_at: Instant,
    _backlog: Arc<WorkerBacklog>,
}

impl Pollers {
    /// Forgets a queue's inactive workers, and returns whether any is left.
    fn expire(&self, queue: &Queue) -> bool {
        let mut queues = lock(&self.0);
        let Some(workers) = queues.get_mut(queue) else { return false };
        workers.retain(|_, poller| poller.polled_at.elapsed() < POLLER_TTL);
        !workers.is_empty() || queues.remove(queue).is_none()
    }
}

/// One request for a step.
pub struct Poll<'d> {
    dispatcher: &'d Dispatcher,
    claimant: &'d Claimant,
    backlogs: Vec<Arc<WorkerBacklog>>,
    added: Vec<watch::Receiver<()>>,
    has_scanned: bool,
}

impl Dispatcher {
    /// Starts a poll of one or more queues.
    pub fn poll<'d>(self: &'d Arc<Self>, claimant: &'d Claimant, queues: &[Queue]) -> Poll<'d> {
        self.listen();
        let (mut polled, mut backlogs) = (lock(&self.pollers.0), Vec::new());
        for queue in queues {
            let backlog = Arc::new(self.backlogs.join(queue, claimant));
            let workers = polled.entry(queue.clone()).or_insert_with(|| {
                let consumer =
                    QueueConsumer::new(self.engine().clone(), queue.clone(), PREFETCH, None);
                tokio::spawn(refer_messages(Arc::downgrade(self), queue.clone(), consumer));
                BTreeMap::new()
            });
            let poller = Poller { polled_at: Instant::now(), _backlog: backlog.clone() };
            workers.insert(claimant.worker.clone(), poller);
            backlogs.push(backlog);
        }
        let added = backlogs.iter().map(|backlog| backlog.added.subscribe()).collect();
        Poll { dispatcher: self, claimant, backlogs, added, has_scanned: false }
    }

    /// Returns whether a worker has polled this process recently.
    pub fn is_polling(&self, worker: &WorkerId) -> bool {
        lock(&self.pollers.0).values().any(|workers| workers.contains_key(worker))
    }
}

impl Poll<'_> {
    /// Claims the oldest known step. If there is none, the first call reads the ready index.
    #[boxed]
    pub async fn claim(
        &mut self,
        request: Option<&ClaimRequestId>,
    ) -> Result<Option<ClaimedAttempt>, EngineError> {
        let engine = self.dispatcher.engine();
        if let Some(claimed) = self.claim_known(request).await? {
            return Ok(Some(claimed));
        }
        for backlog in &self.backlogs {
            match self.has_scanned {
                true => drop(backlog.scan_if_due(engine, true).await),
                false => backlog.scan_now(engine).await?,
            }
        }
        self.has_scanned = true;
        self.claim_known(request).await
    }

    /// Waits until [`Poll::claim`] is worth calling again. Cancel safe.
    pub async fn changed(&mut self) {
        let changes = self.added.iter_mut().map(|added| Box::pin(added.changed()));
        let _ = tokio::time::timeout(SCAN_INTERVAL, futures::future::select_all(changes)).await;
    }

    async fn claim_known(
        &self,
        request: Option<&ClaimRequestId>,
    ) -> Result<Option<ClaimedAttempt>, EngineError> {
        let engine = self.dispatcher.engine();
        let settings = engine.queue_settings().await;
        loop {
            let open = self.backlogs.iter().filter(|it| !settings.of(&it.queue).paused);
            let heads = open.filter_map(|it| Some((it.peek()?.since, it)));
            let Some((_, oldest)) = heads.min_by_key(|(since, _)| *since) else { return Ok(None) };
            let ranked = oldest.next_ranked(engine).await;
            let Some(step) = ranked.or_else(|| Some(oldest.pop()?.message)) else { continue };
            let request =
                self.claimant.request(step.task.clone(), step.step.clone(), None, request.cloned());
            match self.dispatcher.claims.claim(&request).await {
                Err(EngineError::Refused(_)) => {}
                // As in a feed, one damaged task must not fail the polls for others.
                Err(error) if !error.is_outage() => {
                    let (task, step) = step.ids();
                    tracing::error!(%task, %step, %error, "step skipped; run `standfast verify`");
                }
                claimed => return claimed.map(Some),
            }
        }
    }
}

/// Consumes a queue for as long as it is polled.
async fn refer_messages(dispatcher: Weak<Dispatcher>, queue: Queue, mut consumer: QueueConsumer) {
    let mut checks = tokio::time::interval(SCAN_INTERVAL);
    loop {
        let delivery = tokio::select! {
            _ = checks.tick() => None,
            Some(delivery) = consumer.next() => Some(delivery),
        };
        match (dispatcher.upgrade(), delivery) {
            (Some(dispatcher), Some(delivery)) => drop(tokio::spawn(refer(dispatcher, delivery))),
            (Some(dispatcher), None) if dispatcher.pollers.expire(&queue) => {}
            _ => break,
        }
    }
    for mut subscription in consumer.stop().await {
        subscription.close().await;
    }
}

async fn refer(dispatcher: Arc<Dispatcher>, delivery: Delivery) -> bool {
    let Ok(message) = serde_json::from_slice(&delivery.body) else {
        return delivery.acker.dead_letter().await;
    };
    dispatcher.refer(&message, None).await;
    delivery.acker.ack().await
}
