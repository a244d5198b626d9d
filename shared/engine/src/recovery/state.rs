//! What one process knows about its store, and has yet to log.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use standfast_domain::ids::Partition;
use standfast_domain::recovery::{IntentId, LogEntry, StorePause};
use standfast_domain::state::event::{Change, Event};
use standfast_domain::state::record::{Key, Record};
use standfast_domain::state::view::View;
use tokio::sync::{Notify, watch};

use super::RecoveryStage;
use crate::ports::{Clock, Store, StoreError, Timeline};

/// How long work waits for the check of a store after a reconnect.
const CHECK_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a caller waits for the log. It must leave most of an effect's send window.
const LOG_WAIT_MAX: Duration = Duration::from_secs(3);
/// The entries that a process buffers while the blob store is down. Beyond them, effects wait.
const PENDING_MAX: usize = 50_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreStatus {
    /// The monotonic time since which writes cannot be confirmed, and the cause.
    pub unreplicated: Option<(Duration, String)>,
    /// The stage of the latest recovery.
    pub recovery: Option<RecoveryStage>,
    /// When the latest recovery was detected, if it is finished.
    pub recovered_at: Option<standfast_domain::time::Time>,
    /// Whether the store no longer has this installation.
    pub is_data_lost: bool,
    /// Why the last check could not rule out lost writes.
    pub unverified: Option<String>,
    /// The store's generation at that check.
    pub(super) generation: Option<u64>,
}

#[derive(Default)]
pub(super) struct Pending {
    pub entries: Vec<LogEntry>,
    /// The number of entries that were ever added.
    pub added: u64,
    /// The partitions that this process has changed since it last advanced their counters.
    pub changed: BTreeSet<Partition>,
}

#[derive(Default)]
pub(crate) struct RecoveryState {
    is_enabled: AtomicBool,
    skips_submissions: AtomicBool,
    pub(super) needs_full_check: AtomicBool,
    pub(super) needs_segment: AtomicBool,
    pub(super) status: watch::Sender<StoreStatus>,
    /// The number of entries that their callers need not wait for any longer.
    pub(super) released: AtomicU64,
    /// Whether the current flush has advanced its counters, and waits only for the blob store.
    pub(super) has_counters: AtomicBool,
    /// Wakes those who wait for `status` or `released`. A `watch` would wake them in random order,
    /// which a simulation cannot reproduce.
    pub(super) changed: Notify,
    pending: Mutex<Pending>,
    wants_check: Arc<Notify>,
    wants_flush: Arc<Notify>,
}

impl RecoveryState {
    pub(super) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    pub(super) fn skip_confirming_submissions(&self) {
        self.skips_submissions.store(true, Ordering::Relaxed);
    }

    pub fn confirms_submissions(&self) -> bool {
        !self.skips_submissions.load(Ordering::Relaxed)
    }

    pub(super) fn requests(&self) -> (Arc<Notify>, Arc<Notify>) {
        (self.wants_check.clone(), self.wants_flush.clone())
    }

    pub(super) fn request_check(&self) {
        self.wants_check.notify_one();
    }

    pub(super) fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn status(&self) -> StoreStatus {
        self.status.borrow().clone()
    }

    pub fn recovered_at(&self) -> Option<standfast_domain::time::Time> {
        self.status.borrow().recovered_at
    }

    pub fn has_lost_work(&self) -> bool {
        self.status.borrow().recovery.is_some()
    }

    /// Also true while another process may know of a recovery that this one has yet to see.
    pub fn may_have_lost_work(&self, store: &dyn Store) -> bool {
        self.has_lost_work() || (self.is_enabled() && !self.is_verified(store.generation()))
    }

    pub fn require_data(&self) -> Result<(), StoreError> {
        let cause = "data loss: the store no longer contains this installation; restore Redis's \
                     files, or run `standfast restore --replace`";
        match self.status.borrow().is_data_lost {
            true => Err(StoreError::Unavailable(cause.to_owned())),
            false => Ok(()),
        }
    }

    /// Returns true if the store of this generation has all logged writes, or a recovery covers
    /// them.
    pub(super) fn is_verified(&self, generation: u64) -> bool {
        let status = self.status.borrow();
        status.generation == Some(generation) && status.unverified.is_none() && !status.is_data_lost
    }

    pub fn pause(&self, generation: u64) -> Option<StorePause> {
        let is_unverified = self.is_enabled()
            && (!self.is_verified(generation) || self.pending().entries.len() >= PENDING_MAX);
        let status = self.status.borrow();
        match status.recovery {
            Some(RecoveryStage::Reapplying) => Some(StorePause::Reapplying),
            Some(RecoveryStage::Reconciling) => Some(StorePause::Recovering),
            _ if is_unverified => Some(StorePause::Unverified),
            _ => status.unreplicated.as_ref().map(|_| StorePause::Unreplicated),
        }
    }

    /// Waits briefly until the store has been checked since it may last have lost writes.
    pub async fn checked(&self, store: &dyn Store, clock: &dyn Clock) {
        let is_current = |it: &StoreStatus| it.generation == Some(store.generation());
        if self.is_enabled() && !is_current(&self.status.borrow()) {
            self.request_check();
            self.wait_until(|| is_current(&self.status.borrow()), CHECK_WAIT_MAX, clock).await;
        }
    }

    async fn wait_until(&self, is_done: impl Fn() -> bool, timeout: Duration, clock: &dyn Clock) {
        let done = async {
            loop {
                let changed = self.changed.notified();
                if is_done() {
                    return;
                }
                changed.await;
            }
        };
        tokio::select! { biased; () = done => {} () = clock.sleep(timeout) => {} }
    }

    pub fn note_confirmation(&self, result: &Result<Timeline, StoreError>, now: Duration) {
        self.status.send_if_modified(|status| match (result, &status.unreplicated) {
            (Ok(_), Some(_)) => {
                tracing::info!("Redis replicas confirm writes again");
                status.unreplicated.take().is_some()
            }
            (Err(StoreError::Unreplicated(cause)), None) => {
                tracing::warn!(cause, "side effects and acknowledgements wait for Redis replicas");
                status.unreplicated.replace((now, cause.clone())).is_none()
            }
            _ => false,
        });
    }

    /// Queues an entry for the log, and returns its number.
    pub fn add(&self, entry: LogEntry) -> u64 {
        if !self.is_enabled() {
            return 0;
        }
        let mut pending = self.pending();
        pending.entries.push(entry);
        pending.added += 1;
        self.request_flush();
        pending.added
    }

    pub(super) fn request_flush(&self) {
        self.wants_flush.notify_one();
    }

    /// Waits until an entry is released. Returns false after a timeout.
    pub(super) async fn logged(&self, number: u64, clock: &dyn Clock) -> bool {
        let is_released = || self.released.load(Ordering::Acquire) >= number;
        self.wait_until(is_released, LOG_WAIT_MAX, clock).await;
        is_released()
    }

    /// Logs the outcomes of effects, whichever command has reported them.
    pub fn committed(&self, view: &View, events: &[Event]) {
        if self.is_enabled() {
            self.pending().changed.insert(view.task().partition());
            for entry in events.iter().filter_map(|event| outcome(view, &event.change)) {
                self.add(entry);
            }
        }
    }
}

fn outcome(view: &View, change: &Change) -> Option<LogEntry> {
    let (step, name, generation, receipt) = match change {
        Change::EffectNotApplied { step, name, generation, .. } => (step, name, generation, None),
        Change::EffectConfirmed { step, name, generation, output_round, intent: None, .. } => {
            let own = Key::Receipt(step.clone(), name.clone(), *generation);
            let key = output_round.map_or(own, |round| Key::Output(step.clone(), round));
            let Record::Payload(receipt) = view.get(&key).ok()?? else { return None };
            (step, name, generation, Some(receipt.clone()))
        }
        _ => return None,
    };
    let effect = view.effects(step).ok()?.remove(name)?;
    // An idempotent effect is resent under its key, so it needs no receipt.
    ((effect.class.needs_known_outcome() || receipt.is_none()) && effect.generation == *generation)
        .then(|| LogEntry::Outcome(IntentId::of(view.task(), step, name, &effect), receipt))
}
