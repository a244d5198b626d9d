//! Finds due webhook deliveries and hands each to its webhook's sender.
//!
//! All webhooks share one index, ordered by due time, so the backlog of a hanging receiver fills
//! its front. Each round therefore reads the newest entries, and continues a sweep over the rest.

mod request;
mod sender;

use std::collections::BTreeMap;
use std::sync::Arc;

use standfast_domain::ids::Partition;
use standfast_domain::state::index::{DELIVERIES, time_key};
use standfast_domain::time::Span;
use standfast_engine::installation::webhooks::webhook_of;
use standfast_engine::ports::IndexRange;
use standfast_engine::{Engine, EngineError};

use self::request::WebhookClient;
use self::sender::Sender;
use crate::context::{PeriodicTask, SchedulerContext};

/// The entries that one read returns per partition.
const PAGE: usize = 200;
/// The pages of a sweep per round. It only continues while it finds deliveries to queue.
const SWEEP_PAGES_MAX: usize = 5;

/// The webhook job.
pub(crate) struct Webhooks {
    client: Arc<WebhookClient>,
    senders: BTreeMap<String, Arc<Sender>>,
    /// The last entry that the sweep has read, in partitions that have more.
    cursors: BTreeMap<Partition, String>,
}

impl Webhooks {
    pub fn new(allow_private: bool) -> Result<Self, reqwest::Error> {
        let client = Arc::new(WebhookClient::new(allow_private)?);
        Ok(Self { client, senders: BTreeMap::new(), cursors: BTreeMap::new() })
    }

    /// Reads the next page of each partition. Returns whether a sender accepted an entry.
    async fn sweep(
        &mut self,
        engine: &Engine,
        partitions: &[Partition],
        before: &str,
    ) -> Result<bool, EngineError> {
        let range = |partition: &Partition| IndexRange {
            after: self.cursors.get(partition).cloned().unwrap_or_default(),
            ..due_page(*partition, before)
        };
        let ranges = Vec::from_iter(partitions.iter().map(range));
        let pages = engine.store().poll_ranges(&ranges).await?;
        let unfinished = partitions.iter().zip(&pages).filter(|(_, page)| page.len() == PAGE);
        self.cursors = unfinished.map(|(it, page)| (*it, page[PAGE - 1].clone())).collect();
        Ok(self.offer(engine, pages))
    }

    /// Queues entries, oldest first. Returns whether a sender accepted one.
    fn offer(&mut self, engine: &Engine, pages: Vec<Vec<String>>) -> bool {
        let mut members = Vec::from_iter(pages.into_iter().flatten());
        members.sort_unstable();
        let mut accepted = false;
        for member in members {
            let create = || Sender::new(engine.clone(), self.client.clone());
            let sender = self.senders.entry(webhook_of(&member).to_owned()).or_insert_with(create);
            accepted |= sender.offer(member);
        }
        accepted
    }
}

impl PeriodicTask for Webhooks {
    const NAME: &'static str = "webhooks";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        let engine = &shared.engine;
        let before = time_key(engine.now().await?.after(Span::from_millis(1)));
        let backlogged = Vec::from_iter(self.cursors.keys().copied());
        let mut partitions = shared.partitions();
        let mut is_productive = self.sweep(engine, &partitions, &before).await?;
        partitions.retain(|it| self.cursors.contains_key(it) || backlogged.contains(it));
        if !partitions.is_empty() {
            let newest = |it: &Partition| IndexRange { reverse: true, ..due_page(*it, &before) };
            let ranges = Vec::from_iter(partitions.iter().map(newest));
            self.offer(engine, engine.store().read_ranges(&ranges).await?);
        }
        for _ in 1..SWEEP_PAGES_MAX {
            if !is_productive || self.cursors.is_empty() {
                break;
            }
            let unfinished = Vec::from_iter(self.cursors.keys().copied());
            is_productive = self.sweep(engine, &unfinished, &before).await?;
        }
        self.senders.retain(|_, sender| !sender.is_unused());
        self.senders.values().for_each(Sender::dispatch);
        Ok(())
    }
}

impl Drop for Webhooks {
    fn drop(&mut self) {
        self.senders.values().for_each(|sender| sender.clear());
    }
}

fn due_page(partition: Partition, before: &str) -> IndexRange {
    let before = Some(before.to_owned());
    IndexRange { before, limit: PAGE, ..IndexRange::first_page(partition, DELIVERIES) }
}
