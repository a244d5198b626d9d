//! Dependencies shared by the API, scheduler and worker within a process.

use std::sync::Arc;

use standfast_api::admin::AdminEndpoints;
use standfast_api::auth::AuthMode;
use standfast_api::{Api, ApiSettings, DeploymentMode};
use standfast_domain::time::Span;
use standfast_engine::Engine;
use standfast_engine::blobs::{BlobError, BlobStore};
use standfast_engine::commands::submission::RETENTION_DEFAULT;
use standfast_engine::dispatch::claims::{CLAIM_DURATION, ClaimService};
use standfast_engine::dispatch::registry::WorkerRegistry;
use standfast_engine::installation::tokens::TokenService;
use standfast_engine::installation::{Installation, migration};
use standfast_engine::ports::{Broker, Store};
use standfast_engine::runtime::time::{SystemClock, SystemRandom};
use standfast_worker::BuiltinHandlers;
use tokio_util::sync::CancellationToken;

use super::{handlers, stores};
use crate::failure::CliError;

/// The engine and its supporting services.
pub struct ServiceDependencies {
    /// Decides and commits.
    pub engine: Engine,
    /// Large outputs, artifacts and logs.
    pub blobs: BlobStore,
    /// Claims and completes attempts for workers.
    pub claims: Arc<ClaimService>,
    /// Workers and handlers that were announced.
    pub registry: Arc<WorkerRegistry>,
    /// Authenticates callers.
    pub tokens: Arc<TokenService>,
    /// The built-in handlers.
    pub handlers: BuiltinHandlers,
    /// The installation's identity.
    pub installation: Installation,
    /// How long the API's claims last unless renewed.
    pub claim_length: Span,
    /// How long an ended task is kept unless its plan says otherwise.
    pub retention: Span,
    /// Allowed `Host` headers besides loopback; empty allows any.
    pub public_hosts: Vec<String>,
    pub web: standfast_api::WebSettings,
    /// Whether this is an embedded or a multi-process deployment.
    pub deployment: DeploymentMode,
}

impl ServiceDependencies {
    /// Returns what a scheduler needs to start the runs of schedules.
    pub fn schedules(&self, retention: Span) -> standfast_scheduler::Schedules {
        let (tokens, handlers) = (self.tokens.clone(), Arc::new(self.handlers.clone()));
        standfast_scheduler::Schedules { tokens, handlers, retention }
    }

    /// Starts an engine. The store must be available.
    pub async fn start(
        store: Arc<dyn Store>,
        broker: Arc<dyn Broker>,
        blobs: &str,
        deployment: DeploymentMode,
        allow_private_addresses: bool,
    ) -> Result<Self, CliError> {
        let clock = Arc::new(SystemClock::default());
        let cores = tokio::runtime::Handle::current().metrics().num_workers();
        let engine = Engine::start_on_cores(store, broker, clock, Arc::new(SystemRandom), cores);
        engine.start_statistics();
        super::monitoring::traces::start(&engine);
        standfast_engine::runtime::update_notices::start(&engine);
        let installation = Installation::open(&engine).await.map_err(stores::failure)?;
        let blobs = match deployment {
            DeploymentMode::Folder { .. } => BlobStore::open(blobs, &installation.id).await,
            DeploymentMode::Processes => {
                BlobStore::open_shared(&engine, blobs, &installation.id).await
            }
        };
        let blobs = blobs.map_err(blobs_error)?;
        engine.start_recovery_log(&blobs).await;
        migration::finish(&engine).await.map_err(stores::failure)?;
        let handlers = handlers::built_in(&installation.id, allow_private_addresses)?;
        let registry = Arc::new(WorkerRegistry::new(engine.clone()));
        let tokens = Arc::new(TokenService::new(engine.clone()));
        let known = Arc::new(handlers.clone());
        let claims =
            Arc::new(ClaimService::new(engine.clone(), blobs.clone(), known, registry.clone()));
        Ok(Self {
            engine,
            blobs,
            claims,
            registry,
            tokens,
            handlers,
            installation,
            claim_length: CLAIM_DURATION,
            retention: RETENTION_DEFAULT,
            public_hosts: Vec::new(),
            web: Default::default(),
            deployment,
        })
    }

    /// Creates an API that runs until `shutdown`.
    pub fn api(
        &self,
        access: AuthMode,
        plan_dir_allowed: bool,
        admin: AdminEndpoints,
        shutdown: CancellationToken,
    ) -> Api {
        let settings = ApiSettings {
            access,
            plan_dir_allowed,
            public_hosts: self.public_hosts.clone(),
            web: self.web.clone(),
            retention: self.retention,
            claim_length: self.claim_length,
            deployment: self.deployment,
        };
        let parts = standfast_api::ApiDependencies {
            claims: self.claims.clone(),
            registry: self.registry.clone(),
            tokens: self.tokens.clone(),
            handlers: Arc::new(self.handlers.clone()),
            admin,
            settings,
        };
        Api::new(parts, shutdown)
    }
}

/// Converts a blob store error and adds a hint.
pub fn blobs_error(error: BlobError) -> CliError {
    let failure = CliError::new(format!("failed to {error}"));
    match error {
        BlobError::Url { .. } | BlobError::Missing(_) | BlobError::OtherInstallation { .. } => {
            failure
        }
        BlobError::Unavailable(_) => failure.and("check the permissions and free space of --blobs"),
    }
}
