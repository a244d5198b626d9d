//! Startup and shutdown of the processes that use Redis and RabbitMQ.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backon::{ExponentialBuilder, Retryable};
use clap::Args;
use standfast_api::admin::AdminEndpoints;
use standfast_brokers::rabbitmq::RabbitBroker;
use standfast_engine::ports::{Broker, Store, StoreError};
use standfast_stores::redis::{RedisOptions, RedisStartupError, RedisStore};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::brokers::{self, BrokerArgs};
use super::dependencies::ServiceDependencies;
use super::logging::{self, LogArgs};
use super::monitoring::MetricSources;
use super::signals::Interrupts;
use super::stores;
use crate::exit::Exit;
use crate::failure::CliError;

/// How long to wait for Redis or RabbitMQ at startup before exiting.
pub const START_WAIT: Duration = Duration::from_secs(30);
/// Delays between attempts to reach Redis at startup.
const STORE_BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(100))
    .with_max_delay(Duration::from_secs(2))
    .without_max_times();
/// How long to wait for publisher confirms at shutdown. A scheduler resends the rest.
const OUTBOX_CLOSES: Duration = Duration::from_secs(2);

/// Health and metrics options.
#[derive(Args, Clone, Copy, Debug)]
pub struct AdminArgs {
    /// Serve health checks and Prometheus metrics at this address. The host defaults to 127.0.0.1
    #[arg(long, env = "STANDFAST_ADMIN_ADDR", value_name = "[HOST:]PORT", hide_env_values = true)]
    #[arg(value_parser = crate::values::address)]
    pub admin_addr: Option<SocketAddr>,
}

/// Options shared by `api`, `scheduler` and `worker`.
#[derive(Args, Clone, Debug)]
pub struct InstallationArgs {
    #[arg(long, env = "STANDFAST_REDIS", value_name = "URL", hide_env_values = true)]
    #[arg(help = stores::REDIS_HELP)]
    redis: String,
    #[command(flatten)]
    replicas: stores::ReplicaArgs,
    /// Prefix for Redis keys
    #[arg(long, env = "STANDFAST_REDIS_PREFIX", value_name = "NAME", hide_env_values = true)]
    #[arg(default_value = stores::PREFIX)]
    redis_prefix: String,
    #[command(flatten)]
    broker: BrokerArgs,
    /// Where all processes keep artifacts, logs and large values: s3://BUCKET/PREFIX or a shared
    /// directory
    #[arg(long, env = "STANDFAST_BLOBS", value_name = "URL", hide_env_values = true)]
    blobs: String,
    #[command(flatten)]
    durability: stores::DurabilityArgs,
    /// Acknowledge submissions, signals and messages before the replicas have them. This is faster,
    /// but a failover can lose the last ones, so it requires --accept-relaxed-durability
    #[arg(long, env = "STANDFAST_REDIS_UNCONFIRMED_SUBMISSIONS", hide_env_values = true)]
    redis_unconfirmed_submissions: bool,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    log: LogArgs,
}

/// A server process with its dependencies and shutdown signals.
pub struct InstallationProcess {
    /// The engine and its supporting services.
    pub dependencies: ServiceDependencies,
    /// The inputs of [`InstallationProcess::start_monitoring`].
    pub metric_sources: MetricSources,
    /// Cancelled by the first signal, to start a graceful shutdown.
    pub shutdown: CancellationToken,
    /// Cancelled by the second signal, to exit immediately.
    pub force_shutdown: CancellationToken,
    admin_addr: Option<SocketAddr>,
    tasks: Vec<JoinHandle<()>>,
}

impl InstallationProcess {
    /// Starts logging, connects and installs signal handlers. Without `wait`, the broker may be
    /// unavailable. Returns `None` if shutdown is requested during startup.
    pub async fn start(
        args: &InstallationArgs,
        wait: Option<Duration>,
        allow_private_addresses: bool,
    ) -> Result<Option<Self>, CliError> {
        logging::start(&args.log)?;
        let mut interrupts = Interrupts::listen()?;
        let (parts, rabbit) = tokio::select! {
            biased;
            connected = connect(args, wait, allow_private_addresses) => connected?,
            () = interrupts.next() => {
                tracing::info!("shutdown requested during startup");
                return Ok(None);
            }
        };
        if args.redis_unconfirmed_submissions {
            parts.engine.skip_confirming_submissions();
        }
        let (shutdown, force_shutdown) = (CancellationToken::new(), CancellationToken::new());
        tokio::spawn(forward_signals(interrupts, shutdown.clone(), force_shutdown.clone()));
        let watched = MetricSources {
            rabbit: Some(rabbit),
            ..MetricSources::of(&parts.engine, &parts.tokens)
        };
        let admin_addr = args.admin.admin_addr;
        Ok(Some(Self {
            dependencies: parts,
            metric_sources: watched,
            shutdown,
            force_shutdown,
            admin_addr,
            tasks: Vec::new(),
        }))
    }

    /// Starts the probes and the admin server.
    pub async fn start_monitoring(&mut self) -> Result<AdminEndpoints, CliError> {
        let admin = self.metric_sources.clone().admin();
        if let Some(address) = self.admin_addr {
            self.tasks.push(serve_admin(address, admin.clone(), &self.shutdown).await?);
        }
        Ok(admin)
    }

    /// Waits for background tasks and flushes the outbox.
    pub async fn wait_for_end(self) -> Exit {
        for task in self.tasks {
            // A panic there was reported by the runtime.
            let _ = task.await;
        }
        self.dependencies.engine.close_outbox(OUTBOX_CLOSES).await;
        self.dependencies.engine.flush_recovery_log().await;
        self.dependencies.engine.flush_spans().await;
        Exit::Completed
    }
}

async fn connect(
    args: &InstallationArgs,
    wait: Option<Duration>,
    allow_private_addresses: bool,
) -> Result<(ServiceDependencies, Arc<RabbitBroker>), CliError> {
    let requires_durability = !args.durability.accept_relaxed_durability;
    if requires_durability && args.redis_unconfirmed_submissions {
        let message = "--redis-unconfirmed-submissions can lose acknowledged work";
        return Err(CliError::usage(message).and("remove it, or add --accept-relaxed-durability"));
    }
    let options = stores::redis_options(&args.redis, &args.redis_prefix, args.replicas)?;
    let store = Arc::new(stores::open_redis(&RedisOptions { requires_durability, ..options })?);
    if requires_durability && store.can_fail_over() && args.replicas.redis_replicas.is_none() {
        let missing = "--redis-replicas is required with Sentinel and Redis Cluster";
        return Err(
            CliError::usage(missing).and("set it to the number of replicas of each primary")
        );
    }
    wait_for_redis(&store, args.durability).await?;
    let settings = brokers::settings(&args.broker)
        .map_err(|fault| CliError::usage(format!("failed to {fault}")))?;
    let broker = RabbitBroker::connect(settings, wait).await.map_err(brokers::failure)?;
    let rabbit = Arc::new(broker);
    let broker: Arc<dyn Broker> = rabbit.clone();
    let mode = standfast_api::DeploymentMode::Processes;
    let parts =
        ServiceDependencies::start(store, broker, &args.blobs, mode, allow_private_addresses)
            .await?;
    parts.engine.start_notifications();
    Ok((parts, rabbit))
}

/// Waits for Redis to become available. Configuration errors fail immediately.
async fn wait_for_redis(
    store: &RedisStore,
    durability: stores::DurabilityArgs,
) -> Result<(), CliError> {
    let deadline = Instant::now() + START_WAIT;
    let check = || async {
        store.check_startup().await?;
        store.now().await?;
        durability.check(store).await.map_err(RedisStartupError::Store)
    };
    let mut logged = false;
    let retrying = check
        .retry(STORE_BACKOFF)
        .when(|error| {
            matches!(error, RedisStartupError::Store(StoreError::Unavailable(_)))
                && Instant::now() < deadline
        })
        .notify(|error, _| {
            if !std::mem::replace(&mut logged, true) {
                tracing::warn!(%error, "Redis is unavailable; retrying");
            }
        });
    match retrying.await {
        Ok(()) => Ok(()),
        Err(RedisStartupError::Store(error)) => Err(stores::failure(error.into())),
        Err(error) => Err(CliError::new(format!("failed to {error}"))),
    }
}

/// Serves health checks and metrics until shutdown.
pub async fn serve_admin(
    address: SocketAddr,
    admin: AdminEndpoints,
    shutdown: &CancellationToken,
) -> Result<JoinHandle<()>, CliError> {
    let listener = listen(address).await?;
    let serving = standfast_api::admin::serve(listener, admin, shutdown.clone());
    Ok(tokio::spawn(async move {
        if let Err(error) = serving.await {
            tracing::error!(%error, "health and metrics server failed");
        }
    }))
}

/// Binds a listener.
pub async fn listen(address: SocketAddr) -> Result<TcpListener, CliError> {
    raise_open_file_limit();
    TcpListener::bind(address).await.map_err(|error| {
        CliError::new(format!("failed to listen on {address}: {error}"))
            .and("check whether another process is using the port")
    })
}

/// Each waiting client holds a connection, and the usual soft limit is 1,024 open files on Linux
/// and 256 on macOS.
fn raise_open_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    // Bounded, because `exec` steps inherit it and some programs iterate over all descriptors.
    // macOS may reject more than `OPEN_MAX`, even if the hard limit is infinite.
    const OPEN_FILES: u64 = if cfg!(target_os = "macos") { 10_240 } else { 65_536 };
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.map_or(OPEN_FILES, |maximum| maximum.min(OPEN_FILES));
    let current = current.map(|current| current.max(wanted));
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, maximum }) {
        tracing::debug!(%error, "failed to raise the limit of open files");
    }
}

async fn forward_signals(
    mut interrupts: Interrupts,
    shutdown: CancellationToken,
    force_shutdown: CancellationToken,
) {
    interrupts.next().await;
    tracing::info!("shutting down; send the signal again to force");
    shutdown.cancel();
    interrupts.next().await;
    force_shutdown.cancel();
}
