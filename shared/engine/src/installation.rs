//! Installation-wide state: its ID, storage format, tokens and webhooks.

pub(crate) mod hmac;
pub mod refusals;
pub mod schedulers;
pub mod signatures;
pub mod tokens;
pub mod transfer;
pub mod webhooks;

use async_recursion::async_recursion as boxed;
use serde::{Deserialize, Serialize};
use standfast_domain::commit::{Scope, StoredRecord};
use standfast_domain::ids::PARTITIONS;
use standfast_domain::state::record::{FIRST_FORMAT, FORMAT};

use crate::ports::{LoadRequest, Store, StoreError};
use crate::{Engine, EngineError};

pub(crate) const FIELD: &str = "installation";
/// The record's content while an export or import writes the store. No release can start on it.
const INCOMPLETE_COPY: &[u8] = b"incomplete copy";

/// An installation's identity; written once, at its first start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    /// The storage format that a process must support to join. Individual records may declare a
    /// higher one.
    pub format: u32,
    /// The number of partitions that tasks hash to.
    pub partitions: u8,
    /// A random ID, in hex.
    pub id: String,
}

impl Installation {
    /// Reads the installation's identity, creating it at the first start. Processes that start
    /// concurrently get the same one.
    #[boxed]
    pub async fn open(engine: &Engine) -> Result<Self, EngineError> {
        let fresh = || {
            let id = hex::encode(engine.random());
            let fresh = Self { format: FIRST_FORMAT, partitions: PARTITIONS, id };
            serde_json::to_vec(&fresh).expect("plain data")
        };
        check(&engine.load_or_create(FIELD, fresh).await?)
    }

    /// Reads the installation's identity without creating it.
    pub async fn find(store: &dyn Store) -> Result<Option<Self>, EngineError> {
        identity(store).await?.map(|record| check(&record.bytes)).transpose()
    }

    /// Fails if the store holds an interrupted export or import, which a repeat would overwrite.
    /// An outage is left for the caller's next request to report.
    #[boxed]
    pub async fn require_complete(engine: &Engine) -> Result<(), EngineError> {
        match identity(engine.store()).await {
            Ok(Some(record)) if record.bytes == INCOMPLETE_COPY => check(&record.bytes).map(drop),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

async fn identity(store: &dyn Store) -> Result<Option<StoredRecord>, StoreError> {
    let load = LoadRequest { scope: Scope::Installation, fields: vec![FIELD.to_owned()] };
    Ok(store.load(&[load]).await?.1.into_iter().flatten().flatten().next())
}

fn check(bytes: &[u8]) -> Result<Installation, EngineError> {
    if bytes == INCOMPLETE_COPY {
        let reason = "an export, import or restore into this store has not finished; run it again";
        return Err(StoreError::Corrupt(reason.to_owned()).into());
    }
    let found: Installation = serde_json::from_slice(bytes)
        .map_err(|error| StoreError::Corrupt(format!("record `{FIELD}`: {error}")))?;
    if found.format > FORMAT || found.partitions != PARTITIONS {
        let reason = format!(
            "the installation uses format {} with {} partitions, but this version requires \
             format {FORMAT} with {PARTITIONS} partitions",
            found.format, found.partitions
        );
        return Err(StoreError::Corrupt(reason).into());
    }
    Ok(found)
}
