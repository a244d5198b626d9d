//! `standfast worker`: runs steps that use the built-in handlers.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use standfast_bench::NoopHandler;
use standfast_domain::ids::Queue;
use standfast_domain::time::Span;
use standfast_worker::handlers::Handler;
use standfast_worker::handlers::exec::reap_orphans;
use standfast_worker::{BuiltinHandlers, EnvironmentSecrets, WorkerService, WorkerSettings};

use crate::exit::Exit;
use crate::failure::CliError;
use crate::values;
use crate::wiring::claims::ClaimArgs;
use crate::wiring::embedded::process_id;
use crate::wiring::processes::{InstallationArgs, InstallationProcess, START_WAIT};

/// The arguments of `standfast worker`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example:
  standfast worker --queue default --queue research --concurrency 4 \\
      --redis redis://127.0.0.1:6379 --amqp amqp://127.0.0.1:5672/%2f \\
      --blobs file:///var/lib/standfast/blobs

On SIGTERM or Ctrl-C, the worker stops accepting steps and waits up to --grace for running ones.
Unfinished steps are requeued without using up a retry.")]
pub struct WorkerArgs {
    /// Queue to consume; may be repeated
    #[arg(long = "queue", env = "STANDFAST_QUEUE", value_name = "NAME", hide_env_values = true)]
    #[arg(value_parser = queue, value_delimiter = ',', default_value = "default")]
    queues: Vec<Queue>,
    /// Maximum concurrent attempts across all queues, from 1 to 1024
    #[arg(long, env = "STANDFAST_CONCURRENCY", value_name = "N", hide_env_values = true)]
    #[arg(default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1024))]
    concurrency: u16,
    /// After finishing a step, run up to N more steps of the same task without queueing them. This
    /// lowers that task's latency, but other tasks wait longer. At most 1000
    #[arg(long, env = "STANDFAST_STAY", value_name = "N", hide_env_values = true)]
    #[arg(default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1_000))]
    stay: u32,
    /// How long to wait for running attempts at shutdown
    #[arg(long, env = "STANDFAST_GRACE", value_name = "DURATION", hide_env_values = true)]
    #[arg(value_parser = values::duration, default_value = "30s")]
    grace: Span,
    /// Parent directory for the working directories of attempts
    #[arg(long, env = "STANDFAST_ATTEMPTS", value_name = "DIR", hide_env_values = true)]
    attempts: Option<PathBuf>,
    /// Directory with one file per secret, in addition to STANDFAST_SECRET_* environment variables
    #[arg(long, env = "STANDFAST_SECRETS", value_name = "DIR", hide_env_values = true)]
    secrets: Option<PathBuf>,
    /// Allow `http` steps to reach loopback and private addresses
    #[arg(long, env = "STANDFAST_ALLOW_PRIVATE_ADDRESSES", hide_env_values = true)]
    allow_private_addresses: bool,
    #[command(flatten)]
    claim: ClaimArgs,
    /// Enable the `noop` handler for benchmarks
    #[arg(long, hide = true)]
    noop: bool,
    #[command(flatten)]
    installation: InstallationArgs,
}

fn with_noop(handlers: &BuiltinHandlers) -> BuiltinHandlers {
    let noop: Arc<dyn Handler> = Arc::new(NoopHandler);
    let others = handlers.names().filter_map(|name| handlers.get(name));
    BuiltinHandlers::new(others.chain([noop]))
}

fn queue(text: &str) -> Result<Queue, String> {
    Queue::new(text).map_err(|fault| fault.to_string())
}

/// Runs until shutdown.
pub async fn execute(args: WorkerArgs) -> Result<Exit, CliError> {
    let wait = Some(START_WAIT);
    let started =
        InstallationProcess::start(&args.installation, wait, args.allow_private_addresses).await?;
    let Some(mut process) = started else { return Ok(Exit::Completed) };
    let parts = &process.dependencies;
    reap_orphans(&parts.installation.id);
    let attempts = args.attempts.unwrap_or_else(|| std::env::temp_dir().join("standfast-attempts"));
    let settings = WorkerSettings {
        worker: process_id("w"),
        queues: args.queues,
        concurrency: args.concurrency,
        chained_steps_max: args.stay,
        grace: args.grace.to_std(),
        claim_length: args.claim.length,
        attempts,
        secrets: Arc::new(EnvironmentSecrets { folder: args.secrets }),
    };
    tracing::info!(worker = %settings.worker, "worker started");
    let (claims, registry) = (parts.claims.clone(), parts.registry.clone());
    let handlers = match args.noop {
        true => with_noop(&parts.handlers),
        false => parts.handlers.clone(),
    };
    let worker = WorkerService::new(settings, claims, registry, handlers);
    process.metric_sources.worker = Some(worker.gauges());
    process.start_monitoring().await?;
    let worked = worker.run(process.shutdown.clone(), process.force_shutdown.clone()).await;
    worked.map_err(|error| CliError::new(format!("failed to {error}")))?;
    Ok(process.wait_for_end().await)
}
