//! A store of one task in memory: records with versions, events, ordered indexes, guards.

use std::collections::{BTreeMap, BTreeSet};

use standfast_domain::commit::{Commit, CommitId, IndexChange, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::state::index::IndexEntry;
use standfast_domain::state::invariants::Records;
use standfast_domain::state::ledger::{HELD_ENTRIES, LedgerKey, LedgerRecord};
use standfast_domain::state::record::{Gate, Header, Key, Record};
use standfast_domain::state::view::View;

#[derive(Clone, Default)]
pub struct ModelStore {
    fields: BTreeMap<String, StoredRecord>,
    keys: BTreeMap<String, Key>,
    /// The keys of the other records that have been read.
    other_keys: BTreeSet<Key>,
    /// The records of other tasks, and the ledger, by scope and field.
    others: BTreeMap<(TaskId, String), StoredRecord>,
    pub events: Vec<Vec<u8>>,
    pub indexes: BTreeSet<IndexEntry>,
}

impl ModelStore {
    /// Reads a record and its version, and remembers the key of its field.
    pub fn load(&mut self, key: &Key) -> (Option<Record>, Option<CommitId>) {
        let stored = match key.other_task() {
            Some(task) => {
                self.other_keys.insert(key.clone());
                self.others.get(&(task.clone(), key.field()))
            }
            None => {
                self.learn(key);
                self.fields.get(&key.field())
            }
        };
        let Some(stored) = stored else { return (None, None) };
        let record = decode(key, &stored.bytes);
        (Some(record), Some(stored.version))
    }

    /// Loads the records of the ledger that have been read before.
    pub fn load_ledger(&mut self, view: &mut View) {
        for key in self.other_keys.clone().into_iter().filter(|it| matches!(it, Key::Ledger(..))) {
            let (record, version) = self.load(&key);
            view.load(key, record, version);
        }
    }

    /// Returns the store of another task of the job, with the current records of this `task`.
    pub fn beside(&self, task: &TaskId) -> Self {
        let own = self.fields.iter().map(|(field, it)| ((task.clone(), field.clone()), it.clone()));
        let others = self.others.clone().into_iter().chain(own).collect();
        Self { others, other_keys: self.other_keys.clone(), ..Self::default() }
    }

    /// Returns the index entries of the ledger entries that a task holds.
    pub fn held_entries(&self, task: &TaskId) -> impl Iterator<Item = IndexEntry> {
        self.others.iter().filter_map(move |((ledger, field), stored)| {
            let id = field.strip_prefix("ledger/entry/")?;
            let key = Key::Ledger(ledger.clone(), LedgerKey::Stamp);
            let Record::Ledger(record) = decode(&key, &stored.bytes) else { return None };
            let LedgerRecord::Entry(entry) = *record else { return None };
            let is_held = entry.holders.iter().any(|holder| holder.task == *task);
            is_held.then(|| (HELD_ENTRIES.to_owned(), format!("{task}|{ledger}|{id}")))
        })
    }

    /// Writes the gate of an ancestor task.
    pub fn set_gate_above(&mut self, task: &TaskId, gate: Gate) {
        let place = (task.clone(), Key::Gate.field());
        let version = CommitId(self.others.get(&place).map_or(1, |stored| stored.version.0 + 1));
        let stored = StoredRecord { version, bytes: Record::Gate(gate).encode() };
        self.others.insert(place, stored);
    }

    /// Remembers which key a field name belongs to.
    pub fn learn(&mut self, key: &Key) {
        self.keys.insert(key.field(), key.clone());
    }

    /// Applies a commit atomically. Returns false on a conflict.
    pub fn commit(&mut self, commit: &Commit) -> bool {
        let holds = commit.guards.iter().all(|guard| {
            let stored = match &guard.task {
                Some(task) => self.others.get(&(task.clone(), guard.field.clone())),
                None => self.fields.get(&guard.field),
            };
            stored.map(|stored| stored.version) == guard.version
        });
        let follows = commit.events.is_empty() || commit.first_event == self.events.len() as u64;
        if !holds || !follows {
            return false;
        }
        for (field, bytes) in &commit.writes {
            match bytes {
                Some(bytes) => {
                    let stored = StoredRecord { version: commit.id, bytes: bytes.clone() };
                    self.fields.insert(field.clone(), stored);
                }
                None => {
                    self.fields.remove(field);
                }
            }
        }
        for (task, field, bytes) in commit.replacements() {
            let stored = StoredRecord { version: commit.id, bytes: bytes.to_vec() };
            self.others.insert((task.clone(), field.to_owned()), stored);
        }
        self.events.extend(commit.events.iter().cloned());
        self.change(&commit.indexes);
        true
    }

    pub fn change(&mut self, changes: &[IndexChange]) {
        for change in changes {
            let entry = (change.index.clone(), change.member.clone());
            match change.add {
                true => self.indexes.insert(entry),
                false => self.indexes.remove(&entry),
            };
        }
    }

    /// Returns the members of an index in order.
    pub fn members(&self, index: &str) -> Vec<String> {
        let own = self.indexes.iter().filter(|(name, _)| name == index);
        own.map(|(_, member)| member.clone()).collect()
    }

    pub fn records(&self) -> Records {
        let each = self.fields.iter().map(|(field, stored)| {
            let key = self.keys.get(field).unwrap_or_else(|| panic!("unknown field {field}"));
            let record = decode(key, &stored.bytes);
            (key.clone(), record)
        });
        each.collect()
    }

    pub fn header(&mut self) -> Header {
        match self.load(&Key::Header).0 {
            Some(Record::Header(header)) => header,
            _ => panic!("the task has no header"),
        }
    }
}

/// Decodes a record and checks that it encodes to the same bytes, because digests depend on them.
fn decode(key: &Key, bytes: &[u8]) -> Record {
    let record = Record::decode(key, bytes).expect("what was encoded decodes");
    assert_eq!(record.encode(), bytes, "{key:?} does not round-trip");
    record
}
