//! The HTTP api: reads requests strictly, checks who asks, gives commands to the engine and
//! shows records as the protocol's types.
//!
//! No rule about tasks lives here: what may change is decided by the engine's domain, and what
//! is shown follows from stored records alone (`views`, which is pure). Nothing is kept
//! between requests but caches of seconds, so any number of processes serve side by side.

mod middleware;
mod routes;
mod views;

#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::serve::ListenerExt;
use standfast_domain::ids::WorkerId;
use standfast_domain::time::Span;
use standfast_engine::blobs::BlobStore;
use standfast_engine::commands::submission::HandlerCatalog;
use standfast_engine::dispatch::Dispatcher;
use standfast_engine::dispatch::claims::ClaimService;
use standfast_engine::dispatch::registry::{WorkerInfo, WorkerRegistry};
use standfast_engine::installation::tokens::TokenService;
use standfast_engine::{Engine, EngineError};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, broadcast};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::middleware::auth::AuthMode;
use crate::routes::admin::health::AdminEndpoints;

pub use crate::middleware::auth;
pub use crate::routes::admin::health as admin;
pub use crate::routes::document;

/// Requests that may wait at once (streams and long polls): each costs a look at the store a
/// second, so that this many cost about what a busy worker does.
const WAITS_MAX: usize = 1_000;
/// Results that one process waits for at a time. Each is reread every few seconds.
const RESULT_WAITS_MAX: usize = 50_000;
/// Workers that may leave before a claim that waits has looked.
const LEFT_WORKERS_MAX: usize = 64;
/// How long requests may go on after the process was told to end.
const DRAIN: Duration = Duration::from_secs(10);

/// How an api serves.
#[derive(Clone, Debug)]
pub struct ApiSettings {
    /// Who may ask for what.
    pub access: AuthMode,
    /// Whether a submission may name its plan's folder: only where client and workers share
    /// the machine, so on loopback addresses alone.
    pub plan_dir_allowed: bool,
    /// Host names that requests may name besides loopback ones, without port; empty: any, as
    /// long as they carry a token.
    pub public_hosts: Vec<String>,
    /// How long an ended task is kept unless its plan says otherwise.
    pub retention: Span,
    /// How long a claim lasts unless renewed.
    pub claim_length: Span,
    /// Who does the work.
    pub deployment: DeploymentMode,
}

/// Who does an installation's work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeploymentMode {
    /// Workers and schedulers of their own, as they announce themselves.
    Processes,
    /// The process that holds the folder, if it works: one that only looks does not.
    Folder {
        /// Whether it works.
        works: bool,
    },
}

/// What an api works with.
pub struct ApiDependencies {
    /// The engine, its blobs, and the workers' side of both.
    pub claims: Arc<ClaimService>,
    /// Workers and handlers that were announced.
    pub registry: Arc<WorkerRegistry>,
    /// Who may ask.
    pub tokens: Arc<TokenService>,
    /// Built-in handlers, for checking plans.
    pub handlers: Arc<dyn HandlerCatalog>,
    /// Health and metrics.
    pub admin: AdminEndpoints,
    /// How to serve.
    pub settings: ApiSettings,
}

/// One api. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    dependencies: Arc<ApiDependencies>,
    shutdown: CancellationToken,
    waits: Arc<Semaphore>,
    control_waits: Arc<Semaphore>,
    result_waits: Arc<Semaphore>,
    dispatcher: Arc<Dispatcher>,
    /// Workers' connections, which outlive their HTTP request.
    connections: TaskTracker,
    /// Workers that have said here that they end: their claims wait no longer.
    left_workers: broadcast::Sender<WorkerId>,
}

impl Api {
    /// Makes an api; its streams and long polls end when `shutdown` is cancelled.
    pub fn new(parts: ApiDependencies, shutdown: CancellationToken) -> Self {
        let name = format!("api-{}", uuid::Uuid::new_v4().simple());
        let dispatcher = Dispatcher::new(parts.claims.clone(), parts.registry.clone(), name);
        Self {
            dependencies: Arc::new(parts),
            shutdown,
            waits: Arc::new(Semaphore::new(WAITS_MAX)),
            control_waits: Arc::new(Semaphore::new(routes::workers::control::WAITING_MAX)),
            result_waits: Arc::new(Semaphore::new(RESULT_WAITS_MAX)),
            dispatcher: Arc::new(dispatcher),
            connections: TaskTracker::new(),
            left_workers: broadcast::Sender::new(LEFT_WORKERS_MAX),
        }
    }

    /// Gives all routes, guarded.
    pub fn router(&self) -> Router {
        routes::router(self)
    }

    pub(crate) fn engine(&self) -> &Engine {
        self.dependencies.claims.engine()
    }

    pub(crate) fn blobs(&self) -> &BlobStore {
        self.dependencies.claims.blobs()
    }

    pub(crate) fn claims(&self) -> &ClaimService {
        &self.dependencies.claims
    }

    pub(crate) fn registry(&self) -> &WorkerRegistry {
        &self.dependencies.registry
    }

    pub(crate) fn deployment(&self) -> DeploymentMode {
        self.dependencies.settings.deployment
    }

    /// Gives the workers that live. Of a folder on which nobody works it is none, whatever the
    /// last process has left behind.
    pub(crate) async fn workers(&self) -> Result<Vec<WorkerInfo>, EngineError> {
        match self.deployment() {
            DeploymentMode::Folder { works: false } => Ok(Vec::new()),
            DeploymentMode::Folder { works: true } | DeploymentMode::Processes => {
                self.registry().workers().await
            }
        }
    }

    pub(crate) fn tokens(&self) -> &TokenService {
        &self.dependencies.tokens
    }

    pub(crate) fn handlers(&self) -> &dyn HandlerCatalog {
        &*self.dependencies.handlers
    }

    pub(crate) fn admin(&self) -> &AdminEndpoints {
        &self.dependencies.admin
    }

    pub(crate) fn dispatcher(&self) -> &Arc<Dispatcher> {
        &self.dispatcher
    }

    pub(crate) fn shutdown(&self) -> &CancellationToken {
        &self.shutdown
    }

    pub(crate) fn settings(&self) -> &ApiSettings {
        &self.dependencies.settings
    }
}

/// Serves until the api's `shutdown` is cancelled, then ends streams and long polls, lets other
/// requests finish for ten seconds, and returns.
pub async fn serve(listener: TcpListener, api: Api) -> io::Result<()> {
    let shutdown = api.shutdown.clone();
    // Nagle's algorithm would delay small frames and streamed results by up to 40 ms.
    let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
    let serving = axum::serve(listener, api.router())
        .with_graceful_shutdown(shutdown.clone().cancelled_owned());
    let serving = async {
        serving.await?;
        api.connections.close();
        api.connections.wait().await;
        Ok(())
    };
    let overdue = async {
        shutdown.cancelled().await;
        tokio::time::sleep(DRAIN).await;
    };
    tokio::select! {
        result = serving => result,
        () = overdue => Ok(()),
    }
}
