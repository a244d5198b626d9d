//! `standfast backup` and `standfast restore`.

use std::path::Path;
use std::sync::Arc;

use clap::Args;
use standfast_domain::time::Time;
use standfast_engine::blobs::{Backup, BackupError, BlobStore, Manifest};
use standfast_engine::installation::Installation;
use standfast_engine::installation::transfer::{
    Transfer, TransferError, copy_live, installation_of,
};
use standfast_engine::ports::disk::sync_folder;
use standfast_engine::ports::{ListableStore, Store};
use standfast_stores::redb::RedbOpenError;
use tempfile::TempDir;

use super::transfer::{self, STOP_FIRST, require_data};
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::show::quantities::count;
use crate::wiring::dependencies::blobs_error;
use crate::wiring::stores::{self, StoreArgs};
use crate::wiring::{embedded, monitoring, snapshot};

const STORE_FILE: &str = "standfast.redb";

#[derive(Args, Debug)]
struct Locations {
    /// The backup: a directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "LOCATION")]
    backup: String,
    #[command(flatten)]
    store: StoreArgs,
    /// The installation's blob storage; required with --redis
    #[arg(long, env = "STANDFAST_BLOBS", hide_env_values = true, value_name = "URL")]
    blobs: Option<String>,
}

/// The arguments of `standfast backup`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  standfast backup /backup/standfast --redis redis://127.0.0.1:6379 --blobs s3://tasks/blobs
  standfast backup /backup/standfast --verify

The installation keeps running. A backup replaces the previous one in its location once it is
complete, and copies only the new blobs.")]
pub struct BackupArgs {
    #[command(flatten)]
    locations: Locations,
    /// Check every file of an existing backup, instead of making one
    #[arg(long)]
    verify: bool,
}

/// The arguments of `standfast restore`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast restore /backup/standfast --replace

Stop all processes first, and keep the blob storage as it is: it has the recovery log. Afterwards,
no side effect is sent until you run `standfast recovery finish`.")]
pub struct RestoreArgs {
    #[command(flatten)]
    locations: Locations,
    /// Discard the store's current contents
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    durability: stores::DurabilityArgs,
}

impl Locations {
    fn blobs(&self) -> Result<String, CliError> {
        self.store
            .blobs(self.blobs.as_deref())
            .ok_or_else(|| CliError::usage("pass --blobs with --redis"))
    }

    async fn verified(&self) -> Result<(Backup, Manifest), CliError> {
        if !self.backup.contains("://") && !Path::new(&self.backup).exists() {
            return Err(CliError::new(format!("{} does not exist", self.backup)));
        }
        let backup = Backup::open(&self.backup).await.map_err(failure)?;
        let manifest = backup.verify().await.map_err(failure)?;
        Ok((backup, manifest))
    }

    /// Returns a private directory for the store's file, which an embedded server can reach too.
    fn scratch(&self) -> Result<TempDir, CliError> {
        let made = match self.store.redis {
            Some(_) => TempDir::with_prefix("standfast-backup-"),
            None => TempDir::with_prefix_in("backup-", &self.store.data),
        };
        let made = made.and_then(|it| stores::make_folder(&it.path().join("store")).map(|()| it));
        made.map_err(|error| {
            CliError::new(format!("failed to create a temporary directory: {error}"))
        })
    }
}

/// Makes or verifies a backup.
pub async fn backup(BackupArgs { locations, verify }: BackupArgs) -> Result<Exit, CliError> {
    let (verb, manifest) = match verify {
        true => ("Verified", locations.verified().await?.1),
        false => ("Backed up", make(&locations).await?),
    };
    output::line(&format!("{verb} {}", describe(&manifest)))?;
    Ok(Exit::Completed)
}

fn describe(manifest: &Manifest) -> String {
    let blobs = count(manifest.blobs() as u64, "blob");
    format!("the store as of {}, and {blobs}", manifest.taken_at.rfc3339())
}

async fn make(locations: &Locations) -> Result<Manifest, CliError> {
    let (args, url) = (&locations.store, locations.blobs()?);
    stores::check_configuration(args).await?;
    let redis =
        args.redis.as_ref().map(|url| stores::redis(url, &args.redis_prefix, args.replicas));
    let redis = redis.transpose()?.map(Arc::new);
    let blobs = if let Some(redis) = &redis {
        let id = installation_of(&**redis).await.map_err(transfer::failure)?.id;
        BlobStore::check_shared(&stores::start(redis.clone()), &url, &id).await
    } else {
        require_data(&args.data)?;
        BlobStore::open_unclaimed(&url).await
    };
    let blobs = blobs.map_err(blobs_error)?;
    let directory = locations.backup.trim_start_matches("file://");
    if !directory.contains("://") {
        let _ = stores::make_folder(Path::new(directory)); // the next line reports an error
    }
    let mut backup = Backup::begin(&locations.backup, &blobs).await.map_err(failure)?;
    let scratch = locations.scratch()?;
    let copy = scratch.path().join("store");
    let snapshot = async {
        let Some(redis) = &redis else {
            let taken_at = output::now();
            return snapshot::take(&args.data, &copy).await.map(|()| taken_at);
        };
        let (target, taken_at) = (stores::folder(copy.clone()).await?, now(&**redis).await?);
        redis.snapshot(&target, copy_live(&**redis, &target)).await.map_err(transfer::failure)?;
        Ok(taken_at)
    };
    let taken_at = backup.add_blobs_after(Box::pin(snapshot), &blobs).await.map_err(failure)??;
    backup.finish(&copy.join(STORE_FILE), &blobs, taken_at).await.map_err(failure)
}

async fn now(store: &dyn Store) -> Result<Time, CliError> {
    store.now().await.map_err(|error| stores::failure(error.into()))
}

/// Replaces the store with a backup, in recovery mode.
pub async fn restore(
    RestoreArgs { locations, replace, durability }: RestoreArgs,
) -> Result<Exit, CliError> {
    let (blobs, (backup, manifest)) = (locations.blobs()?, locations.verified().await?);
    let target = open_target(&locations.store, replace, durability).await?;
    let scratch = locations.scratch()?;
    let copy = scratch.path().join("store");
    backup.restore(&manifest, &copy.join(STORE_FILE), &blobs).await.map_err(failure)?;
    let source = Arc::new(stores::folder(copy).await?);
    let engine = stores::start(source.clone());
    // Marks the copy, because an older version could not read that it is in recovery mode.
    Installation::open(&engine).await.map_err(stores::failure)?;
    let entered =
        engine.enter_recovery("a backup was restored", manifest.taken_at, now(&*target).await?);
    entered.await.map_err(stores::failure)?;
    let transfer =
        Transfer::begin(&*source, &*target, replace).await.map_err(|error| match error {
            TransferError::TargetInUse => {
                CliError::new("failed to restore: the store is not empty")
                    .and("pass --replace to discard its contents")
            }
            error => transfer::failure(error),
        })?;
    transfer.finish().await.map_err(transfer::failure)?;
    output::line(&format!("Restored {}", describe(&manifest)))?;
    output::note(
        "Side effects and schedules now wait. Start Standfast, then run: standfast recovery",
    );
    Ok(Exit::Completed)
}

async fn open_target(
    args: &StoreArgs,
    may_replace: bool,
    durability: stores::DurabilityArgs,
) -> Result<Arc<dyn ListableStore>, CliError> {
    stores::check_configuration(args).await?;
    if let Some(url) = &args.redis {
        let redis = stores::redis(url, &args.redis_prefix, args.replicas)?;
        durability.check(&redis).await.map_err(|error| stores::failure(error.into()))?;
    }
    if args.redis.is_none()
        && may_replace
        && embedded::exists(&args.data)
        && let Err(RedbOpenError::Corrupt { path, .. }) =
            stores::try_folder(args.data.clone()).await?
    {
        let moved = std::fs::rename(&path, path.with_extension("damaged"))
            .and_then(|()| sync_folder(&args.data));
        moved.map_err(|error| {
            CliError::new(format!("failed to move {}: {error}", path.display()))
        })?;
    }
    let target = stores::open(args).await?;
    if args.redis.is_some()
        && monitoring::any_process_runs(&stores::start(target.clone()))
            .await
            .map_err(stores::failure)?
    {
        return Err(CliError::new("failed to restore: the installation is running").and(STOP_FIRST));
    }
    Ok(target)
}

fn failure(error: BackupError) -> CliError {
    let failure = CliError::new(format!("failed to {error}"));
    match error {
        BackupError::Damaged(_) => {
            failure.and("use another backup, or make a new one in an empty location")
        }
        BackupError::Location(..) | BackupError::Blobs(_) => failure,
    }
}
