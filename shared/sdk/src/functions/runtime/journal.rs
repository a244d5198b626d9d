//! Matches the calls that a function's code makes with the entries of its journal.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};

use serde_json::Value;
use standfast_protocol::functions::{CallStatus, FunctionCall, JournalEntry};

use super::identity::CallIds;
use super::sharing::json_size;
use super::signals::{SignalWait, UnreadSignal};
use super::spec::{Base, CallSpec};
use crate::HandlerError;

/// The number of recent calls whose arguments are kept for sharing, in total and per handler.
const BASES_MAX: usize = 6;
const HANDLER_BASES_MAX: usize = 2;

/// The version of the replay rules. Version 2 passes the signal of a dropped wait to the next one.
pub(crate) const RUNTIME: u32 = 2;

/// The state that a function's code shares with its driver.
#[derive(Default)]
pub(crate) struct Journal {
    /// The code's result, once it has returned.
    pub ending: Option<Result<Value, HandlerError>>,
    /// The recorded calls that the code has not made yet.
    pub expected: BTreeSet<String>,
    /// Whether the journal was recorded under version 1 of the replay rules.
    pub(super) is_version_1: bool,
    /// The calls whose entries have not been delivered.
    pub(super) pending: HashMap<String, PendingCall>,
    /// The pending calls that have not been sent, by sequence number.
    pub(super) unsent: BTreeMap<u64, String>,
    /// The pending inline calls that have been sent.
    pub(super) inline: BTreeSet<String>,
    /// The pending calls whose cancellation has not been sent.
    pub(super) cancelled: BTreeSet<String>,
    /// The cancelled calls that settled anyway. A new call may repeat their effects.
    pub(super) discarded: BTreeSet<String>,
    /// The undelivered entries.
    pub(super) entries: VecDeque<JournalEntry>,
    /// The delivered entries that their futures have not taken yet.
    results: HashMap<String, JournalEntry>,
    /// The signals among `results`.
    signal_results: HashMap<String, UnreadSignal>,
    /// The signals of dropped waits, by journal position.
    unread_signals: BTreeMap<u32, UnreadSignal>,
    /// The entries without a fingerprint whose calls the code has not made, with their positions.
    kept: HashMap<String, (u32, JournalEntry)>,
    markers: HashMap<String, bool>,
    /// Ordered from the oldest.
    bases: Vec<Arc<Base>>,
    ids: CallIds,
    calls_made: u64,
    delivered: u32,
    delivered_bytes: usize,
}

pub(super) struct PendingCall {
    pub id: String,
    pub sequence: u64,
    pub spec: CallSpec,
    /// Whether the call was found on the server at the start of an attempt or in the journal.
    pub is_recorded: bool,
    /// `None` if nothing awaits the result.
    pub waker: Option<Waker>,
    seen: u32,
    bases: Vec<Arc<Base>>,
}

impl PendingCall {
    pub fn message(&self) -> FunctionCall {
        self.spec.message(&self.id, self.seen, &self.bases)
    }
}

impl Journal {
    /// Makes a call and returns its ID.
    pub fn call(&mut self, prefix: &str, spec: CallSpec, waker: &Waker) -> String {
        let id = self.ids.next(&format!("{prefix}{}", spec.name));
        self.add(id.clone(), spec, Some(waker.clone()));
        id
    }

    /// Records a version marker, unless the history continues without it.
    pub fn mark(&mut self, prefix: &str, spec: CallSpec) -> bool {
        let name = format!("{prefix}{}", spec.name);
        if let Some(is_marked) = self.markers.get(&name) {
            return *is_marked;
        }
        let id = self.ids.next(&name);
        let is_marked =
            self.expected.is_empty() || self.expected.contains(&id) || self.kept.contains_key(&id);
        self.markers.insert(name, is_marked);
        if is_marked {
            self.add(id, spec, None);
        }
        is_marked
    }

    fn add(&mut self, id: String, spec: CallSpec, waker: Option<Waker>) {
        let kept = self.kept.remove(&id);
        let is_recorded = self.expected.remove(&id) || kept.is_some();
        if let Some((_, entry)) = kept.filter(|(position, _)| *position < self.delivered) {
            self.results.insert(id, entry);
            return;
        }
        if let Some(wait) = SignalWait::of(&spec).filter(|_| !is_recorded)
            && let Some(signal) =
                self.unread_signals.extract_if(.., |_, it| wait.covers(&it.wait)).next()
        {
            return self.set_signal(id, signal.1);
        }
        self.calls_made += 1;
        let (sequence, seen) = (self.calls_made, self.delivered);
        let bases = if spec.is_shareable() { self.bases.clone() } else { Vec::new() };
        self.unsent.insert(sequence, id.clone());
        let call = PendingCall { id: id.clone(), sequence, spec, is_recorded, waker, seen, bases };
        self.pending.insert(id, call);
    }

    pub fn poll_result(&mut self, id: &str, waker: &Waker) -> Poll<JournalEntry> {
        if let Some(entry) = self.results.remove(id) {
            self.signal_results.remove(id);
            return Poll::Ready(entry);
        }
        if let Some(call) = self.pending.get_mut(id) {
            call.waker = Some(waker.clone());
        }
        Poll::Pending
    }

    /// Returns the IDs of the waits whose signals the code has not taken, oldest first.
    pub fn unread_waits(&self) -> Vec<String> {
        let unread = self.unread_signals.values().chain(self.signal_results.values());
        let by_position: BTreeMap<_, _> = unread.map(|it| (it.position, &it.entry.step)).collect();
        by_position.into_values().cloned().collect()
    }

    fn set_signal(&mut self, id: String, signal: UnreadSignal) {
        self.results.insert(id.clone(), signal.entry.clone());
        self.signal_results.insert(id, signal);
    }

    /// Passes the signal of a dropped wait to the oldest wait that accepts it, now or later. That
    /// wait's own call is cancelled; if a signal reaches it first, that one is passed on in turn.
    fn return_signal(&mut self, signal: UnreadSignal) {
        let accepts = |call: &&PendingCall| {
            call.waker.is_some()
                && SignalWait::of(&call.spec).is_some_and(|it| it.covers(&signal.wait))
        };
        let oldest = self.pending.values().filter(accepts).min_by_key(|call| call.sequence);
        match oldest.and_then(|call| Some((call.id.clone(), call.waker.clone()?))) {
            Some((id, waker)) => {
                self.cancel(&id);
                self.set_signal(id, signal);
                waker.wake();
            }
            None => drop(self.unread_signals.insert(signal.position, signal)),
        }
    }

    /// Once the server has a call, it stays pending until its entry arrives.
    pub fn cancel(&mut self, id: &str) {
        let unread = self.results.remove(id);
        if let Some(signal) = self.signal_results.remove(id) {
            return self.return_signal(signal);
        }
        self.discarded.extend(unread.map(|entry| entry.step));
        let Some(call) = self.pending.get_mut(id) else { return };
        call.waker = None;
        if self.unsent.remove(&call.sequence).is_some() && !call.is_recorded {
            self.pending.remove(id);
        } else {
            if matches!(call.spec.target, super::Target::Inline(_)) {
                self.inline.insert(id.to_owned());
            }
            self.cancelled.insert(id.to_owned());
        }
    }

    /// Returns the number of entries received.
    pub(super) fn received(&self) -> u32 {
        self.delivered + self.entries.len() as u32
    }

    pub(super) fn receive(&mut self, entry: JournalEntry) {
        if entry.fingerprint.is_some() || self.pending.contains_key(&entry.step) {
            self.note_recorded(&entry.step);
        } else {
            self.kept.insert(entry.step.clone(), (self.received(), entry.clone()));
        }
        self.entries.push_back(entry);
    }

    /// Notes that the server has a call.
    pub(super) fn note_recorded(&mut self, id: &str) {
        if let Some(call) = self.pending.get_mut(id) {
            call.is_recorded = true;
        } else {
            self.expected.insert(id.to_owned());
        }
    }

    /// Passes the next entry to its call, if the code has made it.
    pub(super) fn deliver(&mut self) {
        let Some(entry) = self.entries.pop_front() else { return };
        self.delivered += 1;
        self.expected.remove(&entry.step);
        let Some(call) = self.pending.remove(&entry.step) else { return };
        self.unsent.remove(&call.sequence);
        self.inline.remove(&call.id);
        if self.cancelled.remove(&call.id) && entry.status != CallStatus::Cancelled {
            self.discarded.insert(call.id.clone());
        }
        let has_signal = entry.status == CallStatus::Succeeded && !self.is_version_1;
        if let Some(wait) = SignalWait::of(&call.spec).filter(|_| has_signal) {
            self.delivered_bytes += json_size(&entry.output);
            let signal = UnreadSignal { position: self.delivered, wait, entry };
            let Some(waker) = call.waker else { return self.return_signal(signal) };
            self.set_signal(call.id, signal);
            return waker.wake();
        }
        if call.spec.is_shareable() && entry.fingerprint.is_some() {
            self.add_base(Base { id: call.id.clone(), spec: call.spec });
        }
        if let Some(waker) = call.waker {
            self.delivered_bytes += json_size(&entry.output);
            self.results.insert(call.id, entry);
            waker.wake();
        }
    }

    fn add_base(&mut self, base: Base) {
        let is_same = |old: &Arc<Base>| old.spec.name == base.spec.name;
        if self.bases.iter().filter(|old| is_same(old)).count() == HANDLER_BASES_MAX {
            self.bases.remove(self.bases.iter().position(is_same).unwrap_or(0));
        } else if self.bases.len() == BASES_MAX {
            self.bases.remove(0);
        }
        self.bases.push(Arc::new(base));
    }

    /// Estimates the data that the journal and the code may be holding.
    pub(super) fn bytes(&self) -> usize {
        let bases = self.bases.iter().map(|base| base.spec.bytes);
        let pending = self.pending.values().map(|call| call.spec.bytes);
        self.delivered_bytes + bases.chain(pending).sum::<usize>()
    }
}
