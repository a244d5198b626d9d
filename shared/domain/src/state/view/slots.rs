//! Record storage for a view. Commands read a few records repeatedly, so task records have fixed
//! slots and step records are grouped by step. Only the rest is looked up by full key.

use std::sync::Arc;

use foldhash::fast::FixedState;
use indexmap::IndexMap;

use crate::commit::CommitId;
use crate::ids::StepId;
use crate::state::record::{Key, Record};

/// A loaded record, or its known absence.
#[derive(Clone, Debug, Default)]
pub(super) struct Slot {
    pub record: Option<Arc<Record>>,
    pub version: Option<CommitId>,
    /// The savepoint after which it was last changed. The undo log then has its earlier value, so
    /// further changes need not save it again.
    pub saved_at: u64,
    /// True if the current batch has changed it.
    pub changed: bool,
}

impl Slot {
    /// True if its value at a savepoint is in the undo log, so that it may be changed in place.
    pub fn is_saved(&self, savepoint: u64) -> bool {
        self.changed && self.saved_at == savepoint
    }
}

/// Loaded records, by key. The maps iterate in an order that does not depend on their hashes.
#[derive(Clone, Debug, Default)]
pub(super) struct Slots {
    of_task: [Option<Slot>; TASK_SLOTS],
    of_steps: IndexMap<StepId, [Option<Slot>; STEP_SLOTS], FixedState>,
    others: IndexMap<Key, Slot, FixedState>,
    len: usize,
}

const TASK_SLOTS: usize = 4;
const STEP_SLOTS: usize = 3;

/// The index of a record within a step's row of slots.
#[derive(Clone, Copy)]
pub(super) enum StepRecordKind {
    Definition,
    Step,
    Claim,
}

impl StepRecordKind {
    /// Returns the record's key.
    pub fn key(self, step: &StepId) -> Key {
        match self {
            Self::Definition => Key::Definition(step.clone()),
            Self::Step => Key::Step(step.clone()),
            Self::Claim => Key::Claim(step.clone()),
        }
    }
}

/// The location of a key's slot.
enum SlotPosition<'a> {
    OfTask(usize),
    OfStep(&'a StepId, StepRecordKind),
    Other,
}

fn slot_position(key: &Key) -> SlotPosition<'_> {
    match key {
        Key::Header => SlotPosition::OfTask(0),
        Key::Gate => SlotPosition::OfTask(1),
        Key::Meta => SlotPosition::OfTask(2),
        Key::Owner => SlotPosition::OfTask(3),
        Key::Definition(step) => SlotPosition::OfStep(step, StepRecordKind::Definition),
        Key::Step(step) => SlotPosition::OfStep(step, StepRecordKind::Step),
        Key::Claim(step) => SlotPosition::OfStep(step, StepRecordKind::Claim),
        Key::Prewrite
        | Key::Listing
        | Key::Signals
        | Key::Signal(_)
        | Key::Order(_)
        | Key::Roots(_)
        | Key::Needs(..)
        | Key::Dependents(..)
        | Key::Resolution(..)
        | Key::ModifiedInput(..)
        | Key::Description(..)
        | Key::Output(..)
        | Key::Blob(..)
        | Key::Result(_)
        | Key::ResultQueues
        | Key::Input(_)
        | Key::State(_)
        | Key::Artifacts(_)
        | Key::Failure(_)
        | Key::Log(..)
        | Key::Check(..)
        | Key::Effects(_)
        | Key::Request(..)
        | Key::Receipt(..)
        | Key::Confirmation(_)
        | Key::SuspendedTimer(_)
        | Key::Children(..)
        | Key::Journal(..)
        | Key::Inherited(_)
        | Key::InheritedEffects
        | Key::Superseded(_)
        | Key::Matched(_)
        | Key::RetryKeys(_)
        | Key::Rewound(_)
        | Key::Ledger(..)
        | Key::Foreign(..)
        | Key::Revision(_)
        | Key::Forks
        | Key::Published
        | Key::Sources
        | Key::AncestorSources(_)
        | Key::Announcement(_)
        | Key::WorkspaceUpload(..)
        | Key::Notice
        | Key::AncestorGate(_)
        | Key::AncestorLease(_)
        | Key::Outgoing(_)
        | Key::Delivery(_)
        | Key::ArtifactUpload(..)
        | Key::UploadTotals(..)
        | Key::Lease => SlotPosition::Other,
    }
}

/// The keys of [`SlotPosition::OfTask`], in order.
const OF_TASK: [Key; TASK_SLOTS] = [Key::Header, Key::Gate, Key::Meta, Key::Owner];

/// The keys of [`SlotPosition::OfStep`], in order.
fn of_step(step: &StepId) -> [Key; STEP_SLOTS] {
    [StepRecordKind::Definition, StepRecordKind::Step, StepRecordKind::Claim]
        .map(|row| row.key(step))
}

impl Slots {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn get(&self, key: &Key) -> Option<&Slot> {
        match slot_position(key) {
            SlotPosition::OfTask(place) => self.of_task[place].as_ref(),
            SlotPosition::OfStep(step, row) => self.of_step(step, row),
            SlotPosition::Other => self.others.get(key),
        }
    }

    pub fn of_step(&self, step: &StepId, row: StepRecordKind) -> Option<&Slot> {
        self.of_steps.get(step)?[row as usize].as_ref()
    }

    pub fn get_mut(&mut self, key: &Key) -> Option<&mut Slot> {
        match slot_position(key) {
            SlotPosition::OfTask(place) => self.of_task[place].as_mut(),
            SlotPosition::OfStep(step, row) => self.of_steps.get_mut(step)?[row as usize].as_mut(),
            SlotPosition::Other => self.others.get_mut(key),
        }
    }

    pub fn contains(&self, key: &Key) -> bool {
        self.get(key).is_some()
    }

    pub fn insert(&mut self, key: Key, slot: Slot) {
        let before = match slot_position(&key) {
            SlotPosition::OfTask(place) => self.of_task[place].replace(slot),
            SlotPosition::OfStep(step, row) => match self.of_steps.get_mut(step) {
                Some(of_step) => of_step[row as usize].replace(slot),
                None => self.of_steps.entry(step.clone()).or_default()[row as usize].replace(slot),
            },
            SlotPosition::Other => self.others.insert(key, slot),
        };
        self.len += usize::from(before.is_none());
    }

    /// Removes a slot. An empty step row is kept, because most rows are filled again.
    pub fn remove(&mut self, key: &Key) {
        let before = match slot_position(key) {
            SlotPosition::OfTask(place) => self.of_task[place].take(),
            SlotPosition::OfStep(step, row) => {
                self.of_steps.get_mut(step).and_then(|of_step| of_step[row as usize].take())
            }
            SlotPosition::Other => self.others.swap_remove(key),
        };
        self.len -= usize::from(before.is_some());
    }

    /// Removes the slots for which `keep` returns false.
    pub fn retain(&mut self, keep: impl Fn(&Key, &Slot) -> bool) {
        let keep_row = |keys: &[Key], row: &mut [Option<Slot>]| {
            for (key, slot) in keys.iter().zip(row) {
                slot.take_if(|slot| !keep(key, slot));
            }
        };
        keep_row(&OF_TASK, &mut self.of_task);
        for (step, row) in &mut self.of_steps {
            keep_row(&of_step(step), row);
        }
        self.of_steps.retain(|_, row| row.iter().any(Option::is_some));
        self.others.retain(|key, slot| keep(key, slot));
        let rows = self.of_steps.values().flatten().chain(&self.of_task);
        self.len = rows.flatten().count() + self.others.len();
    }

    pub fn keys(&self) -> impl Iterator<Item = Key> {
        let of_steps = self.of_steps.iter().flat_map(|(step, row)| filled(of_step(step), row));
        filled(OF_TASK, &self.of_task).chain(of_steps).chain(self.others.keys().cloned())
    }
}

fn filled<const N: usize>(keys: [Key; N], row: &[Option<Slot>; N]) -> impl Iterator<Item = Key> {
    keys.into_iter().zip(row).filter(|(_, slot)| slot.is_some()).map(|(key, _)| key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some_keys() -> Vec<Key> {
        let step = |name| StepId::new(name).unwrap();
        let mut keys = OF_TASK.to_vec();
        keys.extend(of_step(&step("a")).into_iter().chain(of_step(&step("b"))));
        keys.extend([Key::Prewrite, Key::Output(step("a"), 1), Key::Output(step("a"), 2)]);
        keys
    }

    #[test]
    fn each_key_has_its_own_slot() {
        let mut slots = Slots::default();
        for (noted, key) in (1..).zip(some_keys()) {
            slots.insert(key.clone(), Slot { saved_at: noted, ..Slot::default() });
            slots.insert(key, Slot { saved_at: noted, ..Slot::default() });
        }
        assert_eq!(slots.len(), some_keys().len());
        for (noted, key) in (1..).zip(some_keys()) {
            assert_eq!(slots.get(&key).map(|slot| slot.saved_at), Some(noted), "{key:?}");
            assert_eq!(slots.get_mut(&key).map(|slot| slot.saved_at), Some(noted), "{key:?}");
        }
        let (mut known, mut wanted) = (slots.keys().collect::<Vec<_>>(), some_keys());
        known.sort();
        wanted.sort();
        assert_eq!(known, wanted);
    }

    #[test]
    fn removing_slots_updates_the_length() {
        let mut slots = Slots::default();
        some_keys().into_iter().for_each(|key| slots.insert(key, Slot::default()));
        let gone = some_keys().swap_remove(5);
        slots.remove(&gone);
        slots.remove(&gone);
        assert!(!slots.contains(&gone) && slots.len() == some_keys().len() - 1);
        slots.retain(|key, _| key.is_immutable());
        assert!(slots.keys().all(|key| key.is_immutable()));
        assert_eq!(slots.len(), some_keys().iter().filter(|key| key.is_immutable()).count());
    }
}
