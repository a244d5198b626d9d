//! The model's state and its fingerprint.
//!
//! A state consists of the store, the caches of two processes, the attempts of two workers, the
//! queued messages, the time, and ledgers of past events. The fingerprint omits what no rule reads,
//! so that equivalent states are merged:
//!
//! - Commit IDs. All that matters about a cached version is whether it is still current. IDs are
//!   never reused, so all stale versions are equivalent.
//! - The header's event counter and hash, which `decide` and `evolve` never read.
//! - Human-readable messages, and the times at which things ended.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use standfast_domain::commit::{Commit, CommitId, Guard};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::index::IndexEntry;
use standfast_domain::state::invariants::Records;
use standfast_domain::state::ledger::LedgerRecord;
use standfast_domain::state::outcome::FailureClass;
use standfast_domain::state::record::{
    Claim, EffectStatus, FIRST_HASH, Gate, Header, Key, Record, StepStatus,
};
use standfast_domain::state::view::View;
use standfast_domain::time::Time;

use super::effects::{ExternalState, SendStage};
use super::rules::RuleViolation;

/// A record as the store holds it.
pub struct ModelRecord {
    pub record: Record,
    /// The record's field name in the store.
    pub field: String,
    pub version: CommitId,
    /// A hash of the parts that the rules read.
    pub fingerprint: u64,
}

/// A message that wakes a worker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ModelMessage {
    pub step: StepId,
    pub attempt: u32,
    pub epoch: u32,
}

/// A handler's outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandlerResult {
    Success,
    Failure(FailureClass),
}

/// An attempt that a worker believes it holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerAttempt {
    pub step: StepId,
    pub attempt: u32,
    pub epoch: u32,
    pub stage: SendStage,
    /// The end of the window for sending the effect.
    pub send_before: Time,
    /// The outcome that the worker already reported, if the response was lost.
    pub reported: Option<HandlerResult>,
}

/// The remaining budget for events that could otherwise repeat forever.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct EventBudget {
    /// Crashes, lost and duplicate messages, lost responses, hand-backs, and expiries of live
    /// workers' claims.
    pub faults: u8,
    /// Handler failures.
    pub failures: u8,
    /// Answers to holds, and signals.
    pub answers: u8,
    /// Stops of the task.
    pub stops: u8,
    /// Stops of single attempts, and manual takeovers of steps.
    pub attempt_stops: u8,
    /// Pauses. Each may be followed by a resume.
    pub pauses: u8,
    pub rewinds: u8,
}

/// The complete state of the model.
#[derive(Clone)]
pub struct ModelState {
    pub records: Arc<BTreeMap<Key, Arc<ModelRecord>>>,
    pub entries: Arc<BTreeSet<IndexEntry>>,
    pub views: [Arc<View>; 2],
    pub workers: [Option<WorkerAttempt>; 2],
    pub messages: BTreeSet<ModelMessage>,
    pub now: Time,
    pub left: EventBudget,
    /// The attempts that have started, by step and number.
    pub started: Arc<BTreeSet<(StepId, u32)>>,
    /// The steps that have settled, with their rounds.
    pub settled: Arc<BTreeSet<(StepId, u32)>>,
    /// The external system's record of each step's effect.
    pub external_effects: BTreeMap<StepId, ExternalState>,
    /// The confirmed effects, by step and generation.
    pub receipts: Arc<BTreeSet<(StepId, u32)>>,
    /// The rule that was violated on the path to this state.
    pub broken: Option<RuleViolation>,
    commits: u64,
    stored: u64,
    cached: [u64; 2],
}

impl ModelState {
    /// Creates a state with an empty store.
    pub fn new(task: &TaskId, now: Time, left: EventBudget) -> Self {
        let view = Arc::new(View::new(task.clone()));
        Self {
            records: Arc::default(),
            entries: Arc::default(),
            views: [view.clone(), view],
            workers: [None, None],
            messages: BTreeSet::new(),
            now,
            left,
            started: Arc::default(),
            settled: Arc::default(),
            external_effects: BTreeMap::new(),
            receipts: Arc::default(),
            broken: None,
            commits: 0,
            stored: 0,
            cached: [0, 0],
        }
    }

    pub fn next_commit(&self) -> CommitId {
        CommitId(self.commits + 1)
    }

    /// Applies a commit atomically, as a store does. Returns false on a conflict.
    pub fn commit(&mut self, commit: &Commit, view: &View) -> bool {
        let stored = |field: &str| self.records.values().find(|kept| kept.field == field);
        let holds = |guard: &Guard| stored(&guard.field).map(|kept| kept.version) == guard.version;
        if !commit.guards.iter().all(holds) {
            return false;
        }
        let changed: Vec<_> = view.changes().filter(|(_, before, now)| before != now).collect();
        let named = changed.iter().map(|(key, _, now)| (key.field(), now.is_some()));
        let written = commit.writes.iter().map(|(field, bytes)| (field.clone(), bytes.is_some()));
        let replaced = commit.replacements().map(|(_, field, _)| (field.to_owned(), true));
        let written = BTreeSet::from_iter(written.chain(replaced));
        assert_eq!(BTreeSet::from_iter(named), written, "a commit writes what has changed");
        let records = Arc::make_mut(&mut self.records);
        for (key, _, now) in changed {
            match now {
                Some(record) => {
                    let (field, print) = (key.field(), record_fingerprint(key, record));
                    let kept = ModelRecord {
                        record: record.clone(),
                        field,
                        version: commit.id,
                        fingerprint: print,
                    };
                    records.insert(key.clone(), Arc::new(kept));
                }
                None => {
                    records.remove(key);
                }
            }
        }
        let entries = Arc::make_mut(&mut self.entries);
        for change in &commit.indexes {
            let entry = (change.index.clone(), change.member.clone());
            match change.add {
                true => entries.insert(entry),
                false => entries.remove(&entry),
            };
        }
        self.commits += 1;
        let mut stored = DefaultHasher::new();
        self.records.values().for_each(|kept| stored.write_u64(kept.fingerprint));
        self.entries.hash(&mut stored);
        self.stored = stored.finish();
        true
    }

    /// Sets the cache of a process, and recomputes the fingerprints of both caches.
    pub fn cache(&mut self, process: usize, mut view: View) {
        view.forget(&Key::Owner); // no scenario's commands read it
        view.forget_announcements();
        self.views[process] = Arc::new(view);
        self.cached = [0, 1].map(|process| self.print_of_cache(process));
    }

    fn print_of_cache(&self, process: usize) -> u64 {
        let view = &self.views[process];
        let mut cached = DefaultHasher::new();
        for key in view.known() {
            key.hash(&mut cached);
            let stored = self.records.get(&key).map(|kept| kept.version);
            let same = view.version(&key) == stored;
            same.hash(&mut cached);
            if !same {
                let record = view.get(&key).expect("it is known");
                cached.write_u64(record.map_or(0, |record| record_fingerprint(&key, record)));
            }
        }
        cached.finish()
    }

    /// Returns true if a process has cached the current version of every record.
    pub fn is_current(&self, process: usize) -> bool {
        let view = &self.views[process];
        let same = |(key, kept): (&Key, &Arc<ModelRecord>)| view.version(key) == Some(kept.version);
        let is_cached = |key: &Key| !matches!(key, Key::Owner | Key::Ledger(..) | Key::Rewound(_));
        self.records.iter().filter(|(key, _)| is_cached(key)).all(same)
    }

    /// Returns true if a process has cached the current header, as the last one to log a commit
    /// has.
    pub fn has_last_commit(&self, process: usize) -> bool {
        let stored = self.records.get(&Key::Header).map(|kept| kept.version);
        self.views[process].version(&Key::Header) == stored
    }

    /// Returns the fingerprint of the store.
    pub fn stored(&self) -> u64 {
        self.stored
    }

    /// Returns the fingerprint of the whole state.
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }

    pub fn get(&self, key: &Key) -> Option<&Record> {
        self.records.get(key).map(|kept| &kept.record)
    }

    pub fn header(&self) -> &Header {
        match self.get(&Key::Header) {
            Some(Record::Header(header)) => header,
            _ => panic!("the task has no header"),
        }
    }

    pub fn gate(&self) -> Gate {
        match self.get(&Key::Gate) {
            Some(Record::Gate(gate)) => gate.clone(),
            _ => Gate::default(),
        }
    }

    pub fn claims(&self) -> impl Iterator<Item = (&StepId, &Claim)> {
        self.records.iter().filter_map(|(key, kept)| match (key, &kept.record) {
            (Key::Claim(step), Record::Claim(claim)) => Some((step, claim)),
            _ => None,
        })
    }

    /// Lists the steps that have a state record, with their statuses.
    pub fn statuses(&self) -> impl Iterator<Item = (&StepId, &StepStatus)> {
        self.records.iter().filter_map(|(key, kept)| match (key, &kept.record) {
            (Key::Step(step), Record::Step(state)) => Some((step, &state.status)),
            _ => None,
        })
    }

    /// Lists the members of an index.
    pub fn members<'a>(&'a self, index: &'a str) -> impl Iterator<Item = &'a String> {
        self.entries.iter().filter(move |(name, _)| name == index).map(|(_, member)| member)
    }

    pub fn all(&self) -> Records {
        self.records.iter().map(|(key, kept)| (key.clone(), kept.record.clone())).collect()
    }
}

impl Hash for ModelState {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.stored);
        self.cached.hash(state);
        for run in &self.workers {
            let run = run.as_ref();
            let told = run.and_then(|run| run.reported).map(|said| match said {
                HandlerResult::Success => "success",
                HandlerResult::Failure(class) => class.as_str(),
            });
            run.map(|run| (&run.step, run.attempt, run.epoch, told)).hash(state);
            run.map(|run| (run.stage, run.send_before)).hash(state);
        }
        self.messages.hash(state);
        self.now.hash(state);
        self.left.hash(state);
        self.started.hash(state);
        self.settled.hash(state);
        self.external_effects.hash(state);
        self.receipts.hash(state);
        self.broken.is_some().hash(state);
    }
}

impl PartialEq for ModelState {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint() == other.fingerprint()
    }
}

/// Shows the fields that help to read a counterexample.
impl fmt::Debug for ModelState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let steps: Vec<_> = self.statuses().collect();
        f.debug_struct("State")
            .field("broken", &self.broken.as_ref().map(|broken| (broken.rule, &broken.why)))
            .field("phase", &self.header().phase)
            .field("gate", &self.gate())
            .field("steps", &steps)
            .field("claims", &self.claims().collect::<Vec<_>>())
            .field("entries", &self.entries)
            .field("outside", &self.external_effects)
            .field("workers", &self.workers)
            .field("messages", &self.messages)
            .field("now", &self.now)
            .field("left", &self.left)
            .finish_non_exhaustive()
    }
}

/// Hashes the parts of a record that the rules read.
fn record_fingerprint(key: &Key, record: &Record) -> u64 {
    let mut plain = record.clone();
    match &mut plain {
        Record::Header(header) => {
            header.next_event = 0;
            header.hash = FIRST_HASH.to_owned();
        }
        Record::Step(state) => {
            if let Some(last) = &mut state.last {
                (last.started_at, last.ended_at) = (Time(0), Time(0));
                last.after_stop = false; // only settlements read it
            }
            state.after_stop = false;
            if let Some(failure) = &mut state.failure {
                failure.at = Time(0);
                if failure.class == FailureClass::Lost {
                    failure.message.clear(); // it names a worker and a time
                }
            }
            match &mut state.status {
                StepStatus::Succeeded { at }
                | StepStatus::Failed { at, .. }
                | StepStatus::Skipped { at, .. } => {
                    *at = Time(0);
                }
                StepStatus::Held { hold } => hold.message.clear(),
                StepStatus::Pending | StepStatus::Ready { .. } | StepStatus::Retrying { .. } => {}
            }
        }
        Record::Confirmation(landing) => landing.at = Time(0),
        Record::Ledger(record) => {
            if let LedgerRecord::Entry(entry) = &mut **record {
                entry.at = Time(0);
                entry.holders.iter_mut().for_each(|holder| holder.at = Time(0));
            }
        }
        Record::Effects(effects) => {
            for effect in effects.values_mut() {
                effect.intended_at = Time(0);
                (effect.after_stop, effect.intended_after_stop) = (false, false);
                effect.uncertain_at_stop = None;
                match &mut effect.status {
                    EffectStatus::Confirmed { at, .. } | EffectStatus::NotApplied { at, .. } => {
                        *at = Time(0)
                    }
                    EffectStatus::Uncertain { since } => *since = Time(0),
                    EffectStatus::InFlight => {}
                }
            }
        }
        _ => {}
    }
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    plain.encode().hash(&mut hasher);
    hasher.finish()
}
