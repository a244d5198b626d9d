//! The loaded records of a task at one header version, modified in place during a batch. A missing
//! entry is not loaded; `None` means that the record does not exist.

mod ancestors;
mod attempt;
mod cancellations;
mod changes;
mod effect_labels;
mod follow_up;
mod functions;
mod inherited;
mod ledger;
mod published;
mod slots;
mod sources;
mod steps;
mod superseded;
mod turn;
mod undo;

pub(crate) use self::undo::finishes_before_undo;

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::commit::CommitId;
use crate::error::{CommandRejection, DecideError};
use crate::ids::{StepId, TaskId};
use crate::state::lease::LeaseState;
use crate::state::outcome::Artifact;
use crate::state::record::{
    CHILDREN_CHUNK, ChildOutcomes, Claim, Confirmation, Definition, Dependent, Effects, Gate,
    Header, Key, Meta, Ownership, Payload, Record, Signals, StepState,
};
use crate::time::Time;

pub use self::attempt::Attempt;
pub use self::follow_up::FollowUp;
pub(crate) use self::ledger::{common_name, name_id, request_id};
use self::slots::{Slot, Slots, StepRecordKind};
pub(crate) use self::superseded::{call_digest, key_in};

/// A point to which a view can be rolled back.
#[derive(Clone, Copy, Debug)]
pub struct Savepoint {
    undo: usize,
}

/// The loaded records of one task.
#[derive(Clone, Debug)]
pub struct View {
    task: TaskId,
    slots: Slots,
    /// The values that changed records had before the batch. Sorted by key if `changes_pruned`,
    /// otherwise in order of change.
    changed: Vec<(Key, Option<Arc<Record>>)>,
    /// The undo log: the slot before each change, or `None` if the record was not loaded.
    undo: Vec<(Key, Option<Slot>)>,
    /// Incremented by each savepoint and each commit.
    savepoints: u64,
    /// True while the header is known to be absent. All records that are not loaded are then
    /// absent.
    task_missing: bool,
    /// False while `changed` may include records that equal their old value.
    changes_pruned: bool,
    /// True if this view has seen the task's creation and every commit since. Records that are not
    /// loaded are then absent, except those that change without the header.
    complete: bool,
    /// The creation time and revision of the task to which the retained immutable records belong.
    /// A task ID is reused when its idempotency key is submitted again after retention.
    retained_from: Option<(Time, u32, u32)>,
    /// The loaded records that [`Self::forget_announcements`] forgets.
    volatile: Vec<Key>,
    /// The follow-ups that applied events have queued, in order.
    pub follow_ups: VecDeque<FollowUp>,
}

impl View {
    /// Creates an empty view.
    pub fn new(task: TaskId) -> Self {
        Self {
            task,
            slots: Slots::default(),
            changed: Vec::new(),
            undo: Vec::new(),
            savepoints: 1,
            changes_pruned: true,
            task_missing: false,
            complete: false,
            retained_from: None,
            volatile: Vec::new(),
            follow_ups: VecDeque::new(),
        }
    }

    /// Creates a view of a task that does not exist: all its records are known to be absent.
    pub fn for_missing_task(task: TaskId) -> Self {
        let mut view = Self::new(task);
        view.load(Key::Header, None, None);
        view
    }

    pub fn task(&self) -> &TaskId {
        &self.task
    }

    /// Adds a loaded record, or marks it as absent.
    pub fn load(&mut self, key: Key, record: Option<Record>, version: Option<CommitId>) {
        if key == Key::Header {
            self.task_missing = record.is_none();
            if self.retained_from.take().is_some_and(|from| Some(from) != identity(record.as_ref()))
            {
                self.slots = Slots::default();
            }
        }
        self.volatile.extend(sources::is_announcement(&key).then(|| key.clone()));
        let record = record.map(Arc::new);
        self.slots.insert(key, Slot { record, version, ..Slot::default() });
    }

    /// Marks one record as absent. Unlike with [`View::load`], an absent header implies nothing
    /// about other records. Used to replay a log from the start.
    pub fn load_absent(&mut self, key: Key) {
        self.slots.insert(key, Slot::default());
    }

    /// Marks a record as absent unless it is loaded. This also applies long after the task's
    /// creation, when records that are not loaded may exist.
    pub fn assume_absent(&mut self, key: Key) {
        if !self.slots.contains(&key) {
            self.load_absent(key);
        }
    }

    /// Returns a view of those `keys` that are known. The records are shared, not copied.
    #[must_use]
    pub fn subset(&self, keys: impl IntoIterator<Item = Key>) -> Self {
        let mut part = Self::new(self.task.clone());
        for key in keys {
            match self.slots.get(&key) {
                Some(slot) => part.slots.insert(key, slot.clone()),
                None if self.is_known_absent(&key) => part.load_absent(key),
                None => {}
            }
        }
        part
    }

    /// Evicts a record.
    pub fn forget(&mut self, key: &Key) {
        self.slots.remove(key);
    }

    /// Evicts everything that another process may have changed, keeping only existing immutable
    /// records.
    pub fn forget_mutable(&mut self) {
        self.retained_from = identity(self.get(&Key::Header).ok().flatten()).or(self.retained_from);
        (self.task_missing, self.complete) = (false, false);
        self.slots.retain(|key, slot| key.is_immutable() && slot.record.is_some());
    }

    /// Returns the number of loaded records, including absent ones.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// True if nothing is loaded.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// True if the record is loaded or known to be absent.
    pub fn knows(&self, key: &Key) -> bool {
        self.slots.contains(key) || self.is_known_absent(key)
    }

    /// True if the header was loaded as absent.
    pub fn is_missing(&self) -> bool {
        self.task_missing
    }

    /// True if records that are not loaded are absent, except those that change without the header.
    pub fn is_complete(&self) -> bool {
        self.task_missing || self.complete
    }

    /// True if a record without a slot is known to be absent.
    fn is_known_absent(&self, key: &Key) -> bool {
        key.other_task().is_none()
            && !matches!(key, Key::Announcement(_))
            && (self.task_missing || (self.complete && !key.is_self_guarded()))
    }

    /// Returns the keys of all loaded records.
    pub fn known(&self) -> BTreeSet<Key> {
        self.slots.keys().collect()
    }

    /// Returns the version of a loaded record.
    pub fn version(&self, key: &Key) -> Option<CommitId> {
        self.slots.get(key).and_then(|slot| slot.version)
    }

    /// Fails with `MissingRecords`, listing all of `keys` that are not known.
    pub fn require(&self, keys: impl IntoIterator<Item = Key>) -> Result<(), DecideError> {
        let missing: Vec<Key> = keys.into_iter().filter(|key| !self.knows(key)).collect();
        if missing.is_empty() { Ok(()) } else { Err(DecideError::MissingRecords(missing)) }
    }

    /// Returns a record, or `None` if it is absent. Fails with `MissingRecords` if it is not
    /// loaded.
    pub fn get(&self, key: &Key) -> Result<Option<&Record>, DecideError> {
        match self.slots.get(key) {
            Some(slot) => Ok(slot.record.as_deref()),
            None if self.is_known_absent(key) => Ok(None),
            None => Err(DecideError::MissingRecords(vec![key.clone()])),
        }
    }

    /// Like [`Self::get`], for one of a step's records.
    fn of_step(&self, step: &StepId, row: StepRecordKind) -> Result<Option<&Record>, DecideError> {
        match self.slots.of_step(step, row) {
            Some(slot) => Ok(slot.record.as_deref()),
            None => self.get(&row.key(step)),
        }
    }

    /// Returns the header; absent means that there is no such task.
    pub fn header(&self) -> Result<&Header, DecideError> {
        match self.get(&Key::Header)? {
            Some(Record::Header(header)) => Ok(header),
            _ => Err(CommandRejection::TaskNotFound(self.task.clone()).into()),
        }
    }

    /// Returns the gate; absent means an open one.
    pub fn gate(&self) -> Result<Gate, DecideError> {
        match self.get(&Key::Gate)? {
            Some(Record::Gate(gate)) => Ok(gate.clone()),
            _ => Ok(Gate::default()),
        }
    }

    /// Returns the immutable data of the submission.
    pub fn meta(&self) -> Result<&Meta, DecideError> {
        match self.get(&Key::Meta)? {
            Some(Record::Meta(meta)) => Ok(meta),
            _ => Err(CommandRejection::TaskNotFound(self.task.clone()).into()),
        }
    }

    /// Returns the task's current ownership.
    pub fn owner(&self) -> Result<Ownership, DecideError> {
        match self.get(&Key::Owner)? {
            Some(Record::Owner(owner)) => Ok(owner.clone()),
            _ => Ok(Ownership::initial(self.meta()?)),
        }
    }

    /// Returns a step's definition; absent means that the task has no such step.
    pub fn definition(&self, step: &StepId) -> Result<&Definition, DecideError> {
        match self.of_step(step, StepRecordKind::Definition)? {
            Some(Record::Definition(definition)) => Ok(definition),
            _ => Err(CommandRejection::StepNotFound(step.clone()).into()),
        }
    }

    /// Returns a step's state; absent means pending with all needs left.
    pub fn step(&self, step: &StepId) -> Result<Cow<'_, StepState>, DecideError> {
        match self.of_step(step, StepRecordKind::Step)? {
            Some(Record::Step(state)) => Ok(Cow::Borrowed(state)),
            _ => Ok(Cow::Owned(StepState::pending(self.definition(step)?.needs_count))),
        }
    }

    /// Returns the claim on a step, if there is one.
    pub fn claim(&self, step: &StepId) -> Result<Option<&Claim>, DecideError> {
        match self.of_step(step, StepRecordKind::Claim)? {
            Some(Record::Claim(claim)) => Ok(Some(claim)),
            _ => Ok(None),
        }
    }

    /// True if a step's attempt must end. A stop does not end `finally`, cleanup and undo steps.
    pub fn must_end(&self, step: &StepId) -> Result<bool, DecideError> {
        self.require([Key::Gate, Key::Definition(step.clone())])?;
        let is_over = self.claim(step)?.is_some_and(|claim| claim.is_over_limit);
        let is_cancelled = self.definition(step)?.is_cancelled_by(&self.gate()?);
        Ok(is_over || (is_cancelled && !self.is_awaited_for_undo(step)?))
    }

    /// Returns the task's lease, if it has one.
    pub fn lease(&self) -> Result<Option<&LeaseState>, DecideError> {
        match self.get(&Key::Gate)? {
            Some(Record::Gate(gate)) if gate.is_leased => {}
            _ => return Ok(None),
        }
        match self.get(&Key::Lease)? {
            Some(Record::Lease(lease)) => Ok(Some(lease)),
            _ => Ok(None),
        }
    }

    /// Returns one chunk of a step's further dependents.
    pub fn dependents(&self, step: &StepId, chunk: u32) -> Result<&[Dependent], DecideError> {
        match self.get(&Key::Dependents(step.clone(), chunk))? {
            Some(Record::Dependents(dependents)) => Ok(dependents),
            _ => Ok(&[]),
        }
    }

    /// Returns a record that lists names.
    pub fn names(&self, key: &Key) -> Result<&[StepId], DecideError> {
        match self.get(key)? {
            Some(Record::Names(names)) => Ok(names),
            _ => Ok(&[]),
        }
    }

    /// Returns a step's output of one round.
    pub fn output(&self, step: &StepId, round: u32) -> Result<Option<&Payload>, DecideError> {
        match self.get(&Key::Output(step.clone(), round))? {
            Some(Record::Payload(payload)) => Ok(Some(payload)),
            _ => Ok(None),
        }
    }

    /// Returns the artifacts of a step.
    pub fn artifacts(&self, step: &StepId) -> Result<&[Artifact], DecideError> {
        match self.get(&Key::Artifacts(step.clone()))? {
            Some(Record::Artifacts(artifacts)) => Ok(artifacts),
            _ => Ok(&[]),
        }
    }

    /// Returns a step's effects, by name.
    pub fn effects(&self, step: &StepId) -> Result<Effects, DecideError> {
        match self.get(&Key::Effects(step.clone()))? {
            Some(Record::Effects(effects)) => Ok(effects.clone()),
            _ => Ok(Effects::new()),
        }
    }

    /// Returns the task's buffered signals and the steps waiting for signals.
    pub fn signals(&self) -> Result<Signals, DecideError> {
        match self.get(&Key::Signals)? {
            Some(Record::Signals(signals)) => Ok(signals.clone()),
            _ => Ok(Signals::default()),
        }
    }

    /// Returns the chunk of a step's child outcomes that contains `index`.
    pub fn child_outcomes(&self, step: &StepId, index: u32) -> Result<ChildOutcomes, DecideError> {
        match self.get(&Key::Children(step.clone(), index / CHILDREN_CHUNK))? {
            Some(Record::Children(outcomes)) => Ok(outcomes.clone()),
            _ => Ok(ChildOutcomes::default()),
        }
    }

    /// Returns the gates of the ancestors that apply to this task, the root first. Their
    /// restrictions apply here too.
    pub fn ancestor_gates(&self) -> Result<Vec<(TaskId, Gate)>, DecideError> {
        if !self.header()?.is_child {
            return Ok(Vec::new());
        }
        self.require([Key::Meta])?;
        let Some(parent) = &self.meta()?.parent else { return Ok(Vec::new()) };
        self.require(parent.ancestors.iter().cloned().map(Key::AncestorGate))?;
        let mut gates = Vec::new();
        for task in &parent.ancestors {
            let gate = match self.get(&Key::AncestorGate(task.clone()))? {
                Some(Record::Gate(gate)) => gate.clone(),
                _ => Gate::default(),
            };
            if gate.left_tree {
                gates.clear();
            }
            if !gate.closed || parent.is_stopped_by(task) {
                gates.push((task.clone(), gate));
            }
        }
        Ok(gates)
    }

    /// Returns a confirmed effect, by its number in the order of confirmation.
    pub fn confirmation(&self, number: u32) -> Result<&Confirmation, DecideError> {
        match self.get(&Key::Confirmation(number))? {
            Some(Record::Confirmation(confirmation)) => Ok(confirmation),
            _ => Err(CommandRejection::TaskNotFound(self.task.clone()).into()),
        }
    }

    /// Creates a savepoint, to roll back a command that fails partway.
    pub fn savepoint(&mut self) -> Savepoint {
        self.savepoints += 1;
        Savepoint { undo: self.undo.len() }
    }

    /// Reverts all changes since the savepoint. The caller must restore `follow_ups` from its own
    /// copy.
    pub fn rollback(&mut self, savepoint: Savepoint) {
        while self.undo.len() > savepoint.undo {
            let (key, slot) = self.undo.pop().expect("longer than the savepoint");
            if !slot.as_ref().is_some_and(|slot| slot.changed) {
                let place = self.changed.iter().rposition(|(changed, _)| *changed == key);
                place.map(|place| self.changed.remove(place));
            }
            self.restore(key, slot);
        }
    }

    /// Restores a slot. A record that was not loaded becomes unknown again, not absent.
    fn restore(&mut self, key: Key, slot: Option<Slot>) {
        match slot {
            Some(slot) => self.slots.insert(key, slot),
            None => self.slots.remove(&key),
        }
    }

    /// Writes or removes a record. It must be known.
    pub fn put(&mut self, key: Key, record: Option<Record>) -> Result<(), DecideError> {
        if !self.knows(&key) {
            return Err(DecideError::MissingRecords(vec![key]));
        }
        self.set(key, record);
        Ok(())
    }

    /// Writes a record that is new by construction (an immutable one), without loading it first.
    pub fn create(&mut self, key: Key, record: Record) {
        self.set(key, Some(record));
    }

    fn set(&mut self, key: Key, record: Option<Record>) {
        self.changes_pruned = false;
        let record = record.map(Arc::new);
        let noted = self.savepoints;
        let before = match self.slots.get_mut(&key) {
            Some(slot) if slot.is_saved(noted) => {
                slot.record = record;
                return;
            }
            Some(slot) => {
                let version = slot.version;
                Some(std::mem::replace(
                    slot,
                    Slot { record, version, saved_at: noted, changed: true },
                ))
            }
            None => {
                self.volatile.extend(sources::is_announcement(&key).then(|| key.clone()));
                let slot = Slot { record, version: None, saved_at: noted, changed: true };
                self.slots.insert(key.clone(), slot);
                None
            }
        };
        self.save_previous(key, before);
    }

    /// Saves a slot's value before its first change after a savepoint.
    fn save_previous(&mut self, key: Key, before: Option<Slot>) {
        if !before.as_ref().is_some_and(|slot| slot.changed) {
            let record = before.as_ref().and_then(|slot| slot.record.clone());
            self.changed.push((key.clone(), record));
        }
        self.undo.push((key, before));
    }

    /// Returns a mutable reference to a record, if it exists.
    fn record_mut(&mut self, key: Key) -> Option<&mut Record> {
        self.changes_pruned = false;
        let slot = self.slots.get_mut(&key).filter(|slot| slot.record.is_some())?;
        if !slot.is_saved(self.savepoints) {
            let before = slot.clone();
            (slot.saved_at, slot.changed) = (self.savepoints, true);
            self.save_previous(key.clone(), Some(before));
        }
        self.slots.get_mut(&key)?.record.as_mut().map(Arc::make_mut)
    }

    /// Changes the header in place.
    pub fn edit_header(&mut self, edit: impl FnOnce(&mut Header)) -> Result<(), DecideError> {
        self.header()?;
        if let Some(Record::Header(header)) = self.record_mut(Key::Header) {
            edit(header);
        }
        Ok(())
    }

    /// Changes the gate in place.
    pub fn edit_gate(&mut self, edit: impl FnOnce(&mut Gate)) -> Result<(), DecideError> {
        let mut gate = self.gate()?;
        edit(&mut gate);
        self.put(Key::Gate, Some(Record::Gate(gate)))
    }

    /// Changes the task's lease in place, if it has one.
    pub fn edit_lease(&mut self, edit: impl FnOnce(&mut LeaseState)) -> Result<(), DecideError> {
        if self.lease()?.is_some()
            && let Some(Record::Lease(lease)) = self.record_mut(Key::Lease)
        {
            edit(lease);
        }
        Ok(())
    }

    /// Changes a step's state in place.
    pub fn edit_step(
        &mut self,
        step: &StepId,
        edit: impl FnOnce(&mut StepState),
    ) -> Result<(), DecideError> {
        if let Some(Record::Step(state)) = self.record_mut(Key::Step(step.clone())) {
            edit(state);
            return Ok(());
        }
        let mut state = self.step(step)?.into_owned();
        edit(&mut state);
        self.put(Key::Step(step.clone()), Some(Record::Step(state)))
    }
}

fn identity(header: Option<&Record>) -> Option<(Time, u32, u32)> {
    let Some(Record::Header(header)) = header else { return None };
    Some((header.created_at, header.revised, header.policy_changes))
}

#[cfg(test)]
mod tests;
