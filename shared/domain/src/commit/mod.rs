//! An atomic write to a store. Records and events are opaque bytes here, and indexes are sorted
//! sets of strings.

pub mod batch;
pub mod stage;

use std::fmt;

use crate::ids::{Partition, TaskId};

/// Stamps a commit and every record it writes; random, so a version never comes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommitId(pub u64);

impl CommitId {
    /// Characters of the text form.
    pub const CHARS: usize = 16;

    /// Gives the text form: 16 lower-case hex digits.
    pub fn text(self) -> [u8; Self::CHARS] {
        let mut text = [0; Self::CHARS];
        hex::encode_to_slice(self.0.to_be_bytes(), &mut text).expect("two digits per byte");
        text
    }

    /// Reads the text form from the start of a stored record or event. Only what [`Self::text`]
    /// writes counts: a store compares the text, so no guard would hold over another spelling.
    pub fn parse_prefix(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (head, rest) = bytes.split_at_checked(Self::CHARS)?;
        if !head.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
            return None;
        }
        let number = u64::from_str_radix(std::str::from_utf8(head).ok()?, 16).ok()?;
        Some((Self(number), rest))
    }
}

impl fmt::Display for CommitId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.text()).expect("hex digits"))
    }
}

/// Whose records, events and index entries are meant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scope {
    /// One task: its records and events live in its partition.
    Task(TaskId),
    /// What belongs to one partition as a whole: locks of its duties.
    Partition(Partition),
    /// What belongs to the installation: format, tokens, announced handlers, workers.
    Installation,
}

/// Where an index lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IndexScope {
    /// With the tasks of one partition.
    Partition(Partition),
    /// With the installation's own records.
    Installation,
}

impl Scope {
    /// Gives where the scope's records and index entries live.
    pub fn index_scope(&self) -> IndexScope {
        match self {
            Self::Task(task) => IndexScope::Partition(task.partition()),
            Self::Partition(partition) => IndexScope::Partition(*partition),
            Self::Installation => IndexScope::Installation,
        }
    }
}

/// A record as a store holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredRecord {
    /// The commit that last wrote it.
    pub version: CommitId,
    /// The encoded record; opaque to the store.
    pub bytes: Vec<u8>,
}

/// Demands that a record still has the version that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guard {
    /// Whose record it is, if it is not of the commit's scope: a task of the same partition.
    pub task: Option<TaskId>,
    /// The record's field name within the scope.
    pub field: String,
    /// The version that was read; `None` demands that the record is absent.
    pub version: Option<CommitId>,
    /// With `task`: the record's new content, written atomically with the commit.
    pub replacement: Option<Vec<u8>>,
}

impl Guard {
    /// Makes a guard.
    pub fn new(field: impl Into<String>, version: Option<CommitId>) -> Self {
        Self { task: None, field: field.into(), version, replacement: None }
    }
}

/// Adds or removes one entry of an index; adding twice and removing what is absent are fine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexChange {
    /// The index's name within the scope's [`IndexScope`].
    pub index: String,
    /// The entry: a text whose byte order is the index's order.
    pub member: String,
    /// True adds, false removes.
    pub add: bool,
}

impl IndexChange {
    /// Makes the change that adds an entry.
    pub fn add((index, member): (impl Into<String>, impl Into<String>)) -> Self {
        Self { index: index.into(), member: member.into(), add: true }
    }

    /// Makes the change that removes an entry.
    pub fn remove((index, member): (impl Into<String>, impl Into<String>)) -> Self {
        Self { index: index.into(), member: member.into(), add: false }
    }
}

/// One atomic write to one scope and the indexes of its home.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The version of all that is written.
    pub id: CommitId,
    /// Whose records are written.
    pub scope: Scope,
    /// All must hold, else nothing is written.
    pub guards: Vec<Guard>,
    /// Records to write (`Some`) or to remove (`None`), by field name.
    pub writes: Vec<(String, Option<Vec<u8>>)>,
    /// The number of the first event of `events`; events are numbered from 0.
    pub first_event: u64,
    /// Events to append, in order, each starting with the commit's id in text form.
    pub events: Vec<Vec<u8>>,
    /// Index changes.
    pub indexes: Vec<IndexChange>,
    /// Fields whose records come back with the answer, whether applied or refused.
    pub returns: Vec<String>,
    /// True if a store that has reached its memory limit should still accept it, because it helps
    /// to end or delete a task.
    pub may_exceed_limit: bool,
}

impl Commit {
    /// Makes a commit that demands and writes nothing yet.
    pub fn new(id: CommitId, scope: Scope) -> Self {
        Self {
            id,
            scope,
            guards: Vec::new(),
            writes: Vec::new(),
            first_event: 0,
            events: Vec::new(),
            indexes: Vec::new(),
            returns: Vec::new(),
            may_exceed_limit: false,
        }
    }

    /// Demands that a record still has the version that was read; `None`: that it is absent.
    #[must_use]
    pub fn guard(mut self, field: impl Into<String>, version: Option<CommitId>) -> Self {
        self.guards.push(Guard::new(field, version));
        self
    }

    /// Writes a record. By the first one a store knows a commit without events again, so that is
    /// the one which other commits are least likely to write.
    #[must_use]
    pub fn put(mut self, field: impl Into<String>, bytes: impl Into<Vec<u8>>) -> Self {
        self.writes.push((field.into(), Some(bytes.into())));
        self
    }

    /// Removes a record.
    #[must_use]
    pub fn remove(mut self, field: impl Into<String>) -> Self {
        self.writes.push((field.into(), None));
        self
    }

    /// Returns the task, field and content of each record that it writes outside its scope.
    pub fn replacements(&self) -> impl Iterator<Item = (&TaskId, &str, &[u8])> {
        self.guards.iter().filter_map(|guard| {
            Some((guard.task.as_ref()?, guard.field.as_str(), guard.replacement.as_deref()?))
        })
    }

    /// Changes index entries.
    #[must_use]
    pub fn change_indexes(mut self, changes: impl IntoIterator<Item = IndexChange>) -> Self {
        self.indexes.extend(changes);
        self
    }
}

/// The scope-less part of an answer: what the store said to one commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitResult {
    /// True if the commit is stored, by this call or by an earlier one with the same id.
    pub applied: bool,
    /// The records of `returns`, in their order, after the commit (or as they are, if refused).
    pub records: Vec<Option<StoredRecord>>,
}
