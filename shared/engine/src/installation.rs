//! Installation-wide state: its ID, storage format, tokens and webhooks.

pub(crate) mod hmac;
pub mod migration;
pub mod refusals;
pub mod schedulers;
pub mod signatures;
pub mod tokens;
pub mod transfer;
pub mod webhooks;

use async_recursion::async_recursion as boxed;
use serde::{Deserialize, Serialize};
use standfast_domain::commit::{Commit, CommitId, Scope, StoredRecord};
use standfast_domain::ids::PARTITIONS;
use standfast_domain::state::format::{self, FORMAT};

use crate::ports::{LoadRequest, Store, StoreError};
use crate::{Engine, EngineError, retry_on_conflict};

pub(crate) const FIELD: &str = "installation";
/// The record's content while an export or import writes the store. No release can start on it.
const INCOMPLETE_COPY: &[u8] = b"incomplete copy";

/// The first format in which every job has a ledger.
const LEDGER_FORMAT: u32 = 28;

/// An installation's identity and storage format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    /// The highest format that it may contain. A version that does not know it refuses to start.
    pub format: u32,
    /// The number of partitions that tasks hash to.
    pub partitions: u8,
    /// A random ID, in hex.
    pub id: String,
    /// The first partition that its [`migration`] has yet to cover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    migrating_from: Option<u8>,
    /// Whether that migration has to build the ledgers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    lacks_ledgers: bool,
}

impl Installation {
    /// Reads the installation's identity, creating it at the first start. Processes that start
    /// concurrently get the same one.
    ///
    /// It raises a lower format to [`FORMAT`], so that no earlier version starts once this one may
    /// have written. The process must then call [`migration::finish`].
    #[boxed]
    pub async fn open(engine: &Engine) -> Result<Self, EngineError> {
        retry_on_conflict(|| async {
            let stored = identity(engine.store()).await?;
            let new = match stored.as_ref().map(|it| check(&it.bytes)).transpose()? {
                Some(found) if found.format == FORMAT => return Ok(Some(found)),
                Some(found) => {
                    let lacks_ledgers = found.lacks_ledgers || found.format < LEDGER_FORMAT;
                    Self { format: FORMAT, migrating_from: Some(0), lacks_ledgers, ..found }
                }
                None => {
                    let id = hex::encode(engine.random());
                    Self {
                        format: FORMAT,
                        partitions: PARTITIONS,
                        id,
                        migrating_from: None,
                        lacks_ledgers: false,
                    }
                }
            };
            let commit = new.commit(engine, stored.map(|it| it.version));
            Ok(engine.commit_raw(commit).await?.then_some(new))
        })
        .await
    }

    /// Returns the commit that replaces a version of the record. A full store accepts it, because
    /// a scheduler has to start there to free memory.
    fn commit(&self, engine: &Engine, version: Option<CommitId>) -> Commit {
        let commit = engine.new_commit(Scope::Installation).guard(FIELD, version);
        let commit = commit.put(FIELD, serde_json::to_vec(self).expect("plain data"));
        Commit { may_exceed_limit: true, ..commit }
    }

    /// Reads the installation's identity without creating it.
    pub async fn find(store: &dyn Store) -> Result<Option<Self>, EngineError> {
        identity(store).await?.map(|record| check(&record.bytes)).transpose()
    }

    /// Fails if the store holds a newer format, or an interrupted export or import. An outage is
    /// left for the caller's next request to report.
    #[boxed]
    pub async fn require_usable(engine: &Engine) -> Result<(), EngineError> {
        match identity(engine.store()).await {
            Ok(Some(record)) => check(&record.bytes).map(drop),
            Ok(None) | Err(_) => Ok(()),
        }
    }
}

async fn identity(store: &dyn Store) -> Result<Option<StoredRecord>, StoreError> {
    let load = LoadRequest { scope: Scope::Installation, fields: vec![FIELD.to_owned()] };
    Ok(store.load(&[load]).await?.1.into_iter().flatten().flatten().next())
}

/// Returns the ID in an `installation` record, which is the only part that never changes.
pub(crate) fn id_in(bytes: &[u8]) -> Option<String> {
    serde_json::from_slice(bytes).ok().map(|it: Installation| it.id)
}

pub(crate) fn check(bytes: &[u8]) -> Result<Installation, EngineError> {
    if bytes == INCOMPLETE_COPY {
        let reason = "an export, import or restore into this store has not finished; run it again";
        return Err(StoreError::Corrupt(reason.to_owned()).into());
    }
    let found: Installation = serde_json::from_slice(bytes)
        .map_err(|error| StoreError::Corrupt(format!("record `{FIELD}`: {error}")))?;
    format::require_known(found.format)
        .map_err(|newer| StoreError::Corrupt(format!("the installation {newer}")))?;
    if found.partitions != PARTITIONS {
        let reason = format!(
            "the installation has {} partitions, but this version requires {PARTITIONS}",
            found.partitions
        );
        return Err(StoreError::Corrupt(reason).into());
    }
    Ok(found)
}
