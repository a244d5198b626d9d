//! A backup: a copy of the store's file, the blobs, and a manifest with their digests.
//!
//! Files are named by their content and the manifest is written last, so the previous backup in a
//! location stays intact until the next one is complete.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;

use async_recursion::async_recursion as boxed;
use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use standfast_domain::ids::TaskId;
use standfast_domain::state::format::FORMAT;
use standfast_domain::time::Time;

use super::markers::{INSTALLATION_MARKER, LOCATION_MARKER};
use super::pins::BackupPin;
use super::{BlobError, BlobStore, OperationError, environment};

/// Names the installation, and shows that every file here may be replaced.
const MARKER: &str = "standfast-backup";
const MANIFESTS: &str = "manifests";
const STORES: &str = "stores";
/// Files in flight, to hide the latency of S3.
const CONCURRENCY: usize = 8;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("use {0} for a backup: {1}")]
    Location(String, &'static str),
    #[error("verify the backup: {} missing or damaged, such as `{}`", .0.len(), .0[0])]
    Damaged(Vec<String>),
    #[error(transparent)]
    Blobs(#[from] BlobError),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The highest storage format that it can contain.
    format: u32,
    /// The store's time just before its snapshot.
    pub taken_at: Time,
    installation: String,
    /// The ID of the installation's blob location.
    location: Option<String>,
    /// The name of the store's file.
    store: String,
    /// The size and SHA-256 of every file.
    files: BTreeMap<String, (u64, String)>,
}

impl Manifest {
    pub fn blobs(&self) -> usize {
        self.files.len().saturating_sub(1)
    }
}

/// The location of a backup.
pub struct Backup {
    place: BlobStore,
    /// The blobs that are known to be there, from the last backup or this one.
    present: BTreeMap<String, (u64, String)>,
    /// Those of them that the new backup needs.
    needed: BTreeMap<String, (u64, String)>,
    /// All files that were there at the start.
    earlier: BTreeMap<String, u64>,
}

impl Backup {
    /// Opens a location for reading.
    #[boxed]
    pub async fn open(url: &str) -> Result<Self, BackupError> {
        let place = BlobStore::connect(url, environment()).await?;
        Ok(Self {
            place,
            present: BTreeMap::new(),
            needed: BTreeMap::new(),
            earlier: BTreeMap::new(),
        })
    }

    /// Opens a location that is empty, or has a backup of the installation that owns `blobs`.
    #[boxed]
    pub async fn begin(url: &str, blobs: &BlobStore) -> Result<Self, BackupError> {
        let mut backup = Self::open(url).await?;
        let installation = blobs.read_marker(INSTALLATION_MARKER).await?.unwrap_or_default();
        backup.earlier = backup.place.list("").await?;
        match backup.place.read_marker(MARKER).await? {
            Some(owner) if owner == installation => {}
            Some(_) => return Err(backup.unusable("it has the backup of another installation")),
            None if !backup.earlier.is_empty() => return Err(backup.unusable("it has other files")),
            None => backup.place.put_named(MARKER, installation.into()).await?,
        }
        backup.present = backup.latest().await?.map(|it| it.files).unwrap_or_default();
        backup.present.retain(|name, (bytes, _)| backup.earlier.get(name) == Some(bytes));
        Ok(backup)
    }

    fn unusable(&self, why: &'static str) -> BackupError {
        BackupError::Location(self.place.url.to_string(), why)
    }

    /// Runs `snapshot`, and if that succeeds, adds every blob that it can refer to.
    pub async fn add_blobs_after<T, E>(
        &mut self,
        snapshot: impl Future<Output = Result<T, E>>,
        blobs: &BlobStore,
    ) -> Result<Result<T, E>, BackupError> {
        let pin = BackupPin::acquire(blobs).await?;
        let work = async {
            let taken = snapshot.await;
            if taken.is_ok() {
                self.add_blobs(blobs, "").await?;
                self.add_blobs(blobs, &pin.folder()).await?;
            }
            pin.renew().await.map(|()| taken)
        };
        let result = tokio::select! {
            biased;
            result = work => result,
            error = pin.renew_until_error() => Err(error),
        };
        let _ = pin.release().await; // it also expires
        Ok(result?)
    }

    /// The recovery log is left out: an old copy of it proves nothing.
    #[boxed]
    async fn add_blobs(&mut self, blobs: &BlobStore, prefix: &str) -> Result<(), BlobError> {
        let mut copies = Vec::new();
        for (name, bytes) in blobs.list(prefix).await? {
            let name = name[prefix.len()..].to_owned();
            match self.present.get(&name) {
                Some(known) => drop(self.needed.insert(name, known.clone())),
                None if !is_of_task(&name) => {}
                None => copies.push(copy(blobs, prefix, &self.place, name, bytes)),
            }
        }
        let mut copies = stream::iter(copies).buffer_unordered(CONCURRENCY);
        while let Some(copied) = copies.next().await {
            match copied {
                Err(BlobError::Missing(_)) => {} // its task has been deleted
                copied => self.needed.extend([copied?]),
            }
        }
        self.present.extend(self.needed.clone());
        Ok(())
    }

    /// Adds the store's file and the manifest, and then deletes what only older backups needed.
    #[boxed]
    pub async fn finish(
        mut self,
        store: &Path,
        blobs: &BlobStore,
        taken_at: Time,
    ) -> Result<Manifest, BackupError> {
        let file = self.place.put_file_in(STORES, store).await?;
        self.needed.insert(file.name.clone(), (file.bytes, file.sha256));
        let manifest = Manifest {
            format: FORMAT,
            taken_at,
            installation: self.place.read_marker(MARKER).await?.unwrap_or_default(),
            location: blobs.read_marker(LOCATION_MARKER).await?,
            store: file.name,
            files: self.needed,
        };
        let json = serde_json::to_vec(&manifest).expect("plain data");
        let own = format!("{MANIFESTS}/{:015}-{}", taken_at.0, hex::encode(Sha256::digest(&json)));
        self.place.put_named(&own, json.into()).await?;
        // Manifests sort first, so none outlives its files.
        for name in
            self.earlier.keys().filter(|it| **it != own && !manifest.files.contains_key(*it))
        {
            if is_of_task(name) || [MANIFESTS, STORES].contains(&folder_of(name)) {
                self.place.remove(name).await?;
            }
        }
        Ok(manifest)
    }

    async fn latest(&self) -> Result<Option<Manifest>, BackupError> {
        for name in self.place.list(MANIFESTS).await?.into_keys().rev() {
            let json = self.place.get(&name).await?;
            if name.ends_with(&hex::encode(Sha256::digest(&json))) {
                let known =
                    serde_json::from_slice(&json).ok().filter(|it: &Manifest| it.format <= FORMAT);
                return known.map(Some).ok_or_else(|| {
                    self.unusable("a newer version has written it; upgrade Standfast")
                });
            }
        }
        Ok(None)
    }

    /// Reads every file, and compares it with the manifest.
    #[boxed]
    pub async fn verify(&self) -> Result<Manifest, BackupError> {
        let missing =
            || self.unusable("it has no intact file in `manifests`, so no complete backup");
        let (manifest, mut checks) = (self.latest().await?.ok_or_else(missing)?, Vec::new());
        for (name, (_, sha256)) in &manifest.files {
            checks.push(async move {
                let content = match self.place.stream(name).await {
                    Err(BlobError::Missing(_)) => return Ok(vec![name.clone()]),
                    content => content?,
                };
                let hash = content
                    .try_fold(Sha256::new(), |hash, it| async move { Ok(hash.chain_update(it)) })
                    .await?;
                Ok::<_, BlobError>(Vec::from_iter(
                    (hex::encode(hash.finalize()) != *sha256).then(|| name.clone()),
                ))
            });
        }
        let damaged = stream::iter(checks).buffered(CONCURRENCY).try_concat().await?;
        if damaged.is_empty() { Ok(manifest) } else { Err(BackupError::Damaged(damaged)) }
    }

    /// Writes the store's file to `store`, and the blobs that `blobs_url` lacks to that.
    #[boxed]
    pub async fn restore(
        &self,
        manifest: &Manifest,
        store: &Path,
        blobs_url: &str,
    ) -> Result<(), BackupError> {
        let blobs = BlobStore::open(blobs_url, &manifest.installation).await?;
        let (present, mut copies) = (blobs.list("").await?, Vec::new());
        for (name, (bytes, _)) in &manifest.files {
            if is_of_task(name) && present.get(name) != Some(bytes) {
                copies.push(copy(&self.place, "", &blobs, name.clone(), *bytes));
            }
        }
        stream::iter(copies).buffer_unordered(CONCURRENCY).map_ok(drop).try_collect::<()>().await?;
        if let Some(id) = &manifest.location {
            blobs.put_named(LOCATION_MARKER, id.clone().into()).await?;
        }
        Ok(self.place.get_file(&manifest.store, store).await?)
    }
}

fn folder_of(name: &str) -> &str {
    name.split_once('/').unwrap_or_default().0
}

fn is_of_task(name: &str) -> bool {
    TaskId::parse(folder_of(name)).is_ok()
}

/// Returns the file's entry in a manifest.
async fn copy(
    from: &BlobStore,
    prefix: &str,
    to: &BlobStore,
    name: String,
    bytes: u64,
) -> Result<(String, (u64, String)), BlobError> {
    let copied = to.run(|| async {
        let hash = Mutex::new(Sha256::new());
        let content =
            from.stream(&format!("{prefix}{name}")).await.map_err(OperationError::Local)?;
        let content = content.inspect_ok(|it| hash.lock().expect("no panic while held").update(it));
        to.write(&name, bytes, content.map_err(OperationError::Local).boxed()).await?;
        Ok(hex::encode(hash.into_inner().expect("no panic while held").finalize()))
    });
    let sha256 = copied.await?;
    Ok((name, (bytes, sha256)))
}
