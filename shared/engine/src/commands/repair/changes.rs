//! Collects the guards and writes of a repair commit.

use std::collections::BTreeSet;

use standfast_domain::commit::{Guard, IndexChange};
use standfast_domain::state::index::IndexEntry;
use standfast_domain::state::record::{Key, Record};

use super::copies::RecordCopy;
use crate::queries::verify::FoundRecord;

/// The changes to a set of records that were read from one snapshot.
#[derive(Default)]
pub(super) struct RecordChanges {
    /// Require that each record is unchanged since it was read.
    pub guards: Vec<Guard>,
    pub writes: Vec<(String, Option<Vec<u8>>)>,
    /// Backups of the previous contents.
    pub copies: Vec<RecordCopy>,
    /// The names of the records that were wrong or missing.
    pub restored: Vec<String>,
    stale: BTreeSet<IndexEntry>,
    entries: BTreeSet<IndexEntry>,
}

impl RecordChanges {
    /// Adds a record, given its stored content, its correct content and a function that returns the
    /// index entries of either.
    ///
    /// The header is always rewritten. So is `meta`, which serves as the guard if the header's
    /// version is unreadable, so that one of two concurrent repairs conflicts.
    pub fn add(
        &mut self,
        key: &Key,
        found: &FoundRecord,
        wanted: Option<Record>,
        entries: impl Fn(&Record) -> Vec<IndexEntry>,
    ) {
        if found.content.as_ref().is_err_and(|damage| !damage.is_replaceable) {
            return; // the record may be intact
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

    /// Returns the index changes. All expected entries are added, because some may be missing.
    pub fn index_changes(&self) -> Vec<IndexChange> {
        let stale = self.stale.difference(&self.entries).cloned().map(IndexChange::remove);
        stale.chain(self.entries.iter().cloned().map(IndexChange::add)).collect()
    }
}
