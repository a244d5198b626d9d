//! The changes of a batch, and what happens to them when it ends.

use std::sync::Arc;

use super::View;
use crate::commit::CommitId;
use crate::state::record::{Key, Record};

impl View {
    /// Iterates over the changes as (key, old record, new record). They are sorted by key after
    /// [`Self::drop_unchanged`], and otherwise in order of change.
    pub fn changes(&self) -> impl Iterator<Item = (&Key, Option<&Record>, Option<&Record>)> {
        self.changed.iter().map(|(key, before)| {
            let now = self.slots.get(key).and_then(|slot| slot.record.as_deref());
            (key, before.as_deref(), now)
        })
    }

    /// Drops the changes that left a record equal to its old value, and sorts the rest by key.
    pub fn drop_unchanged(&mut self) {
        if std::mem::replace(&mut self.changes_pruned, true) {
            return;
        }
        let slots = &mut self.slots;
        self.changed.retain(|(key, before)| {
            let Some(slot) = slots.get_mut(key) else { return before.is_some() };
            slot.changed = match (before, &slot.record) {
                (Some(before), Some(now)) => !Arc::ptr_eq(before, now) && before != now,
                (before, now) => before.is_some() || now.is_some(),
            };
            slot.changed
        });
        self.changed.sort_by(|(one, _), (other, _)| one.cmp(other));
    }

    /// True if the batch may have changed a record.
    pub fn has_changed(&self, key: &Key) -> bool {
        self.slots.get(key).is_some_and(|slot| slot.changed)
    }

    /// Counts the records that have changed.
    pub fn changes_len(&self) -> usize {
        self.changed.len()
    }

    /// Ends a batch whose commit was applied. The changed records get `id` as their version.
    pub fn commit_applied(&mut self, id: CommitId) {
        self.drop_unchanged();
        for (key, _) in self.changed.drain(..) {
            if let Some(slot) = self.slots.get_mut(&key) {
                slot.changed = false;
                slot.version = slot.record.is_some().then_some(id);
            }
        }
        self.complete |= self.task_missing && self.slots.contains(&Key::Header);
        self.task_missing = false;
        self.undo.clear();
        self.savepoints += 1;
        self.follow_ups.clear();
    }

    /// Ends a batch whose commit was rejected. Reverts its changes and evicts all mutable records.
    pub fn commit_refused(&mut self) {
        self.revert();
        self.forget_mutable();
    }

    /// Reverts a batch's changes, and evicts the records that change without the header. The rest
    /// are current for as long as the stored header has the version of the loaded one.
    pub fn keep_header_version(&mut self) {
        self.revert();
        self.slots.retain(|key, slot| match key.is_immutable() {
            true => slot.record.is_some(),
            false => !key.is_self_guarded(),
        });
    }

    fn revert(&mut self) {
        while let Some((key, slot)) = self.undo.pop() {
            self.restore(key, slot);
        }
        self.changed.clear();
        self.follow_ups.clear();
    }
}
