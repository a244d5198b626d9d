//! A combined digest of immutable records, stored in an event to verify them later.

use sha2::{Digest, Sha256};

use crate::canonical::digest_of;
use crate::state::record::{Key, Record};

/// Hashes a sequence of records. A verifier must add them in the same order.
#[derive(Clone, Debug, Default)]
pub struct RecordsDigest(Sha256);

impl RecordsDigest {
    /// Adds a record if it is part of the plan, and ignores it otherwise.
    pub fn add(&mut self, key: &Key, record: &Record) {
        let own = match record {
            Record::Meta(meta) => digest_of(meta),
            Record::Definition(definition) => digest_of(&definition.as_added()),
            Record::Dependents(dependents) => digest_of(dependents),
            Record::Names(names) if matches!(key, Key::Needs(..)) => digest_of(names),
            _ => return,
        };
        for part in [key.field().as_str(), " ", own.as_str(), "\n"] {
            self.0.update(part);
        }
    }

    /// Returns the digest in hex.
    pub fn finish(self) -> String {
        hex::encode(self.0.finalize())
    }

    /// Returns the digest of a list of records.
    pub fn of<'a>(records: impl IntoIterator<Item = &'a (Key, Record)>) -> String {
        let mut all = Self::default();
        records.into_iter().for_each(|(key, record)| all.add(key, record));
        all.finish()
    }
}
