//! The HTTP API. A route parses a request, authorises it, calls an engine use case and renders the
//! result.
//!
//! Rules belong to the domain, and record access to the engine. Requests share only short-lived
//! caches, so any number of processes can serve side by side.

mod middleware;
mod routes;
pub mod stand_in;
mod views;

#[cfg(test)]
mod tests;

use async_recursion::async_recursion as boxed;
use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use axum::serve::ListenerExt;
use standfast_domain::ids::WorkerId;
use standfast_domain::rules::permissions::Identity;
use standfast_domain::time::Span;
use standfast_engine::Engine;
use standfast_engine::blobs::BlobStore;
use standfast_engine::commands::automation::Automation;
use standfast_engine::commands::submission::HandlerCatalog;
use standfast_engine::commands::submitter::Submitter;
use standfast_engine::dispatch::Dispatcher;
use standfast_engine::dispatch::claims::ClaimService;
use standfast_engine::dispatch::registry::WorkerRegistry;
use standfast_engine::installation::tokens::TokenService;
use standfast_engine::queries::listing::updates::UpdateFeed;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, broadcast};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::middleware::auth::AuthMode;
use crate::routes::admin::health::AdminEndpoints;

pub use axum::Router;

pub use crate::middleware::auth;
pub use crate::routes::admin::health as admin;
pub use crate::routes::document;

/// Concurrent streams and long polls. Each reads the store once a second, so together they cost
/// about as much as one busy worker.
const WAITS_MAX: usize = 1_000;
/// Results that one process waits for at a time. Each is reread every few seconds.
const RESULT_WAITS_MAX: usize = 50_000;
/// Buffered notices of workers that are shutting down.
const LEFT_WORKERS_MAX: usize = 64;
/// The grace period for running requests at shutdown.
const DRAIN: Duration = Duration::from_secs(10);

/// API configuration.
#[derive(Clone, Debug)]
pub struct ApiSettings {
    /// How callers are authenticated.
    pub access: AuthMode,
    /// Whether a submission may set `plan_dir`. Requires that clients and workers share a machine.
    pub plan_dir_allowed: bool,
    /// Host names that requests may name besides loopback ones, without port; empty: any.
    pub public_hosts: Vec<String>,
    /// How browsers and outside systems reach the API.
    pub web: WebSettings,
    /// The default retention of finished tasks.
    pub retention: Span,
    /// How long a claim lasts unless renewed.
    pub claim_length: Span,
    /// Which processes run tasks.
    pub deployment: DeploymentMode,
}

/// How browsers and outside systems reach the API.
#[derive(Clone, Debug, Default)]
pub struct WebSettings {
    /// The origins whose pages may use scoped tokens, besides the API's own.
    pub allowed_origins: Vec<String>,
    /// The base of callback URLs and approval links, without a trailing slash.
    pub public_url: Option<String>,
}

impl WebSettings {
    pub(crate) fn url_of(&self, path: &str) -> Option<String> {
        self.public_url.as_ref().map(|base| format!("{base}{path}"))
    }
}

/// Which processes run an installation's tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeploymentMode {
    /// Workers and schedulers of their own, as they announce themselves.
    Processes,
    /// The process that has locked the data directory.
    Folder {
        /// False if the process only inspects the directory.
        works: bool,
    },
}

/// The services that the API uses.
pub struct ApiDependencies {
    /// The engine, its blobs, and the workers' side of both.
    pub claims: Arc<ClaimService>,
    /// Workers and handlers that were announced.
    pub registry: Arc<WorkerRegistry>,
    /// Validates tokens.
    pub tokens: Arc<TokenService>,
    /// Built-in handlers, for checking plans.
    pub handlers: Arc<dyn HandlerCatalog>,
    /// Health and metrics.
    pub admin: AdminEndpoints,
    /// How to serve.
    pub settings: ApiSettings,
}

/// An API server. Every layer of every request clones it, so it is a single reference.
#[derive(Clone)]
pub struct Api(Arc<ApiState>);

impl Deref for Api {
    type Target = ApiState;

    fn deref(&self) -> &ApiState {
        &self.0
    }
}

/// What the requests of an [`Api`] share.
pub struct ApiState {
    dependencies: ApiDependencies,
    shutdown: CancellationToken,
    waits: Arc<Semaphore>,
    control_waits: Arc<Semaphore>,
    result_waits: Arc<Semaphore>,
    updates: Arc<UpdateFeed>,
    scoped_streams: Arc<routes::scoped::slots::StreamSlots>,
    dispatcher: Arc<Dispatcher>,
    /// Workers' connections, which outlive their HTTP request.
    connections: TaskTracker,
    /// Workers that have said here that they end: their claims wait no longer.
    left_workers: broadcast::Sender<WorkerId>,
}

impl Api {
    /// Creates an API. Its streams and long polls end when `shutdown` is cancelled.
    pub fn new(parts: ApiDependencies, shutdown: CancellationToken) -> Self {
        let name = format!("api-{}", uuid::Uuid::new_v4().simple());
        let dispatcher = Dispatcher::new(parts.claims.clone(), parts.registry.clone(), name);
        Self(Arc::new(ApiState {
            dependencies: parts,
            shutdown,
            waits: Arc::new(Semaphore::new(WAITS_MAX)),
            control_waits: Arc::new(Semaphore::new(routes::workers::control::WAITING_MAX)),
            result_waits: Arc::new(Semaphore::new(RESULT_WAITS_MAX)),
            updates: Arc::default(),
            scoped_streams: Arc::default(),
            dispatcher: Arc::new(dispatcher),
            connections: TaskTracker::new(),
            left_workers: broadcast::Sender::new(LEFT_WORKERS_MAX),
        }))
    }

    /// Returns all routes with their middleware.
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

    /// Returns the registry, unless it holds only stale entries of an idle data directory.
    pub(crate) fn live_registry(&self) -> Option<&WorkerRegistry> {
        (self.deployment() != DeploymentMode::Folder { works: false }).then(|| self.registry())
    }

    /// Returns the service that creates tasks on behalf of a caller.
    pub(crate) fn submitter<'a>(&'a self, caller: &'a Identity) -> Submitter<'a> {
        Submitter {
            engine: self.engine(),
            registry: self.registry(),
            handlers: self.handlers(),
            retention: self.settings().retention,
            allows_plan_dir: self.settings().plan_dir_allowed,
            caller,
        }
    }

    /// Returns the use cases of schedules and triggers.
    pub(crate) fn automation(&self) -> Automation<'_> {
        let (engine, registry, handlers) = (self.engine(), self.registry(), self.handlers());
        Automation {
            engine,
            registry,
            handlers,
            tokens: self.tokens(),
            retention: self.settings().retention,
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

/// Serves until `shutdown` is cancelled, then allows running requests ten seconds to finish.
#[boxed]
pub async fn serve(listener: TcpListener, api: Api) -> io::Result<()> {
    serve_routes(listener, api.router(), api).await
}

/// The path at which the owner of a data directory asks its server for a copy of the store.
pub const SNAPSHOT_PATH: &str = "/local/snapshot";
/// Copies the store into a directory.
pub type SnapshotFn =
    Arc<dyn Fn(String) -> futures::future::BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// Also serves [`SNAPSHOT_PATH`]. The API must accept only the token of the directory's owner.
pub async fn serve_owner(listener: TcpListener, api: Api, snapshot: SnapshotFn) -> io::Result<()> {
    let copy = |directory: String| async move {
        snapshot(directory).await.map_err(middleware::problems::ApiError::unavailable)
    };
    let guard = axum::middleware::from_fn_with_state(api.clone(), middleware::guard::guard);
    let routes = api.router().route(SNAPSHOT_PATH, axum::routing::post(copy).layer(guard));
    serve_routes(listener, routes, api).await
}

#[boxed]
async fn serve_routes(listener: TcpListener, routes: axum::Router, api: Api) -> io::Result<()> {
    let shutdown = api.shutdown.clone();
    // Nagle's algorithm would delay small frames and streamed results by up to 40 ms.
    let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
    // Otherwise each connection gets its own copy of all routes, about 200 kB.
    let routes = routes.with_state(()).into_make_service();
    let serving =
        axum::serve(listener, routes).with_graceful_shutdown(shutdown.clone().cancelled_owned());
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
