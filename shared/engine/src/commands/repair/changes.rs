//! Collects the guards and writes of a repair commit.

use std::collections::BTreeSet;

use standfast_domain::commit::{Guard, IndexChange};
use standfast_domain::state::index::IndexEntry;
use standfast_domain::state::record::{Key, Record};

use super::copies::RecordCopy;
use crate::queries::verify::FoundRecord;

/// What is to be done to some records that were read at one moment.
#[derive(Default)]
pub(super) struct RecordChanges {
    /// That each of them still is as it was read.
    pub guards: Vec<Guard>,
    pub writes: Vec<(String, Option<Vec<u8>>)>,
    /// What stood there.
    pub copies: Vec<RecordCopy>,
    /// The names of those that were not right.
    pub restored: Vec<String>,
    stale: BTreeSet<IndexEntry>,
    entries: BTreeSet<IndexEntry>,
}

impl RecordChanges {
    /// Adds a record: what was found, what is to stand there, and the index entries of either.
    ///
    /// The header is written again in any case. So is what was submitted, which stands in for a
    /// header whose version cannot be read: of two repairs at a time, one is refused.
    pub fn add(
        &mut self,
        key: &Key,
        found: &FoundRecord,
        wanted: Option<Record>,
        entries: impl Fn(&Record) -> Vec<IndexEntry>,
    ) {
        if found.content.as_ref().is_err_and(|damage| !damage.is_replaceable) {
            return; // it may be sound
        }
        let field = key.field();
        if !found.is_unversioned() {
            self.guards.push(Guard::new(field.clone(), found.version));
        }
        self.stale.extend(found.record().into_iter().flat_map(&entries));
        self.entries.extend(wanted.iter().flat_map(&entries));
        let is_right = found.content.is_ok() && found.record() == wanted.as_ref();
        if !is_right {
            self.restored.push(field.clone());
            let version = found.version.map(|version| version.to_string());
            if let Some(bytes) = &found.bytes {
                self.copies.push(RecordCopy::new(field.clone(), version, bytes));
            }
        }
        if !is_right || matches!(key, Key::Header | Key::Meta) {
            self.writes.push((field, wanted.as_ref().map(Record::encode)));
        }
    }

    /// Gives the changes of index entries. All that should stand are added, as some may be lost.
    pub fn index_changes(&self) -> Vec<IndexChange> {
        let stale = self.stale.difference(&self.entries).cloned().map(IndexChange::remove);
        stale.chain(self.entries.iter().cloned().map(IndexChange::add)).collect()
    }
}
