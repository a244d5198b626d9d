//! An atomic write to a store. Records and events are opaque bytes here, and indexes are sorted
//! sets of strings.

pub mod batch;
pub mod stage;

use std::fmt;

use crate::ids::{Partition, TaskId};

/// Identifies a commit, and is the version of every record that it writes. IDs are random, so a
/// version is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommitId(pub u64);

impl CommitId {
    /// The length of the string form.
    pub const CHARS: usize = 16;

    /// Returns the string form: 16 lowercase hex digits.
    pub fn text(self) -> [u8; Self::CHARS] {
        let mut text = [0; Self::CHARS];
        hex::encode_to_slice(self.0.to_be_bytes(), &mut text).expect("two digits per byte");
        text
    }

    /// Parses the ID at the start of a stored record or event. Only the form that [`Self::text`]
    /// writes is accepted: stores compare strings, so a guard would never match another spelling.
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

/// The owner of a set of records, events and index entries.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scope {
    /// One task: its records and events live in its partition.
    Task(TaskId),
    /// Partition-wide records, such as limits and singleton keys.
    Partition(Partition),
    /// Installation-wide records: format, tokens, announced handlers and workers.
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
    /// Returns where the scope's records and index entries are stored.
    pub fn index_scope(&self) -> IndexScope {
        match self {
            Self::Task(task) => IndexScope::Partition(task.partition()),
            Self::Partition(partition) => IndexScope::Partition(*partition),
            Self::Installation => IndexScope::Installation,
        }
    }
}

impl From<IndexScope> for Scope {
    fn from(home: IndexScope) -> Self {
        match home {
            IndexScope::Partition(partition) => Self::Partition(partition),
            IndexScope::Installation => Self::Installation,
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

/// A precondition of a commit: a record must still have the version that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guard {
    /// Set if the record belongs to another task, which must be in the same partition.
    pub task: Option<TaskId>,
    /// The record's field name within the scope.
    pub field: String,
    /// The version that was read; `None` requires the record to be absent.
    pub version: Option<CommitId>,
    /// With `task`: the record's new content, written atomically with the commit.
    pub replacement: Option<Vec<u8>>,
}

impl Guard {
    pub fn new(field: impl Into<String>, version: Option<CommitId>) -> Self {
        Self { task: None, field: field.into(), version, replacement: None }
    }
}

/// Adds or removes one index entry. Both operations are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexChange {
    /// The index's name within the scope's [`IndexScope`].
    pub index: String,
    /// The entry. An index sorts its members in byte order.
    pub member: String,
    /// True adds, false removes.
    pub add: bool,
}

impl IndexChange {
    /// Creates a change that adds an entry.
    pub fn add((index, member): (impl Into<String>, impl Into<String>)) -> Self {
        Self { index: index.into(), member: member.into(), add: true }
    }

    /// Creates a change that removes an entry.
    pub fn remove((index, member): (impl Into<String>, impl Into<String>)) -> Self {
        Self { index: index.into(), member: member.into(), add: false }
    }
}

/// An atomic write to one scope and the indexes of its [`IndexScope`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// Becomes the version of every record written.
    pub id: CommitId,
    pub scope: Scope,
    /// If any guard fails, nothing is written.
    pub guards: Vec<Guard>,
    /// Records to write (`Some`) or to remove (`None`), by field name.
    pub writes: Vec<(String, Option<Vec<u8>>)>,
    /// The number of the first event of `events`; events are numbered from 0.
    pub first_event: u64,
    /// Events to append, in order. Each starts with the commit ID in string form.
    pub events: Vec<Vec<u8>>,
    pub indexes: Vec<IndexChange>,
    /// Fields whose records are returned in the result, whether or not the commit is applied.
    pub returns: Vec<String>,
    /// True if a store that has reached its memory limit should still accept it, because it helps
    /// to end or delete a task, or to start a process that does.
    pub may_exceed_limit: bool,
}

impl Commit {
    /// Creates a commit without guards or writes.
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

    /// Requires a record to still have the version that was read, or to be absent if `None`.
    #[must_use]
    pub fn guard(mut self, field: impl Into<String>, version: Option<CommitId>) -> Self {
        self.guards.push(Guard::new(field, version));
        self
    }

    /// Writes a record. A store recognises a resent commit without events by its first record, so
    /// write first the one that other commits are least likely to overwrite.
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

/// The store's response to a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitResult {
    /// True if the commit is stored, by this call or by an earlier one with the same ID.
    pub applied: bool,
    /// The records requested in `returns`, in order: after the commit, or unchanged on a conflict.
    pub records: Vec<Option<StoredRecord>>,
}
