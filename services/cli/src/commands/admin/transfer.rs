//! `standfast export` and `standfast import`: move an installation between stores.
//!
//! An export is a data directory, so an embedded installation can be imported as it is.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use standfast_domain::ids::Principal;
use standfast_engine::blobs::BlobStore;
use standfast_engine::installation::tokens::TokenService;
use standfast_engine::installation::transfer::{Transfer, TransferError};
use standfast_engine::ports::ListableStore;

use crate::exit::Exit;
use crate::failure::CliError;
use crate::output;
use crate::show::quantities::count;
use crate::wiring::dependencies::blobs_error;
use crate::wiring::stores::{self, StoreArgs, blobs_of};
use crate::wiring::{embedded, monitoring};

pub(super) const STOP_FIRST: &str = "stop all API, scheduler and worker processes, then try again";

/// The arguments of `standfast export`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast export ./moved --redis redis://127.0.0.1:6379 --blobs /var/lib/standfast/blobs

Stop all processes of the installation first. The result is a data directory.")]
pub struct ExportArgs {
    /// Directory to create
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    store: StoreArgs,
    /// The installation's blob storage; required with --redis
    #[arg(long, env = "STANDFAST_BLOBS", hide_env_values = true, value_name = "URL")]
    blobs: Option<String>,
    /// Leave out the blobs, because the new installation keeps their location
    #[arg(long)]
    skip_blobs: bool,
}

/// The arguments of `standfast import`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast import ./.standfast --redis redis://127.0.0.1:6379 --blobs s3://tasks/blobs

The Redis prefix must be unused. An interrupted import can be run again.")]
pub struct ImportArgs {
    /// An export, or the data directory of `standfast dev` or `standfast run`
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[arg(long, env = "STANDFAST_REDIS", value_name = "URL", hide_env_values = true)]
    #[arg(help = stores::REDIS_HELP)]
    redis: String,
    #[command(flatten)]
    replicas: stores::ReplicaArgs,
    #[command(flatten)]
    durability: stores::DurabilityArgs,
    /// Prefix for Redis keys
    #[arg(long, env = "STANDFAST_REDIS_PREFIX", hide_env_values = true, value_name = "NAME")]
    #[arg(default_value = stores::PREFIX)]
    redis_prefix: String,
    /// Blob storage of the new installation
    #[arg(long, env = "STANDFAST_BLOBS", hide_env_values = true, value_name = "URL")]
    blobs: String,
    /// Give the tasks, keys and conversations of `user:local` to this principal's tokens
    #[arg(long, value_name = "PRINCIPAL", value_parser = crate::connect::principal)]
    owner: Option<Principal>,
}

/// Copies an installation into a data directory.
pub async fn export(args: ExportArgs) -> Result<Exit, CliError> {
    let blobs = match (&args.store.redis, args.blobs) {
        _ if args.skip_blobs => None,
        (None, _) => Some(blobs_of(&args.store.data)),
        (Some(_), Some(url)) => Some(url),
        (Some(_), None) => {
            return Err(CliError::usage("pass --blobs or --skip-blobs with --redis"));
        }
    };
    if args.store.redis.is_none() {
        require_data(&args.store.data)?;
    }
    let has_files = std::fs::read_dir(&args.directory).is_ok_and(|mut it| it.next().is_some());
    if has_files && !args.directory.join("standfast.lock").exists() {
        let directory = args.directory.display();
        return Err(CliError::new(format!("failed to export: {directory} is not empty")));
    }
    stores::check_configuration(&args.store).await?;
    let source = stores::open(&args.store).await?;
    let engine = stores::start(source.clone());
    if args.store.redis.is_some()
        && monitoring::any_process_runs(&engine).await.map_err(stores::failure)?
    {
        return Err(CliError::new("failed to export: the installation is running").and(STOP_FIRST));
    }
    let target = stores::folder(args.directory.clone()).await?;
    let transfer = Transfer::begin(&*source, &target, false).await.map_err(failure)?;
    if let Some(url) = blobs {
        let id = &transfer.installation.id;
        if args.store.redis.is_some() {
            BlobStore::check_shared(&engine, &url, id).await.map_err(blobs_error)?;
        }
        copy_blobs(&url, &blobs_of(&args.directory), id).await?;
    }
    let tasks = count(transfer.finish().await.map_err(failure)? as u64, "task");
    output::line(&format!("Exported {tasks} to {}", args.directory.display()))?;
    Ok(Exit::Completed)
}

/// Copies a data directory into Redis.
pub async fn import(args: ImportArgs) -> Result<Exit, CliError> {
    require_data(&args.directory)?;
    let target = stores::redis(&args.redis, &args.redis_prefix, args.replicas)?;
    target.check_startup().await.map_err(|error| CliError::new(format!("failed to {error}")))?;
    args.durability.check(&target).await.map_err(|error| stores::failure(error.into()))?;
    let source: Arc<dyn ListableStore> = Arc::new(stores::folder(args.directory.clone()).await?);
    let transfer = Transfer::begin(&*source, &target, false).await.map_err(failure)?;
    let id = &transfer.installation.id;
    copy_blobs(&blobs_of(&args.directory), &args.blobs, id).await?;
    let engine = stores::start(source.clone());
    BlobStore::check_shared(&engine, &args.blobs, id).await.map_err(blobs_error)?;
    let tasks = count(transfer.finish().await.map_err(failure)? as u64, "task");
    if let Some(owner) = &args.owner {
        let engine = stores::start(Arc::new(target));
        let tokens = TokenService::new(engine.clone());
        engine.confirmed(tokens.map_local_owner(owner)).await.map_err(stores::failure)?;
        output::note(&format!(
            "Tokens of {owner} now act as user:local, the name that lists show."
        ));
    }
    output::line(&format!("Imported {tasks}, counting child tasks and conversation turns"))?;
    output::note("Do not start the old installation again: both would run the open tasks.");
    Ok(Exit::Completed)
}

pub(super) fn require_data(data: &Path) -> Result<(), CliError> {
    match embedded::exists(data) {
        true => Ok(()),
        false => Err(CliError::new(format!("no Standfast data in {}", data.display()))),
    }
}

async fn copy_blobs(from: &str, to: &str, installation: &str) -> Result<(), CliError> {
    let from = BlobStore::open(from, installation).await.map_err(blobs_error)?;
    let to = BlobStore::open(to, installation).await.map_err(blobs_error)?;
    from.copy_to(&to).await.map(drop).map_err(blobs_error)
}

pub(super) fn failure(error: TransferError) -> CliError {
    let advice = match &error {
        TransferError::EmptySource => "check the URL and --redis-prefix",
        TransferError::TargetInUse => {
            "choose a new directory for an export, or an unused --redis-prefix for an import"
        }
        TransferError::Changed => STOP_FIRST,
        TransferError::ClockBehind(_) => "synchronize the clocks with NTP",
        TransferError::Engine(_) => {
            "the source is unchanged; run the command again once this is fixed"
        }
    };
    CliError::new(format!("failed to {error}")).and(advice)
}
