//! Store options and connection setup.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use standfast_brokers::in_process::InProcessBroker;
use standfast_engine::installation::Installation;
use standfast_engine::ports::{ListableStore, Store, StoreError};
use standfast_engine::runtime::time::{SystemClock, SystemRandom};
use standfast_engine::{Engine, EngineError};
use standfast_stores::redb::{RedbOpenError, RedbStore};
use standfast_stores::redis::{ConfirmMode, RedisOptions, RedisStartupError, RedisStore};

use crate::failure::CliError;

/// The default data directory.
pub const DATA_DEFAULT: &str = "./.standfast";
/// The default prefix of keys and queue names.
pub const PREFIX: &str = "standfast";

/// The help of `--redis`.
pub const REDIS_HELP: &str = "Redis URL: redis://user:password@host:6379/0, \
    redis+sentinel://host,host/NAME or redis+cluster://host,host. Use rediss for TLS";

/// The declared replicas.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct ReplicaArgs {
    /// How many replicas each Redis primary has. Side effects and acknowledgements then wait
    /// until the replicas have the change
    #[arg(long, env = "STANDFAST_REDIS_REPLICAS", value_name = "COUNT", hide_env_values = true)]
    pub redis_replicas: Option<u32>,
    /// Wait for all replicas, or for a majority of the nodes. With two replicas, a quorum survives
    /// the loss of any node
    #[arg(long, env = "STANDFAST_REDIS_CONFIRM", value_name = "MODE", hide_env_values = true)]
    #[arg(value_enum, default_value_t)]
    redis_confirm: ConfirmArg,
    /// Declare that the service always promotes a replica, so it needs no append-only file
    #[arg(long, env = "STANDFAST_REDIS_MANAGED", hide_env_values = true)]
    redis_managed: bool,
}

#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
enum ConfirmArg {
    #[default]
    All,
    Quorum,
}

/// The way past the durability check.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct DurabilityArgs {
    /// Use a Redis that can lose acknowledged writes. A crash or failover may then lose tasks and
    /// repeat side effects
    #[arg(long, env = "STANDFAST_ACCEPT_RELAXED_DURABILITY", hide_env_values = true)]
    pub accept_relaxed_durability: bool,
}

impl DurabilityArgs {
    /// Fails if Redis could lose acknowledged writes, unless that is accepted.
    pub async fn check(self, store: &RedisStore) -> Result<(), StoreError> {
        if self.accept_relaxed_durability { Ok(()) } else { store.check_durability().await }
    }
}

/// Store connection options.
#[derive(Args, Clone, Debug)]
pub struct StoreArgs {
    #[arg(long, env = "STANDFAST_REDIS", value_name = "URL", hide_env_values = true)]
    #[arg(help = REDIS_HELP)]
    pub redis: Option<String>,
    #[command(flatten)]
    pub replicas: ReplicaArgs,
    /// Prefix for Redis keys
    #[arg(long, env = "STANDFAST_REDIS_PREFIX", hide_env_values = true, value_name = "NAME")]
    #[arg(default_value = PREFIX)]
    pub redis_prefix: String,
    /// Data directory, used when --redis is not set
    #[arg(long, env = "STANDFAST_DATA", hide_env_values = true, value_name = "DIR")]
    #[arg(default_value = DATA_DEFAULT)]
    pub data: PathBuf,
}

impl StoreArgs {
    /// Returns the blob location: `given` with Redis, and otherwise the data directory's.
    pub fn blobs(&self, given: Option<&str>) -> Option<String> {
        match self.redis {
            Some(_) => given.map(str::to_owned),
            None => Some(blobs_of(&self.data)),
        }
    }
}

/// Returns the blob location of a data directory.
pub fn blobs_of(data: &std::path::Path) -> String {
    let blobs = data.join("blobs");
    std::path::absolute(&blobs).unwrap_or(blobs).display().to_string()
}

/// Opens the store.
pub async fn open(args: &StoreArgs) -> Result<Arc<dyn ListableStore>, CliError> {
    match &args.redis {
        Some(url) => Ok(Arc::new(redis(url, &args.redis_prefix, args.replicas)?)),
        None => Ok(Arc::new(folder(args.data.clone()).await?)),
    }
}

/// Fails if Redis rejects the credentials or does not match its URL. An outage is not reported.
pub async fn check_configuration(args: &StoreArgs) -> Result<(), CliError> {
    let Some(url) = &args.redis else { return Ok(()) };
    match redis(url, &args.redis_prefix, args.replicas)?.check_startup().await {
        Ok(()) | Err(RedisStartupError::Store(_)) => Ok(()),
        Err(error) => Err(CliError::new(format!("failed to {error}"))),
    }
}

/// Creates a Redis store for an admin command, without connecting.
pub fn redis(url: &str, prefix: &str, replicas: ReplicaArgs) -> Result<RedisStore, CliError> {
    open_redis(&redis_options(url, prefix, replicas)?)
}

/// Creates a Redis store without connecting.
pub fn open_redis(options: &RedisOptions) -> Result<RedisStore, CliError> {
    RedisStore::open(options).map_err(|error| CliError::new(format!("failed to {error}")))
}

/// Converts the Redis arguments.
pub fn redis_options(
    url: &str,
    prefix: &str,
    replicas: ReplicaArgs,
) -> Result<RedisOptions, CliError> {
    Ok(RedisOptions {
        prefix: prefix.to_owned(),
        replicas: replicas.redis_replicas,
        confirm: match replicas.redis_confirm {
            ConfirmArg::All => ConfirmMode::All,
            ConfirmArg::Quorum if replicas.redis_replicas.is_some() => ConfirmMode::Quorum,
            ConfirmArg::Quorum => {
                return Err(CliError::usage("--redis-confirm quorum requires --redis-replicas"));
            }
        },
        is_managed: replicas.redis_managed,
        ..RedisOptions::new(url)
    })
}

/// Opens a data directory, creating it with owner-only permissions if necessary.
pub async fn folder(data: PathBuf) -> Result<RedbStore, CliError> {
    try_folder(data).await?.map_err(not_opened)
}

/// Opens a data directory. The inner error lets callers retry while it is locked.
pub async fn try_folder(data: PathBuf) -> Result<Result<RedbStore, RedbOpenError>, CliError> {
    let opened = tokio::task::spawn_blocking(move || {
        make_folder(&data).map_err(|source| RedbOpenError::Io { path: data.clone(), source })?;
        RedbStore::open(&data)
    });
    opened
        .await
        .map_err(|error| CliError::new(format!("failed to open the data directory: {error}")))
}

/// Converts an error from opening the store and adds a hint.
pub fn not_opened(error: RedbOpenError) -> CliError {
    let failure = CliError::new(format!("failed to {error}"));
    match error {
        RedbOpenError::Locked(_) => failure,
        RedbOpenError::Io { .. } => failure.and("check the directory's permissions and free space"),
        RedbOpenError::Corrupt { .. } => {
            failure.and("restore a backup, or use a different --data directory")
        }
        RedbOpenError::Newer { .. } => failure.and("use the version that wrote it, or a newer one"),
    }
}

/// Creates a directory that only its owner can read.
pub fn make_folder(data: &std::path::Path) -> std::io::Result<()> {
    let mut builder = std::fs::DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(data)
}

/// Starts an engine for admin commands, which need no external broker.
pub async fn engine(args: &StoreArgs) -> Result<Engine, CliError> {
    let engine = start(open(args).await?);
    let usable = Installation::require_usable(&engine).await;
    usable.map_err(|error| CliError::new(format!("failed to {error}")))?;
    Ok(engine)
}

/// Starts such an engine over a store.
pub fn start(store: Arc<dyn Store>) -> Engine {
    let broker = Arc::new(InProcessBroker::new());
    Engine::start(store, broker, Arc::new(SystemClock::default()), Arc::new(SystemRandom))
}

/// Converts an engine error.
pub fn failure(error: EngineError) -> CliError {
    match error {
        EngineError::Refused(refusal) => CliError::new(refusal.to_string()),
        EngineError::Store(error) => {
            CliError::new(format!("failed to {error}")).and("to diagnose: standfast doctor")
        }
    }
}
