//! The two files that identify a blob location.
//!
//! One names the installation. The other holds a random ID that the store also records, so that a
//! process with a location of its own is rejected. Both move with the blobs.

use std::time::Duration;

use async_recursion::async_recursion as boxed;
use object_store::path::Path as BlobPath;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use standfast_domain::commit::{IndexScope, Scope};
use standfast_domain::ids::Partition;
use standfast_domain::state::index;

use super::{BlobError, BlobStore, environment, folder};
use crate::{Engine, EngineError};

pub(super) const INSTALLATION_MARKER: &str = "standfast-installation";
pub(super) const LOCATION_MARKER: &str = "standfast-location";
/// The installation's record of the location ID.
const FIELD: &str = "blob-location";

/// Attempts to create a marker. S3 can reject all of several concurrent conditional writes.
const CREATE_ATTEMPTS: u32 = 10;
const CREATE_DELAY: Duration = Duration::from_millis(200);

impl From<EngineError> for BlobError {
    fn from(error: EngineError) -> Self {
        Self::Unavailable(format!("failed to {error}"))
    }
}

impl BlobStore {
    /// Opens the location that all services of an installation share. The first service to start
    /// records it.
    #[boxed]
    pub async fn open_shared(
        engine: &Engine,
        url: &str,
        installation: &str,
    ) -> Result<Self, BlobError> {
        let blobs = Self::connect(url, environment()).await?;
        blobs.check_location(engine, installation).await?;
        blobs.claim(installation).await?;
        let own = blobs.create_marker(LOCATION_MARKER, &hex::encode(engine.random())).await?;
        let record = || serde_json::to_vec(&own).expect("a string");
        let recorded = location_id(&engine.load_or_create(FIELD, record).await?);
        if recorded != own {
            return Err(blobs.not_shared(&recorded));
        }
        Ok(blobs)
    }

    /// Fails if [`Self::open_shared`] would, but does not claim the location.
    #[boxed]
    pub async fn check_shared(
        engine: &Engine,
        url: &str,
        installation: &str,
    ) -> Result<Self, BlobError> {
        let blobs = Self::connect(url, environment()).await?;
        blobs.check_location(engine, installation).await.map(|()| blobs)
    }

    async fn check_location(&self, engine: &Engine, installation: &str) -> Result<(), BlobError> {
        // The store is read first: a concurrent first start writes the markers before it.
        let [record] = engine.load_stored(Scope::Installation, [FIELD.to_owned()]).await?;
        let is_in_use = record.is_none() && has_tasks(engine).await?;
        let owner = self.read_marker(INSTALLATION_MARKER).await?;
        if let Some(owner) = &owner {
            require_owner(owner, installation)?;
        }
        let own = self.read_marker(LOCATION_MARKER).await?;
        match record.map(|record| location_id(&record.bytes)) {
            Some(recorded) if own.as_ref() != Some(&recorded) => Err(self.not_shared(&recorded)),
            // An installation with tasks has marked its location, even if it has not recorded it.
            None if is_in_use && owner.is_none() && own.is_none() => {
                Err(self.not_shared(installation))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn not_shared(&self, id: &str) -> BlobError {
        let reason = format!(
            "this installation keeps its blobs elsewhere; pass the same shared directory or S3 \
             URL as `--blobs` to every process. If the blobs are lost and this location replaces \
             them, create the file `{LOCATION_MARKER}` in it with the content `{id}`"
        );
        BlobError::Url { url: self.url.to_string(), reason }
    }

    /// Marks the location as an installation's, unless it belongs to another one.
    pub(super) async fn claim(&self, installation: &str) -> Result<(), BlobError> {
        require_owner(&self.create_marker(INSTALLATION_MARKER, installation).await?, installation)
    }

    /// Makes a complete copy a valid replacement for this location.
    pub(super) async fn copy_location_id(&self, other: &Self) -> Result<(), BlobError> {
        let owner = self.read_marker(INSTALLATION_MARKER).await?;
        if owner == other.read_marker(INSTALLATION_MARKER).await?
            && let Some(id) = self.read_marker(LOCATION_MARKER).await?
        {
            other.put_named(LOCATION_MARKER, id.into()).await?;
        }
        Ok(())
    }

    pub(super) async fn read_marker(&self, name: &str) -> Result<Option<String>, BlobError> {
        match self.get(name).await {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).trim().to_owned())),
            Err(BlobError::Missing(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates a marker unless it exists, and returns its content.
    async fn create_marker(&self, name: &str, content: &str) -> Result<String, BlobError> {
        if let Some(root) = &self.root {
            return Ok(folder::take(root, name, content)?);
        }
        let path = BlobPath::from(name);
        for _ in 0..CREATE_ATTEMPTS {
            if let Some(found) = self.read_marker(name).await? {
                return Ok(found);
            }
            let payload = || content.to_owned().into();
            match self.store.put_opts(&path, payload(), PutMode::Create.into()).await {
                Ok(_) => {}
                Err(object_store::Error::AlreadyExists { .. }) => {
                    tokio::time::sleep(CREATE_DELAY).await;
                }
                // The operator has disabled conditional writes.
                Err(object_store::Error::NotImplemented { .. }) => {
                    self.store.put(&path, payload()).await?;
                }
                Err(error) => {
                    let reason = format!(
                        "failed to create `{name}`: {}; if the service has no conditional \
                         writes, set AWS_CONDITIONAL_PUT=disabled",
                        super::s3::describe(&error)
                    );
                    return Err(BlobError::Url { url: self.url.to_string(), reason });
                }
            }
        }
        Err(BlobError::Unavailable(format!("`{name}` cannot be read after it was written")))
    }
}

fn require_owner(owner: &str, installation: &str) -> Result<(), BlobError> {
    if owner == installation {
        return Ok(());
    }
    Err(BlobError::OtherInstallation { wanted: installation.to_owned(), found: owner.to_owned() })
}

/// Decodes the record, which is a JSON string.
fn location_id(record: &[u8]) -> String {
    serde_json::from_slice(record).unwrap_or_default()
}

async fn has_tasks(engine: &Engine) -> Result<bool, EngineError> {
    let indexes: Vec<_> = Partition::all()
        .map(|partition| (IndexScope::Partition(partition), index::TASKS.to_owned()))
        .collect();
    Ok(engine.store().count_entries(&indexes).await?.iter().any(|count| *count > 0))
}
