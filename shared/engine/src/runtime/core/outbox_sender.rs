//! Sends outbox messages and clears confirmed ones. See [`crate::runtime::outbox`].

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use futures::future::join_all;
use serde::Deserialize;
use standfast_domain::commit::{Commit, CommitId, IndexChange, IndexScope, Scope, StoredRecord};
use standfast_domain::ids::{Partition, TaskId};
use standfast_domain::state::index::{OUTBOX, entries, parse_outbox_member};
use standfast_domain::state::notification::Notification;
use standfast_domain::state::record::{Key, Outgoing, Record};
use tokio::sync::mpsc;

use super::EngineCore;
use crate::ports::crash;
use crate::ports::{BrokerError, BrokerMessage, LoadRequest, StoreError};
use crate::runtime::outbox::{
    OUTBOX_MAX, OutboxEntry, OutboxSummary, OutgoingMessage, StoredOutgoing,
};
use crate::{Engine, EngineError};

/// How long a message may wait for the broker's confirm.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum messages per publish call.
const SEND_BATCH_MAX: usize = 256;
/// How long messages accumulate for the next batch under load, because each batch wakes the broker.
const GATHER_DELAY: Duration = Duration::from_millis(5);
/// How long outbox clears wait to be piggybacked on another write.
const CLEAR_DELAY: Duration = Duration::from_secs(1);
/// How long the count of outbox entries is cached.
const COUNT_CACHE_TTL: Duration = Duration::from_secs(1);
/// How long a call is retried while the store is unavailable.
const STORE_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

impl EngineCore {
    /// Queues a commit's outbox entries for the background sender.
    pub fn queue_outgoing(
        &self,
        task: &TaskId,
        version: CommitId,
        generation: u64,
        promised: Vec<(String, Outgoing)>,
    ) {
        for (id, outgoing) in promised {
            self.outbox.in_flight.send_modify(|count| *count += 1);
            let entry = OutboxEntry { task: task.clone(), id, version, generation, outgoing };
            let _ = self.outbox.sending.send(entry); // the process is ending; the entry remains
        }
    }

    /// Publishes entries, and queues clears for those that need not be sent again.
    async fn send(&self, all: &[OutboxEntry]) -> OutboxSummary {
        let entries = self.replicated(all).await;
        let mut sent =
            OutboxSummary { unconfirmed: all.len() - entries.len(), ..Default::default() };
        let mut messages = Vec::new();
        let mut of = Vec::new();
        let prepared = join_all(entries.iter().map(|entry| self.prepare_entry(entry))).await;
        for (entry, prepared) in entries.into_iter().zip(prepared) {
            match prepared {
                Ok((stored, Some(message))) => {
                    messages.push(message);
                    of.push((entry, stored));
                }
                // A rejection means that the task has been removed.
                Ok((_, None)) | Err(EngineError::Refused(_)) => {
                    let commit = clear_commit(self.commit_id(), entry);
                    self.outbox.pending_clears.lock().expect("no panic while held").push(commit);
                }
                Err(error) => {
                    if !error.is_outage() {
                        tracing::error!(task = %entry.task, id = entry.id, %error,
                            "failed to parse an outgoing message; it remains in the outbox");
                    }
                    sent.unconfirmed += 1;
                }
            }
        }
        crash::point("outbox.before");
        let results = self.broker.publish(messages, SEND_TIMEOUT).await;
        crash::point("outbox.confirmed");
        let mut published = Vec::with_capacity(of.len());
        for ((entry, stored), result) in of.iter().zip(results) {
            match result {
                Ok(()) => sent.confirmed += 1,
                Err(BrokerError::Refused(reason)) => {
                    tracing::info!(task = %entry.task, reason,
                        "outgoing message dropped: the broker rejected it");
                    sent.dropped += 1;
                }
                Err(error) => {
                    tracing::debug!(task = %entry.task, %error, "outgoing message not confirmed");
                    sent.unconfirmed += 1;
                    continue;
                }
            }
            published.push((*entry, stored.notification()));
        }
        self.counters.count_outgoing(sent);
        self.clear_published(published).await;
        sent
    }

    /// Returns the entries that a failover cannot lose, because a reply acknowledges its request.
    /// The sweep sends the others, if they are still stored.
    async fn replicated<'e>(&self, entries: &'e [OutboxEntry]) -> Vec<&'e OutboxEntry> {
        if self.store.replication().is_none() || !self.recovery.confirms_submissions() {
            return entries.iter().collect();
        }
        let confirmed = self.store.replicate().await.ok().map(|()| self.store.generation());
        entries.iter().filter(|it| Some(it.generation) == confirmed).collect()
    }

    /// Queues the clearing of entries, once the deliveries of their notifications are stored.
    async fn clear_published(&self, mut published: Vec<(&OutboxEntry, Option<&Notification>)>) {
        let notifications = published.iter().filter_map(|(entry, it)| Some((&entry.task, (*it)?)));
        let stored = self.store_deliveries(&Vec::from_iter(notifications)).await;
        if let Err(error) = &stored {
            tracing::debug!(%error, "failed to store webhook deliveries; the sweep will retry");
            published.retain(|(_, notification)| notification.is_none());
        }
        let clears = published.iter().map(|(entry, _)| clear_commit(self.commit_id(), entry));
        self.outbox.pending_clears.lock().expect("no panic while held").extend(clears);
        // A crash before the entries are cleared would deliver their events twice.
        if stored == Ok(true)
            && let Err(error) = self.clear_sent().await
        {
            tracing::debug!(%error, "failed to clear outbox entries; retrying with the next write");
        }
    }

    async fn prepare_entry(
        &self,
        entry: &OutboxEntry,
    ) -> Result<(StoredOutgoing, Option<BrokerMessage>), EngineError> {
        let mut stored = StoredOutgoing::deserialize(&entry.outgoing.message)
            .map_err(|error| StoreError::Corrupt(error.to_string()))?;
        let message = stored.message(&entry.task, &self.outbox).await?;
        Ok((stored, message))
    }

    /// Commits the pending clears that no other write has picked up.
    pub async fn clear_sent(&self) -> Result<(), StoreError> {
        loop {
            let clears = self.outbox.take_clears(&[]);
            if clears.is_empty() {
                return Ok(());
            }
            self.commit_with_clears(&[], clears, STORE_RETRY_TIMEOUT).await?;
        }
    }

    /// Fails with `ReadOnly` if the outbox is full.
    pub async fn check_outbox_capacity(&self) -> Result<(), StoreError> {
        let now = self.clock().monotonic();
        let known = *self.outbox.count_cache.lock().expect("no panic while held");
        let count = match known.filter(|(at, _)| now.saturating_sub(*at) < COUNT_CACHE_TTL) {
            Some((at, count)) => {
                let more = Some((at, count + 1));
                *self.outbox.count_cache.lock().expect("no panic while held") = more;
                count
            }
            None => {
                let homes: Vec<(IndexScope, String)> = Partition::all()
                    .map(|p| (IndexScope::Partition(p), OUTBOX.to_owned()))
                    .collect();
                let count = self.store.count_entries(&homes).await?.iter().sum();
                *self.outbox.count_cache.lock().expect("no panic while held") = Some((now, count));
                count
            }
        };
        if count < OUTBOX_MAX {
            return Ok(());
        }
        let full = format!(
            "the outbox is full: {count} messages are waiting for the broker, and the limit is \
             {OUTBOX_MAX}"
        );
        Err(StoreError::ReadOnly(full))
    }

    /// Reads outbox entries by ID. An unreadable entry is logged and does not block the others.
    async fn read_outbox_entries(
        &self,
        of: &[(TaskId, String)],
    ) -> Result<Vec<OutboxLookup>, StoreError> {
        let load = |(task, id): &(TaskId, String)| LoadRequest {
            scope: Scope::Task(task.clone()),
            fields: vec![Key::Outgoing(id.clone()).field()],
        };
        let loads: Vec<LoadRequest> = of.iter().map(load).collect();
        let generation = self.store.generation();
        let loaded = self.load(&loads, STORE_RETRY_TIMEOUT).await?;
        let stored = loaded.into_iter().map(|records| records.into_iter().flatten().next());
        Ok(of
            .iter()
            .zip(stored)
            .map(|((task, id), stored)| decode_entry(task, id, stored, generation))
            .collect())
    }
}

/// The result of reading an outbox entry.
enum OutboxLookup {
    Missing,
    Unreadable,
    Entry(OutboxEntry),
}

fn decode_entry(
    task: &TaskId,
    id: &str,
    stored: Option<StoredRecord>,
    generation: u64,
) -> OutboxLookup {
    let Some(stored) = stored else { return OutboxLookup::Missing };
    let (task, version) = (task.clone(), stored.version);
    match Record::decode(&Key::Outgoing(id.to_owned()), &stored.bytes) {
        Ok(Record::Outgoing(outgoing)) => OutboxLookup::Entry(OutboxEntry {
            task,
            id: id.to_owned(),
            version,
            generation,
            outgoing,
        }),
        Ok(_) => OutboxLookup::Unreadable,
        Err(error) => {
            tracing::error!(%task, %error, "skipped an outbox entry that needs manual inspection");
            OutboxLookup::Unreadable
        }
    }
}

impl Engine {
    /// Resends the entries that these members of the outbox index refer to. Removes stale members,
    /// whose message was cleared or whose task was deleted.
    #[boxed]
    pub async fn resend_outgoing(&self, members: &[String]) -> Result<OutboxSummary, EngineError> {
        let parse = |member: &String| {
            let (_, task, id) = parse_outbox_member(member)?;
            Some((member.clone(), (task, id)))
        };
        let (members, of): (Vec<String>, Vec<(TaskId, String)>) =
            members.iter().filter_map(parse).unzip();
        let mut entries = Vec::new();
        let (mut sent, mut stale) = (OutboxSummary::default(), Vec::new());
        for (member, found) in members.into_iter().zip(self.core.read_outbox_entries(&of).await?) {
            match found {
                OutboxLookup::Entry(entry) => entries.push(entry),
                OutboxLookup::Unreadable => sent.unconfirmed += 1,
                OutboxLookup::Missing => stale.push(member),
            }
        }
        for member in stale {
            let Some((_, task, _)) = parse_outbox_member(&member) else { continue };
            let gone = IndexChange::remove((OUTBOX, member));
            self.change_indexes(Scope::Task(task), vec![gone]).await?;
        }
        let now = self.core.send(&entries).await;
        self.core.clear_sent().await?;
        sent.confirmed += now.confirmed;
        sent.dropped += now.dropped;
        sent.unconfirmed += now.unconfirmed;
        Ok(sent)
    }

    /// Resends a task's pending outbox entry immediately if it has the same recipient, message ID
    /// and correlation ID as `message`. Returns whether there was one.
    #[boxed]
    pub async fn send_if_pending(
        &self,
        task: &TaskId,
        message: &OutgoingMessage,
    ) -> Result<bool, EngineError> {
        let found = self.core.read_outbox_entries(&[(task.clone(), message.id())]).await?;
        let Some(OutboxLookup::Entry(entry)) = found.into_iter().next() else { return Ok(false) };
        let stored = OutgoingMessage::deserialize(&entry.outgoing.message);
        let same = stored.is_ok_and(|stored| {
            stored.to == message.to && stored.correlation_id == message.correlation_id
        });
        if same {
            self.core.queue_outgoing(
                task,
                entry.version,
                entry.generation,
                vec![(entry.id, entry.outgoing)],
            );
        }
        Ok(same)
    }

    /// Flushes the outbox before the process exits: waits at most `bound` for in-flight messages
    /// and wakes, then clears the confirmed entries. Sweeps handle the rest.
    #[boxed]
    pub async fn close_outbox(&self, bound: Duration) {
        let mut waking = self.core.pending_wakes.subscribe();
        let mut under_way = self.core.outbox.in_flight.subscribe();
        let sent = async {
            let _ = waking.wait_for(|count| *count == 0).await; // `self` keeps the sender alive
            let _ = under_way.wait_for(|count| *count == 0).await; // likewise
        };
        tokio::select! {
            biased;
            () = sent => {}
            () = self.core.clock().sleep(bound) => {}
        }
        if let Err(error) = self.core.clear_sent().await {
            tracing::debug!(%error, "failed to clear outbox entries; they will be sent again");
        }
    }
}

/// Builds the commit that clears an entry.
fn clear_commit(id: CommitId, entry: &OutboxEntry) -> Commit {
    let key = Key::Outgoing(entry.id.clone());
    let record = Record::Outgoing(entry.outgoing.clone());
    let entries = entries(&entry.task, &key, &record);
    Commit::new(id, Scope::Task(entry.task.clone()))
        .guard(key.field(), Some(entry.version))
        .remove(key.field())
        .change_indexes(entries.into_iter().map(IndexChange::remove))
}

/// Publishes queued entries in batches, and commits the clears that no other write picks up.
pub(crate) async fn run_outbox_sender(
    core: Weak<EngineCore>,
    mut receiver: mpsc::UnboundedReceiver<OutboxEntry>,
) {
    let (mut entries, clear_is_due) = (Vec::new(), Arc::new(AtomicBool::new(false)));
    while receiver.recv_many(&mut entries, SEND_BATCH_MAX).await > 0 {
        let Some(core) = core.upgrade() else { return };
        let taken = std::mem::take(&mut entries);
        let (is_busy, clear_is_due) =
            ((2..SEND_BATCH_MAX).contains(&taken.len()), clear_is_due.clone());
        tokio::spawn(async move {
            core.send(&taken).await;
            core.outbox.in_flight.send_modify(|count| *count -= taken.len());
            if !clear_is_due.swap(true, Ordering::AcqRel) {
                clear_after_delay(core, &clear_is_due).await;
            }
        });
        if is_busy {
            tokio::time::sleep(GATHER_DELAY).await;
        }
    }
}

/// Commits the clears that are still pending after [`CLEAR_DELAY`].
async fn clear_after_delay(core: Arc<EngineCore>, is_due: &AtomicBool) {
    let (clock, core) = (core.clock.clone(), Arc::downgrade(&core));
    clock.sleep(CLEAR_DELAY).await;
    is_due.store(false, Ordering::Release);
    let Some(core) = core.upgrade() else { return };
    if let Err(error) = core.clear_sent().await {
        tracing::debug!(%error, "failed to clear outbox entries; retrying with the next write");
    }
}
