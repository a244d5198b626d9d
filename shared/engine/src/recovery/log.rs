//! Writes the recovery log of one process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use async_recursion::async_recursion as boxed;
use futures::future::join_all;
use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::ids::{Partition, Principal};
use standfast_domain::recovery::{LogEntry, Restriction};
use standfast_domain::state::record::Payload;
use standfast_domain::state::view::View;
use standfast_domain::time::{Span, Time};

use super::segments::{Counters, Home, Line, POSITION, SEGMENT_AGE_MAX, SegmentId, list_open};
use crate::blobs::{BlobError, BlobStore, StoredBlob};
use crate::installation::tokens::PENDING_REVOCATIONS;
use crate::ports::{LoadRequest, StoreError};
use crate::runtime::versioned;
use crate::{Engine, EngineError};

/// The size at which a new segment starts. It bounds the parts that are joined when it is closed.
const SEGMENT_BYTES_MAX: usize = 128 * 1024;
/// How often counters advance while tasks change, but nothing needs logging.
const TICK_INTERVAL: Span = Span::from_secs(5);
/// The age at which any process may close a segment.
const ABANDONED_AGE: Span = Span::from_secs(60 * 60);
/// The entries of one write, which bounds the receipts that are uploaded at once.
const ENTRIES_MAX: usize = 500;

#[derive(Default)]
pub(super) struct Writer {
    segment: Option<Segment>,
    /// The segment to close once its successor has counters.
    previous: Option<SegmentId>,
    /// When the counters were last logged, unless an entry has been logged without them since.
    counted_at: Option<Time>,
}

struct Segment {
    id: SegmentId,
    /// The bytes of its lines.
    bytes: usize,
    /// The number of writes that were tried. A failed one may still arrive, so none is reused.
    writes: u32,
    counter: u64,
    /// The logged counters.
    logged: Counters,
}

impl Writer {
    pub async fn flush(&mut self, engine: &Engine) -> Result<(), EngineError> {
        let result = self.flush_pending(engine).await;
        engine.core.recovery.has_counters.store(false, Ordering::Relaxed);
        result
    }

    async fn flush_pending(&mut self, engine: &Engine) -> Result<(), EngineError> {
        let (state, now) = (&engine.core.recovery, engine.now().await?);
        let is_due = self.counted_at.is_none_or(|at| now.since(at) >= TICK_INTERVAL);
        let (entries, through, changed) = {
            let mut pending = state.pending();
            let has_changes =
                !pending.changed.is_empty() || state.needs_segment.load(Ordering::Relaxed);
            if pending.entries.is_empty() && !(is_due && has_changes) {
                return Ok(());
            }
            let entries = Vec::from_iter(pending.entries.iter().take(ENTRIES_MAX).cloned());
            let through = pending.added - (pending.entries.len() - entries.len()) as u64;
            (entries, through, std::mem::take(&mut pending.changed))
        };
        let has_entries = !entries.is_empty();
        let result = self.write(engine, entries, &changed, now).await;
        if engine.log_waits_only_for_blobs() {
            state.released.store(through, Ordering::Release);
            state.changed.notify_waiters();
        } else if has_entries {
            state.request_flush();
        }
        state.needs_segment.store(result.is_err(), Ordering::Relaxed);
        self.counted_at = result.is_ok().then_some(now);
        if result.inspect_err(|_| state.pending().changed.extend(changed))? {
            self.close_others(engine, now).await?;
        }
        Ok(())
    }

    /// Returns true if this has logged the first counters of a segment.
    async fn write(
        &mut self,
        engine: &Engine,
        mut entries: Vec<LogEntry>,
        changed: &BTreeSet<Partition>,
        now: Time,
    ) -> Result<bool, EngineError> {
        let is_full = |it: &mut Segment| {
            it.bytes >= SEGMENT_BYTES_MAX || now.since(it.id.started_at) >= SEGMENT_AGE_MAX
        };
        self.previous = self.segment.take_if(is_full).map(|it| it.id).or(self.previous.take());
        let segment = self.segment.get_or_insert_with(|| Segment {
            id: SegmentId { started_at: now, writer: hex::encode(&engine.random()[..8]) },
            bytes: 0,
            writes: 0,
            counter: 0,
            logged: Counters::default(),
        });
        let (is_new, blobs) = (segment.logged.is_empty(), engine.core.blobs()?);
        let mut homes = Home::all(engine);
        homes.retain(|it| {
            is_new || *it == Home::INSTALLATION || changed.iter().any(|own| own.number() == it.0)
        });
        let advance = async {
            let advanced = engine.confirmed(segment.advance(engine, &homes)).await;
            engine.core.recovery.has_counters.store(advanced == Ok(true), Ordering::Relaxed);
            advanced
        };
        let (advanced, stored) = tokio::join!(biased; advance, store_receipts(blobs, &mut entries));
        stored.map_err(StoreError::from)?;
        homes.retain(|_| advanced == Ok(true));
        let line = Line { at: now, counter: segment.counter, homes, entries };
        if !line.homes.is_empty() || !line.entries.is_empty() {
            segment.append(blobs, &line).await.map_err(StoreError::from)?;
            engine.core.recovery.pending().entries.drain(..line.entries.len());
        }
        if !advanced? {
            // The segment stays open, as evidence.
            (self.segment, self.previous) = (None, None);
            engine.core.recovery.needs_full_check.store(true, Ordering::Relaxed);
            engine.core.recovery.status.send_modify(|it| it.generation = None);
            return Err(unverified());
        }
        Ok(is_new)
    }

    async fn close_others(&mut self, engine: &Engine, now: Time) -> Result<(), StoreError> {
        let blobs = engine.core.blobs()?;
        let mut due = list_open(blobs).await?;
        due.retain(|id, _| {
            Some(id) == self.previous.as_ref() || now.since(id.started_at) > ABANDONED_AGE
        });
        if due.is_empty() {
            return Ok(());
        }
        let engine = engine.clone();
        let close = async move {
            for (id, files) in due {
                engine.close_segment(&id, &files).await?;
            }
            Ok::<_, StoreError>(())
        };
        if blobs.can_append() {
            return close.await;
        }
        // Effects must not wait while hundreds of parts are joined. After a failure, the segment is
        // closed once it is abandoned.
        tokio::spawn(close);
        Ok(())
    }
}

impl Segment {
    /// Advances its counters in the store. Returns false if one of them has gone back.
    async fn advance(&mut self, engine: &Engine, homes: &[Home]) -> Result<bool, EngineError> {
        let (state, store, field) =
            (&engine.core.recovery, engine.store(), self.id.counter_field());
        state.checked(store, engine.clock()).await;
        let load = |home: &Home| LoadRequest {
            scope: home.scope(),
            fields: vec![field.clone(), POSITION.into()],
        };
        let generation = store.generation();
        let (_, stored) = store.load(&Vec::from_iter(homes.iter().map(load))).await?;
        self.counter += 1;
        let mut commits = Vec::new();
        for (home, stored) in homes.iter().zip(stored) {
            let [counter, position] = [stored[0].as_ref(), stored[1].as_ref()];
            let value =
                counter.map(|it| versioned::decode::<u64>(&field, &it.bytes)).transpose()?;
            if value < self.logged.get(*home) {
                return Ok(false);
            }
            let mut commit =
                engine.new_commit(home.scope()).guard(&field, counter.map(|it| it.version));
            commit = commit.put(&field, versioned::encode(&self.counter));
            if value.is_none() {
                // This commit may be the first after a loss, so the earlier time is kept too.
                let times = position.map(|it| versioned::decode::<[Time; 2]>(POSITION, &it.bytes));
                let times =
                    [times.transpose()?.map_or(self.id.started_at, |it| it[1]), self.id.started_at];
                commit = commit.guard(POSITION, position.map(|it| it.version));
                commit = commit.put(POSITION, versioned::encode(&times));
            }
            commit.may_exceed_limit = true;
            commits.push(commit);
        }
        let is_unchanged = || store.generation() == generation && state.is_verified(generation);
        if is_unchanged()
            && store.commit(&commits).await?.1.iter().all(|it| it.applied)
            && is_unchanged()
        {
            return Ok(true);
        }
        Err(unverified())
    }

    async fn append(&mut self, blobs: &BlobStore, line: &Line) -> Result<(), BlobError> {
        let (json, mut logged) =
            (serde_json::to_vec(line).expect("plain data"), self.logged.clone());
        logged.add(line);
        self.writes += 1;
        // Each line follows a line break, in case an earlier write was cut off.
        let (name, head, is_new) = match blobs.can_append() {
            true => (self.id.open_name(), Vec::new(), self.bytes == 0),
            false => {
                let counters = serde_json::to_vec(&logged).expect("plain data");
                (self.id.part_name(self.writes), counters, true)
            }
        };
        let added = [&head[..], b"\n", &json].concat();
        blobs.unless_unavailable(blobs.append(&name, added, is_new)).await?;
        (self.bytes, self.logged) = (self.bytes + json.len(), logged);
        Ok(())
    }
}

fn unverified() -> EngineError {
    StoreError::Unavailable("the store has changed since it was checked".to_owned()).into()
}

/// Moves receipts to blobs of their tasks, so that a purge deletes them.
async fn store_receipts(blobs: &BlobStore, entries: &mut [LogEntry]) -> Result<(), BlobError> {
    let (mut uploads, mut moved) = (BTreeMap::new(), Vec::new());
    for entry in entries {
        if let LogEntry::Outcome(id, Some(receipt)) = entry
            && let Payload::Inline(value) = receipt
            && !value.is_null()
        {
            let json = value.to_string();
            let StoredBlob { name, bytes, sha256 } = StoredBlob::of(&id.task, json.as_bytes());
            uploads.insert(name.clone(), json);
            moved.push((receipt, Payload::Blob { name, bytes, sha256 }));
        }
    }
    let upload = |(name, json): (String, String)| async move {
        blobs.unless_unavailable(blobs.put_once(&name, json.into())).await
    };
    let results = join_all(Vec::from_iter(uploads.into_iter().map(upload))).await;
    results.into_iter().collect::<Result<(), _>>()?;
    moved.into_iter().for_each(|(receipt, blob)| *receipt = blob);
    Ok(())
}

impl Engine {
    /// Adds an entry, and waits for the log unless the blob store fails or is too slow.
    ///
    /// Fails if the store has not confirmed a later counter, because only that reveals a restore.
    pub(crate) async fn log(&self, entry: LogEntry) -> Result<(), EngineError> {
        let number = self.core.recovery.add(entry);
        if self.core.recovery.logged(number, self.clock()).await || self.log_waits_only_for_blobs()
        {
            return Ok(());
        }
        Err(match self.store_status().unreplicated {
            Some((_, cause)) => StoreError::Unreplicated(cause),
            None => StoreError::Unavailable("it has not confirmed the recovery log".to_owned()),
        }
        .into())
    }

    fn log_waits_only_for_blobs(&self) -> bool {
        self.core.recovery.has_counters.load(Ordering::Relaxed) || self.core.has_blob_outage()
    }

    /// Flushes the log, with a timeout, and leaves the promotion check. Call it before exiting.
    #[boxed]
    pub async fn flush_recovery_log(&self) {
        let added = self.core.recovery.pending().added;
        self.core.recovery.logged(added, self.clock()).await;
        if let Some(replication) = self.store().replication() {
            let timeout = self.clock().sleep(super::CHECK_INTERVAL);
            // Otherwise the other processes forget it after a few seconds.
            tokio::select! { biased; _ = replication.leave() => {} () = timeout => {} }
        }
    }

    #[boxed]
    pub(crate) async fn log_restriction(
        &self,
        view: &View,
        restriction: Restriction,
        by: Principal,
    ) -> Result<(), EngineError> {
        let chain = view.header().ok().and_then(|it| it.lineage().chain.as_ref());
        let task = chain.map_or(view.task(), |it| &it.first).clone();
        self.core.recovery.pending().changed.insert(task.partition());
        self.log(LogEntry::Restricted { task, by, restriction }).await
    }

    /// Logs the tokens that any process has revoked.
    #[boxed]
    pub async fn log_revocations(&self) -> Result<(), EngineError> {
        for id in self.installation_members(PENDING_REVOCATIONS).await? {
            if self.log(LogEntry::TokenRevoked(id.clone())).await.is_err() {
                break; // the rest stay pending, and any process logs them later
            }
            let logged = IndexChange::remove((PENDING_REVOCATIONS, id));
            self.change_indexes(Scope::Installation, vec![logged]).await?;
        }
        Ok(())
    }
}
