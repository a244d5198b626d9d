//! The records that a stub keeps, so that listing and deleting a task need no blob.

use std::collections::BTreeMap;

use serde_json::Value;
use standfast_domain::commit::{Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::queries::results::parse_step_failure;
use standfast_domain::state::record::{Header, Key, Record};

use super::format::find;
use crate::ports::{BATCH_MAX, LoadRequest, ScopeContents, StoreError};
use crate::{Engine, EngineError};

/// A field that loads `meta`, possibly without the task's input and output template.
pub(super) const META_SUMMARY: &str = "meta/summary";
/// Bytes of a `meta` record that is kept whole.
const META_BYTES_MAX: usize = 512;
/// Bytes of a failed step's state that is kept. A list reads a larger one from the blob.
const CAUSE_BYTES_MAX: usize = 4 * 1024;

/// Selects the records to keep in a stub.
pub(super) fn kept_records(
    header: &Header,
    contents: &ScopeContents,
) -> BTreeMap<String, Option<StoredRecord>> {
    let copy = |key: Key| (key.field(), find(contents, &key.field()).cloned());
    let mut kept: BTreeMap<_, _> =
        [Key::Header, Key::Owner, Key::Listing, Key::Notice, Key::Lease].map(copy).into();
    match copy(Key::Meta) {
        (_, Some(meta)) if meta.bytes.len() > META_BYTES_MAX => {
            kept.extend(summarize(&meta).map(|summary| (META_SUMMARY.to_owned(), Some(summary))));
        }
        whole => kept.extend([whole]),
    }
    let cause = header.failure.as_deref().and_then(parse_step_failure);
    let cause = cause.map(|(step, _)| copy(Key::Step(step)));
    let is_small = |record: &StoredRecord| record.bytes.len() <= CAUSE_BYTES_MAX;
    kept.extend(cause.filter(|(_, record)| record.as_ref().is_none_or(is_small)));
    kept
}

fn summarize(stored: &StoredRecord) -> Option<StoredRecord> {
    let Ok(Record::Meta(mut meta)) = Record::decode(&Key::Meta, &stored.bytes) else { return None };
    (meta.input, meta.large_start_sha256, meta.output) = (Value::Null, None, None);
    if let Some(parent) = &mut meta.parent {
        parent.item = None;
    }
    Some(StoredRecord { version: stored.version, bytes: Record::Meta(meta).encode() })
}

impl Engine {
    /// Reads the same few records of each task, and returns those that exist. The `meta` of an
    /// archived task may lack its input and output template.
    pub(crate) async fn read_summaries(
        &self,
        tasks: &[TaskId],
        keys: &[Key],
    ) -> Result<Vec<BTreeMap<Key, Record>>, EngineError> {
        let field = |key: &Key| match key {
            Key::Meta => META_SUMMARY.to_owned(),
            _ => key.field(),
        };
        let load = |task: &TaskId| LoadRequest {
            scope: Scope::Task(task.clone()),
            fields: keys.iter().map(field).collect(),
        };
        let mut found = Vec::with_capacity(tasks.len());
        for part in tasks.chunks(BATCH_MAX / keys.len()) {
            let loads: Vec<LoadRequest> = part.iter().map(load).collect();
            for stored in self.store().load(&loads).await?.1 {
                let mut records = BTreeMap::new();
                for (key, stored) in keys.iter().zip(stored) {
                    let Some(stored) = stored else { continue };
                    let record = Record::decode(key, &stored.bytes)
                        .map_err(|error| StoreError::Corrupt(error.to_string()))?;
                    records.insert(key.clone(), record);
                }
                found.push(records);
            }
        }
        Ok(found)
    }
}
