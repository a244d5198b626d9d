//! Replays a task's event log to rebuild its records.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{CommitId, Scope};
use standfast_domain::error::DecideError;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::event::{
    ArtifactSummary, Change, Event, Inheriting, decode_event, verify_event,
};
use standfast_domain::state::evolve::evolve;
use standfast_domain::state::record::{DecodeError, FIRST_HASH, Key, Record};
use standfast_domain::state::view::View;

use super::digests;
use super::stored::{FoundRecord, read_found};
use crate::ports::BATCH_MAX;
use crate::{Engine, EngineError};

/// A problem in a task's event log or records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskFault {
    /// The number of the affected event, from 1.
    pub sequence: Option<u64>,
    /// The name of the affected record.
    pub record: Option<String>,
    /// The description, without the event number or record name.
    pub message: String,
    /// True if a repair can fix it.
    pub is_repairable: bool,
}

impl fmt::Display for TaskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(sequence) = self.sequence {
            write!(f, "event {sequence}: ")?;
        }
        if let Some(record) = &self.record {
            write!(f, "record {record}: ")?;
        }
        f.write_str(&self.message)
    }
}

/// An incremental replay of a task's event log.
pub(crate) struct LogFold<'e> {
    engine: &'e Engine,
    /// The replayed state. Records that no event changes are absent or, if immutable, as stored.
    pub view: View,
    /// The number of the next event, from 0.
    pub next: u64,
    /// The hash of the last replayed event.
    pub hash: String,
    /// The commits that wrote the replayed events.
    pub commits: BTreeSet<CommitId>,
    /// The artifacts of each step, according to its latest success that had any.
    pub artifacts: BTreeMap<StepId, Vec<ArtifactSummary>>,
    /// Problems in events, and in records whose digests they contain.
    pub faults: Vec<TaskFault>,
    /// True if the replay cannot continue: the hash chain is broken, or the plan is damaged.
    pub is_stuck: bool,
}

impl<'e> LogFold<'e> {
    pub fn new(engine: &'e Engine, task: &TaskId) -> Self {
        Self {
            engine,
            view: View::new(task.clone()),
            next: 0,
            hash: FIRST_HASH.to_owned(),
            commits: BTreeSet::new(),
            artifacts: BTreeMap::new(),
            faults: Vec::new(),
            is_stuck: false,
        }
    }

    /// Replays up to but excluding event `end`, or to the end of the log.
    #[boxed]
    pub async fn advance(&mut self, end: Option<u64>) -> Result<(), EngineError> {
        let end = end.unwrap_or(u64::MAX);
        if self.next == 0 {
            self.preload_definitions().await?;
        }
        while self.next < end && !self.is_stuck {
            let scope = Scope::Task(self.view.task().clone());
            let page = self.engine.store().read_events(&scope, self.next, BATCH_MAX).await?;
            if page.is_empty() {
                return Ok(());
            }
            let wanted = usize::try_from(end - self.next).unwrap_or(usize::MAX);
            for bytes in page.iter().take(wanted) {
                self.take(bytes).await?;
                if self.is_stuck {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Loads step definitions in batches, because nearly every event needs one. A damaged record is
    /// skipped here, and reported by the event that needs it.
    async fn preload_definitions(&mut self) -> Result<(), EngineError> {
        let task = self.view.task().clone();
        // Each outcome that adds steps starts a chunk, so there may be thousands.
        let mut chunks = 0..4;
        loop {
            let keys: Vec<Key> = chunks.clone().map(Key::Order).collect();
            let order = read_found(self.engine, &task, &keys).await?;
            let names = order.iter().flat_map(|found| match found.record() {
                Some(Record::Names(names)) => names.as_slice(),
                _ => &[],
            });
            // A revision replaces both records, so they are read together.
            let keys =
                names.flat_map(|it| [Key::Definition(it.clone()), Key::Needs(it.clone(), 0)]);
            let keys: Vec<Key> = keys.collect();
            for (key, found) in keys.iter().zip(read_found(self.engine, &task, &keys).await?) {
                if let Ok(Some(record)) = found.content {
                    self.view.load(key.clone(), Some(as_added(record)), None);
                }
            }
            if order.last().and_then(FoundRecord::record).is_none() {
                return Ok(());
            }
            chunks = chunks.end..chunks.end * 4;
        }
    }

    /// Runs a query on the replayed view, loading records on demand. Returns `None` if a required
    /// record is damaged.
    pub async fn ask<T>(
        &mut self,
        question: impl Fn(&View) -> Result<T, DecideError>,
    ) -> Result<Option<T>, EngineError> {
        loop {
            match question(&self.view) {
                Ok(answer) => return Ok(Some(answer)),
                Err(DecideError::Rejected(refusal)) => return Err(refusal.into()),
                Err(DecideError::MissingRecords(keys)) => self.load_immutable(keys).await?,
            }
            if self.is_stuck {
                return Ok(None);
            }
        }
    }

    /// Returns true if the log has events that have not been replayed.
    pub async fn has_more(&self) -> Result<bool, EngineError> {
        let scope = Scope::Task(self.view.task().clone());
        Ok(!self.engine.store().read_events(&scope, self.next, 1).await?.is_empty())
    }

    /// Verifies and replays the next event.
    async fn take(&mut self, bytes: &[u8]) -> Result<(), EngineError> {
        let checked = verify_event(self.next, bytes, &self.hash)
            .and_then(|hash| Ok((hash, decode_event(self.next, bytes)?)));
        let (hash, stored) = match checked {
            Ok(checked) => checked,
            Err(error) => {
                self.stop_at_event(reason(error));
                return Ok(());
            }
        };
        for fault in
            digests::mismatches(self.engine, self.view.task(), &stored.event.change).await?
        {
            self.add_fault(fault.record.as_ref(), fault.message);
            self.is_stuck |= fault.is_plan;
        }
        if !self.is_stuck && self.fold(&stored.event).await? {
            self.hash = hash;
            self.commits.insert(stored.commit);
            self.next += 1;
        }
        Ok(())
    }

    /// Applies one event. Returns false if it cannot be applied to the current state.
    async fn fold(&mut self, event: &Event) -> Result<bool, EngineError> {
        loop {
            let savepoint = self.view.savepoint();
            match evolve(&mut self.view, event) {
                Ok(()) => {
                    self.view.follow_ups.clear();
                    self.note_artifacts(&event.change);
                    return Ok(true);
                }
                Err(DecideError::MissingRecords(keys)) => {
                    self.view.rollback(savepoint);
                    self.load_immutable(keys).await?;
                    if self.is_stuck {
                        return Ok(false);
                    }
                }
                Err(DecideError::Rejected(refusal)) => {
                    self.stop_at_event(format!("cannot be replayed: {refusal}"));
                    return Ok(false);
                }
            }
        }
    }

    fn note_artifacts(&mut self, change: &Change) {
        if let Change::StepSucceeded { step, artifacts, .. }
        | Change::StepInherited(Inheriting { step, artifacts, .. }) = change
            && !artifacts.is_empty()
        {
            self.artifacts.insert(step.clone(), artifacts.clone());
        }
    }

    /// Loads immutable records from the store. Mutable ones start absent and come from the log.
    async fn load_immutable(&mut self, keys: Vec<Key>) -> Result<(), EngineError> {
        let (immutable, mutable): (Vec<Key>, Vec<Key>) =
            keys.into_iter().partition(Key::is_immutable);
        let found = read_found(self.engine, self.view.task(), &immutable).await?;
        for (key, found) in immutable.into_iter().zip(found) {
            match found.content {
                Ok(record) => self.view.load(key, record.map(as_added), None),
                Err(damage) => {
                    self.add_fault(Some(&key), damage.reason);
                    self.is_stuck = true;
                }
            }
        }
        mutable.into_iter().for_each(|key| self.view.load_absent(key));
        Ok(())
    }

    /// Records a problem in the next event, and stops the replay.
    pub fn stop_at_event(&mut self, message: String) {
        self.add_fault(None, message);
        self.is_stuck = true;
    }

    /// Records a problem found at the next event. A record is reported only once, although several
    /// events may contain its digest.
    fn add_fault(&mut self, record: Option<&Key>, message: String) {
        let (sequence, record) = (Some(self.next + 1), record.map(Key::field));
        if record.is_none() || !self.faults.iter().any(|fault| fault.record == record) {
            self.faults.push(TaskFault { sequence, record, message, is_repairable: false });
        }
    }
}

/// Reverts a definition to its first policy. The log has the later changes.
fn as_added(record: Record) -> Record {
    match record {
        Record::Definition(it) if it.original_policy.is_some() => {
            Record::Definition(Box::new(it.as_added().into_owned()))
        }
        other => other,
    }
}

/// Returns an event's decoding error without its location, which is reported separately.
fn reason(error: DecodeError) -> String {
    match error {
        DecodeError::Malformed { reason, .. } => reason,
        newer @ DecodeError::Newer { .. } => newer.to_string(),
    }
}
