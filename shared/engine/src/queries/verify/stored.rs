//! Reads records so that a damaged one does not hide the others.

use standfast_domain::commit::{CommitId, Scope, StoredRecord};
use standfast_domain::ids::TaskId;
use standfast_domain::state::record::{DecodeError, Key, Record};

use crate::ports::{BATCH_MAX, LoadRequest, READ_RETRY_TIMEOUT, StoreError};
use crate::{Engine, EngineError};

/// The result of reading a record that may be missing or damaged.
#[derive(Clone, Debug)]
pub(crate) struct FoundRecord {
    /// The commit that wrote the record. `None` if it is absent or has no version prefix.
    pub version: Option<CommitId>,
    /// The stored bytes after the version prefix, or all of them if there is no valid prefix.
    pub bytes: Option<Vec<u8>>,
    /// The decoded record, or `None` if it is absent.
    pub content: Result<Option<Record>, RecordDamage>,
}

/// Why a record cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RecordDamage {
    /// The description, without the record's name.
    pub reason: String,
    /// False if rewriting the record would be wrong or futile: a newer release may have written it,
    /// or the store cannot load it at all.
    pub is_replaceable: bool,
}

impl FoundRecord {
    fn new(key: &Key, stored: Option<StoredRecord>) -> Self {
        let Some(StoredRecord { version, bytes }) = stored else {
            return Self { version: None, bytes: None, content: Ok(None) };
        };
        let content = Record::decode(key, &bytes).map(Some).map_err(RecordDamage::from);
        Self { version: Some(version), bytes: Some(bytes), content }
    }

    /// Converts a store error that indicates a damaged record. Other errors are passed on.
    fn damaged(error: StoreError) -> Result<Self, StoreError> {
        let reason = match &error {
            StoreError::Corrupt(reason) => format!("cannot be loaded: {reason}"),
            StoreError::Unversioned(_) => "has no version prefix".to_owned(),
            StoreError::Unavailable(_) | StoreError::ReadOnly(_) | StoreError::Unreplicated(_) => {
                return Err(error);
            }
        };
        let bytes = match error {
            StoreError::Unversioned(bytes) => Some(bytes),
            _ => None,
        };
        let is_replaceable = bytes.is_some();
        Ok(Self { version: None, bytes, content: Err(RecordDamage { reason, is_replaceable }) })
    }

    /// Returns the record if it exists and is readable.
    pub fn record(&self) -> Option<&Record> {
        self.content.as_ref().ok()?.as_ref()
    }

    /// Returns true if the record exists, but has no version that a guard could use.
    pub fn is_unversioned(&self) -> bool {
        self.version.is_none() && self.content.is_err()
    }
}

impl From<DecodeError> for RecordDamage {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::Malformed { reason, .. } => {
                Self { reason: format!("cannot be decoded: {reason}"), is_replaceable: true }
            }
            DecodeError::Newer { found, .. } => {
                Self { reason: found.to_string(), is_replaceable: false }
            }
        }
    }
}

/// Reads records of a task in the order of `keys`. Up to [`BATCH_MAX`] are read atomically, unless
/// the store fails to load one of them. Then each is read separately.
pub(crate) async fn read_found(
    engine: &Engine,
    task: &TaskId,
    keys: &[Key],
) -> Result<Vec<FoundRecord>, EngineError> {
    let mut found = Vec::with_capacity(keys.len());
    for part in keys.chunks(BATCH_MAX) {
        match load(engine, task, part).await {
            Ok(loaded) => {
                let loaded = part.iter().zip(loaded);
                found.extend(loaded.map(|(key, stored)| FoundRecord::new(key, stored)));
            }
            Err(StoreError::Corrupt(_) | StoreError::Unversioned(_)) => {
                for key in part {
                    found.push(match load(engine, task, std::slice::from_ref(key)).await {
                        Ok(mut loaded) => FoundRecord::new(key, loaded.pop().flatten()),
                        Err(error) => FoundRecord::damaged(error)?,
                    });
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(found)
}

/// Reads one record of a task.
pub(crate) async fn read_one(
    engine: &Engine,
    task: &TaskId,
    key: &Key,
) -> Result<FoundRecord, EngineError> {
    let found = read_found(engine, task, std::slice::from_ref(key)).await?.pop();
    Ok(found.expect("one result per key"))
}

async fn load(
    engine: &Engine,
    task: &TaskId,
    keys: &[Key],
) -> Result<Vec<Option<StoredRecord>>, StoreError> {
    let scope = Scope::Task(task.clone());
    let load = LoadRequest { scope, fields: keys.iter().map(Key::field).collect() };
    let loaded = engine.core().load(&[load], READ_RETRY_TIMEOUT).await?;
    Ok(loaded.into_iter().next().unwrap_or_default())
}
