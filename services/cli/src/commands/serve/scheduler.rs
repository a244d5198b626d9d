//! `standfast scheduler`: runs timers, recovery and the AMQP intake.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use standfast_domain::state::ceiling::Ceiling;
use standfast_domain::time::Span;
use standfast_scheduler::{Intake, Scheduler, SchedulerSettings};

use crate::commands::admin::ceiling;
use crate::exit::Exit;
use crate::failure::CliError;
use crate::wiring::claims::ClaimArgs;
use crate::wiring::embedded::process_id;
use crate::wiring::processes::{InstallationArgs, InstallationProcess, START_WAIT};
use crate::wiring::retention::{CompressionDelay, RetainArgs, archive_delay, compression_delay};

/// The arguments of `standfast scheduler`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast scheduler --redis redis://127.0.0.1:6379 --amqp amqp://127.0.0.1:5672/%2f \\
      --blobs file:///var/lib/standfast/blobs

You can run several schedulers; they divide the work automatically.")]
pub struct SchedulerArgs {
    #[command(flatten)]
    retain: RetainArgs,
    /// Move tasks from Redis to the blob store this long after they finish
    #[arg(long, env = "STANDFAST_ARCHIVE_AFTER", value_name = "DURATION", hide_env_values = true)]
    #[arg(value_parser = archive_delay)]
    archive_after: Option<Span>,
    /// Compress functions in Redis this long after they finish, or `never`. It does not apply with
    /// --archive-after
    #[arg(long, env = "STANDFAST_COMPRESS_AFTER", value_name = "DURATION", hide_env_values = true)]
    #[arg(value_parser = compression_delay, default_value = "5m")]
    compress_after: CompressionDelay,
    #[command(flatten)]
    claim: ClaimArgs,
    /// Accept messages only from RabbitMQ users registered with `token create --amqp-user`. By
    /// default, other users submit as user:NAME, restricted by --amqp-ceiling
    #[arg(long, env = "STANDFAST_AMQP_GRANTED_USERS_ONLY", hide_env_values = true)]
    amqp_granted_users_only: bool,
    /// File that restricts unregistered RabbitMQ users, in the format of `token create --ceiling`.
    /// The default allows only idempotent side effects, 100 attempts of up to 24h and 30d of
    /// retention. It does not let a publisher give other users a role in a task, such as owner
    #[arg(long, env = "STANDFAST_AMQP_CEILING", hide_env_values = true, value_name = "FILE")]
    #[arg(conflicts_with = "amqp_granted_users_only")]
    amqp_ceiling: Option<PathBuf>,
    /// Allow webhooks to reach loopback and private addresses
    #[arg(long, env = "STANDFAST_ALLOW_PRIVATE_ADDRESSES", hide_env_values = true)]
    allow_private_addresses: bool,
    #[command(flatten)]
    installation: InstallationArgs,
}

/// Runs until shutdown.
pub async fn execute(args: SchedulerArgs) -> Result<Exit, CliError> {
    let ungranted = match (&args.amqp_ceiling, args.amqp_granted_users_only) {
        (_, true) => None,
        (Some(file), false) => Some(Arc::new(ceiling::of_file(file)?)),
        (None, false) => Some(Arc::new(Ceiling::for_ungranted_users())),
    };
    let started = InstallationProcess::start(&args.installation, Some(START_WAIT), false).await?;
    let Some(mut process) = started else { return Ok(Exit::Completed) };
    let parts = &process.dependencies;
    let settings = SchedulerSettings {
        claim_length: args.claim.length,
        allow_private_addresses: args.allow_private_addresses,
        archive_after: args.archive_after,
        compress_after: args.compress_after.0,
        ..SchedulerSettings::new(process_id("s"))
    };
    let scheduler = Scheduler::new(parts.engine.clone(), parts.blobs.clone(), settings)
        .with_schedules(parts.schedules(args.retain.retain));
    let intake = Intake {
        engine: parts.engine.clone(),
        tokens: parts.tokens.clone(),
        registry: parts.registry.clone(),
        handlers: Arc::new(parts.handlers.clone()),
        retention: args.retain.retain,
        ungranted,
        gauges: scheduler.gauges().intake.clone(),
    };
    process.metric_sources.scheduler = Some(scheduler.gauges());
    process.start_monitoring().await?;
    tracing::info!("scheduler started");
    tokio::select! {
        _ = async {
            tokio::join!(
                scheduler.run(process.shutdown.clone()),
                intake.run(process.shutdown.clone()),
            )
        } => {}
        () = process.force_shutdown.cancelled() => {}
    }
    Ok(process.wait_for_end().await)
}
