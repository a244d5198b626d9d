//! Drives the router over the embedded store, request by request.

mod access;
mod added_steps;
mod approvals;
mod apps;
mod args;
mod attempts;
mod automation;
mod binding;
mod bounds;
mod builds;
mod bulk_rewinds;
mod bulk_stops;
mod cached_records;
mod ceilings;
mod charges;
mod checkpoints;
mod client_connections;
mod connections;
mod conversations;
mod corrections;
mod counted;
mod effects;
mod ended_undos;
mod explain;
mod floor;
mod flow_control;
mod forks;
mod functions;
mod history;
mod input_schemas;
mod large;
mod leases;
mod limits;
mod lineage;
mod listing;
mod local_calls;
mod once;
mod openapi;
mod outcomes;
mod policy;
mod questions;
mod queues;
mod reports;
mod result_waits;
mod rewinds;
mod rights;
mod scenario;
mod signals;
mod socket;
mod sources;
mod standing;
mod steered;
mod steering;
mod stops;
mod strange;
mod streams;
mod submission;
mod superseded;
mod taking;
mod task_effects;
mod task_results;
mod tenants;
mod trees;
mod undone_effects;
mod versions;
mod waits;
mod ways_out;
mod work;
mod workspaces;

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{HeaderMap, Request, StatusCode};
use serde_json::{Value, json};
use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::ids::Principal;
use standfast_domain::state::record::EffectClass;
use standfast_engine::Engine;
use standfast_engine::blobs::BlobStore;
use standfast_engine::commands::submission::{HandlerCatalog, RETENTION_DEFAULT};
use standfast_engine::dispatch::claims::ClaimService;
use standfast_engine::dispatch::registry::WorkerRegistry;
use standfast_engine::installation::tokens::{Role, TokenService};
use standfast_engine::ports::Clock;
use standfast_engine::runtime::time::{SystemClock, SystemRandom};
use standfast_protocol::headers::PROTOCOL;
use standfast_protocol::version::PROTOCOL_VERSION;
use standfast_stores::redb::RedbStore;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use self::counted::CountingStore;
use crate::middleware::auth::{AuthMode, OwnerToken};
use crate::middleware::guard::is_open;
use crate::routes::admin::health::AdminEndpoints;
use crate::{Api, ApiDependencies, ApiSettings, DeploymentMode};

/// The token of the local user, who sends each request that has no credentials of its own.
pub(crate) const OWNER_TOKEN: &str = "owner-secret";

/// Accepts what `standfast dev` does.
pub(crate) fn dev_access() -> AuthMode {
    AuthMode::OwnerOrTokens(OwnerToken::new(OWNER_TOKEN))
}

fn or_as_owner(mut request: Request<Body>) -> Request<Body> {
    if !is_open(request.uri().path()) && !request.headers().contains_key("cookie") {
        let bearer = format!("Bearer {OWNER_TOKEN}").parse().unwrap();
        request.headers_mut().entry("authorization").or_insert(bearer);
    }
    request
}

/// Knows one handler, `echo`, that takes anything.
struct ApiTestHandlers;

impl HandlerCatalog for ApiTestHandlers {
    fn check(&self, handler: &str, _: &Value) -> Option<Vec<(String, String)>> {
        (handler == "echo").then(Vec::new)
    }

    fn effect_class(&self, _: &str, _: &Value) -> Result<EffectClass, String> {
        Ok(EffectClass::None)
    }
}

/// One api over a store of its own.
pub(crate) struct TestApi {
    pub api: Api,
    pub shutdown: CancellationToken,
    pub store: Arc<CountingStore<RedbStore>>,
    broker: Arc<InProcessBroker>,
    router: Router,
    dir: Arc<TempDir>,
}

/// An answer, read whole.
pub(crate) struct TestResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl TestResponse {
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }

    /// Gives the last part of a problem's type.
    pub fn problem(&self) -> String {
        let kind = self.json()["type"].as_str().unwrap_or_default().to_owned();
        kind.rsplit('/').next().unwrap_or_default().to_owned()
    }
}

impl TestApi {
    /// Starts an API that accepts the owner's token and stored ones.
    pub async fn open() -> Self {
        Self::with(dev_access(), Vec::new(), AdminEndpoints::default()).await
    }

    pub async fn with(access: AuthMode, public_hosts: Vec<String>, admin: AdminEndpoints) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(CountingStore::new(RedbStore::open(dir.path()).unwrap()));
        let clock = Arc::new(SystemClock::default());
        Self::on_store(Arc::new(dir), store, Arc::default(), clock, access, public_hosts, admin)
            .await
    }

    /// Starts the API of another process on the same store and broker.
    pub async fn second_api(&self) -> Self {
        self.second_api_with(Arc::new(SystemClock::default())).await
    }

    pub async fn second_api_with(&self, clock: Arc<dyn Clock>) -> Self {
        self.sibling(clock, dev_access()).await
    }

    pub async fn second_api_accepting(&self, access: AuthMode) -> Self {
        self.sibling(Arc::new(SystemClock::default()), access).await
    }

    async fn sibling(&self, clock: Arc<dyn Clock>, access: AuthMode) -> Self {
        let admin = AdminEndpoints::default();
        let Self { dir, store, broker, .. } = self;
        Self::on_store(dir.clone(), store.clone(), broker.clone(), clock, access, Vec::new(), admin)
            .await
    }

    async fn on_store(
        dir: Arc<TempDir>,
        store: Arc<CountingStore<RedbStore>>,
        broker: Arc<InProcessBroker>,
        clock: Arc<dyn Clock>,
        access: AuthMode,
        public_hosts: Vec<String>,
        admin: AdminEndpoints,
    ) -> Self {
        let engine = Engine::start(store.clone(), broker.clone(), clock, Arc::new(SystemRandom));
        let url = dir.path().join("blobs").display().to_string();
        let blobs = BlobStore::open(&url, "test").await.unwrap();
        let registry = Arc::new(WorkerRegistry::new(engine.clone()));
        let handlers: Arc<dyn HandlerCatalog> = Arc::new(ApiTestHandlers);
        let claims = ClaimService::new(engine.clone(), blobs, handlers.clone(), registry.clone());
        let settings = ApiSettings {
            deployment: DeploymentMode::Processes,
            access,
            plan_dir_allowed: true,
            public_hosts,
            web: crate::WebSettings {
                allowed_origins: vec![ALLOWED_ORIGIN.to_owned()],
                public_url: None,
            },
            retention: RETENTION_DEFAULT,
            claim_length: standfast_engine::dispatch::claims::CLAIM_DURATION,
        };
        let parts = ApiDependencies {
            claims: Arc::new(claims),
            registry,
            tokens: Arc::new(TokenService::new(engine)),
            handlers,
            admin,
            settings,
        };
        let shutdown = CancellationToken::new();
        let api = Api::new(parts, shutdown.clone());
        Self { router: api.router(), api, shutdown, store, broker, dir }
    }

    /// Starts the engine of another process on the same store and broker.
    pub fn second_engine(&self) -> Engine {
        let clock = Arc::new(SystemClock::default());
        Engine::start(self.store.clone(), self.broker.clone(), clock, Arc::new(SystemRandom))
    }

    /// Creates a stored token.
    pub async fn token(&self, role: Role, principal: &str) -> String {
        let principal = Principal::new(principal).unwrap();
        self.api.tokens().create(role, &principal, "test").await.unwrap().secret
    }

    /// Names who has announced workers, past what an api believes for seconds.
    pub async fn announced(&self) -> Vec<Principal> {
        let registry = WorkerRegistry::new(self.api.engine().clone());
        let workers = registry.workers().await.unwrap();
        workers.into_iter().filter_map(|worker| worker.principal).collect()
    }

    pub async fn send(&self, request: Request<Body>) -> TestResponse {
        self.send_as_is(or_as_owner(request)).await
    }

    /// Sends a request without adding the owner's token.
    pub async fn send_as_is(&self, request: Request<Body>) -> TestResponse {
        let response = self.router.clone().oneshot(request).await.unwrap();
        let (head, body) = response.into_parts();
        let body = to_bytes(body, usize::MAX).await.unwrap();
        TestResponse { status: head.status, headers: head.headers, body }
    }

    /// Gives the response without reading its body: for streams.
    pub async fn stream(&self, request: Request<Body>) -> axum::response::Response {
        self.router.clone().oneshot(or_as_owner(request)).await.unwrap()
    }

    pub async fn get(&self, path: &str) -> TestResponse {
        self.send(request("GET", path, &[], "")).await
    }

    pub async fn post(&self, path: &str, body: &Value) -> TestResponse {
        self.send(request("POST", path, &[JSON], body.to_string())).await
    }

    /// Submits a plan and gives its task's id.
    pub async fn submit(&self, plan: &Value) -> String {
        let answer = self.post("/v1/tasks", plan).await;
        assert_eq!(answer.status, 201, "{}", answer.json());
        answer.json()["id"].as_str().unwrap().to_owned()
    }

    /// Claims the next step of the default queue as worker `w`, once there is one.
    pub async fn claim(&self) -> Value {
        let body = json!({
            "worker": "w", "queue": "default", "handlers": ["echo"], "wait_ms": 10_000,
        });
        let answer = self.post("/v1/claims", &body).await;
        assert_eq!(answer.status, 200, "{}", answer.json());
        answer.json()
    }

    /// Ends a claimed attempt with an outcome.
    pub async fn complete(&self, claim: &Value, outcome: Value) -> TestResponse {
        let (task, step) = (claim["task"].as_str().unwrap(), claim["step"].as_str().unwrap());
        let body = json!({
            "worker": "w",
            "attempt": claim["attempt"],
            "epoch": claim["epoch"],
            "outcome": outcome,
        });
        self.post(&format!("/v1/claims/{task}/{step}/complete"), &body).await
    }
}

/// Gives a path about a claimed attempt.
pub(crate) fn claim_path(claim: &Value, rest: &str) -> String {
    let text = |name: &str| claim[name].as_str().unwrap();
    format!("/v1/claims/{}/{}/{rest}", text("task"), text("step"))
}

/// Says in a query who holds a claimed attempt.
pub(crate) fn holder(claim: &Value) -> String {
    format!("worker=w&attempt={}&epoch={}", claim["attempt"], claim["epoch"])
}

pub(crate) const ALLOWED_ORIGIN: &str = "https://app.example";
pub(crate) const JSON: (&str, &str) = ("content-type", "application/json");

/// Makes a request to a loopback name.
pub(crate) fn request(
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: impl Into<Body>,
) -> Request<Body> {
    let mut request =
        Request::builder().method(method).uri(path).header(PROTOCOL, PROTOCOL_VERSION);
    if !headers.iter().any(|(name, _)| *name == "host") {
        request = request.header("host", "127.0.0.1:8080");
    }
    for (name, value) in headers {
        request = request.header(*name, value.as_bytes());
    }
    request.body(body.into()).unwrap()
}

/// Gives a plan of steps that follow one another.
pub(crate) fn chain(steps: &[&str]) -> Value {
    let each = steps.iter().enumerate().map(|(at, step)| {
        let needs: Vec<&str> = steps[..at].last().copied().into_iter().collect();
        json!({"id": step, "uses": "echo", "needs": needs, "retry": {"max_attempts": 1}})
    });
    json!({"kind": "test", "steps": each.collect::<Vec<_>>()})
}
