//! Sends requests to the routers of the API processes, without a socket.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::response::Response;
use axum::{Router, ServiceExt};
use serde_json::{Value, json};
use standfast_api::admin::AdminEndpoints;
use standfast_api::auth::AuthMode;
use standfast_api::{Api, ApiDependencies, ApiSettings, DeploymentMode};
use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::ids::Principal;
use standfast_engine::Engine;
use standfast_engine::commands::submission::RETENTION_DEFAULT;
use standfast_engine::installation::tokens::{Role, TokenGrant, TokenService};
use standfast_protocol::headers::PROTOCOL;
use standfast_protocol::version::PROTOCOL_VERSION;
use tokio_util::sync::CancellationToken;

use super::Installation;
use super::app::WORKER;
use super::journal::{CALL_PREFIX, Call, Journal};
use super::plans::{ADMIN, RESTRICTED, USERS};
use crate::process::{ProcessClock, SimulatedProcess};
use crate::state::Simulation;
use crate::supervisor::SimulatedProcessParts;
use crate::trace::pause;

pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The status of a request whose outcome is unknown.
pub const UNAVAILABLE: u16 = 503;

/// One API process.
#[derive(Clone)]
pub struct Endpoint {
    process: Arc<SimulatedProcess>,
    router: Router,
    pub engine: Engine,
}

impl Endpoint {
    pub fn new(parts: &SimulatedProcessParts) -> Self {
        let dependencies = ApiDependencies {
            claims: parts.claims.clone(),
            registry: parts.registry.clone(),
            tokens: Arc::new(TokenService::new(parts.engine.clone())),
            handlers: Arc::new(parts.handlers.clone()),
            admin: AdminEndpoints::default(),
            settings: ApiSettings {
                access: AuthMode::Tokens,
                plan_dir_allowed: false,
                public_hosts: Vec::new(),
                web: Default::default(),
                retention: RETENTION_DEFAULT,
                claim_length: parts.process.world.claim_length,
                deployment: DeploymentMode::Processes,
            },
        };
        let router = Api::new(dependencies, CancellationToken::new()).router();
        Self { process: parts.process.clone(), router, engine: parts.engine.clone() }
    }
}

pub struct Client {
    pub world: Arc<Simulation>,
    /// The value that every step of this run passes on.
    pub data: Value,
    installation: Arc<Installation>,
    tokens: BTreeMap<&'static str, String>,
    next_amount: AtomicU64,
}

impl Client {
    /// Issues a token for each user, on a connection without faults.
    pub async fn new(world: Arc<Simulation>, installation: Arc<Installation>, data: Value) -> Self {
        let clock = Arc::new(ProcessClock(SimulatedProcess::new(&world, "setup".into(), false)));
        let broker = Arc::new(InProcessBroker::new());
        let engine = Engine::start(world.store.clone(), broker, clock.clone(), clock);
        let (service, mut tokens) = (TokenService::new(engine), BTreeMap::new());
        for user in USERS.into_iter().chain([WORKER]) {
            let role = match user {
                ADMIN => Role::Admin,
                WORKER => Role::Worker,
                _ => Role::Publisher,
            };
            let mut grant = TokenGrant::new(Principal::new(user).unwrap(), role);
            if user == RESTRICTED {
                grant.ceiling = serde_json::from_value(json!({ "handlers": ["work"] })).unwrap();
            }
            tokens.insert(user, service.issue(grant).await.unwrap().secret);
        }
        Self { world, data, installation, tokens, next_amount: AtomicU64::new(9_000) }
    }

    pub fn journal(&self) -> MutexGuard<'_, Journal> {
        self.installation.journal.lock().unwrap()
    }

    pub fn mail(&self) -> MutexGuard<'_, Journal> {
        self.installation.mail.lock().unwrap()
    }

    pub fn token(&self, user: &str) -> &str {
        &self.tokens[user]
    }

    pub fn pick<T: Clone>(&self, choices: &[T]) -> T {
        self.world.random.lock().unwrap().pick(choices).clone()
    }

    pub fn pick_any<T: Clone>(&self, choices: impl Iterator<Item = T>) -> Option<T> {
        let choices: Vec<T> = choices.collect();
        (!choices.is_empty()).then(|| self.pick(&choices))
    }

    /// Returns an amount that is unique in this run, so that a payment identifies its source.
    pub fn new_amount(&self) -> u64 {
        self.next_amount.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns an input or output with a new amount.
    pub fn new_values(&self) -> Value {
        json!({ "cents": self.new_amount(), "data": self.data })
    }

    /// Waits for a running API process.
    pub async fn endpoint(&self) -> Endpoint {
        loop {
            let mut endpoints = self.installation.endpoints.lock().unwrap().clone();
            endpoints.retain(|endpoint| !endpoint.process.is_down());
            match self.pick_any(endpoints.into_iter()) {
                Some(endpoint) => return endpoint,
                None => pause(Duration::from_millis(200)).await,
            }
        }
    }

    /// Sends a POST, or a GET if `body` is null. Returns the status and the response.
    pub async fn request(&self, user: &str, path: &str, key: &str, body: &Value) -> (u16, Value) {
        self.request_by(if body.is_null() { "GET" } else { "POST" }, user, path, key, body).await
    }

    pub async fn delete(&self, user: &str, path: &str) -> (u16, Value) {
        self.request_by("DELETE", user, path, "", &Value::Null).await
    }

    /// Returns true if schedulers archive finished tasks in this run.
    pub fn has_archives(&self) -> bool {
        self.installation.has_archives
    }

    pub async fn request_by(
        &self,
        method: &str,
        user: &str,
        path: &str,
        key: &str,
        body: &Value,
    ) -> (u16, Value) {
        let json = if body.is_null() { String::new() } else { body.to_string() };
        // `USER/TENANT` acts for an end user of that tenant. An unknown user is a scoped token.
        let (name, tenant) = user.split_once('/').unwrap_or((user, ""));
        let (token, user) = self.tokens.get(name).map_or((name, "outside"), |it| (it, user));
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "localhost")
            .header(PROTOCOL, PROTOCOL_VERSION)
            .header("content-type", "application/json")
            .header("authorization", format!("Bearer {token}"));
        if !tenant.is_empty() {
            request = request.header("standfast-tenant", tenant).header("standfast-user", "u-1");
        }
        if !key.is_empty() {
            request = request.header("idempotency-key", key);
        }
        let Endpoint { process, router, .. } = self.endpoint().await;
        self.world.trace.record(user, format_args!("> {path} {json}"));
        let response = tokio::select! {
            biased;
            response = respond(router, request.body(Body::from(json)).unwrap()) => response,
            () = process.wait_until_down() => return (UNAVAILABLE, Value::Null),
            () = pause(REQUEST_TIMEOUT) => return (UNAVAILABLE, Value::Null),
        };
        let status = response.status().as_u16();
        if status == 500 {
            // The body has a random ID, which must stay out of the trace.
            self.world.trace.record(user, format_args!("< {path} {status}"));
            self.journal().violations.push(format!("api: {path} returned 500"));
            return (status, Value::Null);
        }
        let bytes = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        let json = std::str::from_utf8(&bytes).unwrap();
        self.world.trace.record(user, format_args!("< {path} {status} {json}"));
        (status, if status == 204 { Value::Null } else { serde_json::from_str(json).unwrap() })
    }

    pub fn url(&self, task: usize, route: &str) -> String {
        let separator = if route.is_empty() { "" } else { "/" };
        format!("/v1/tasks/{}{separator}{route}", self.journal().tasks[task].id)
    }

    /// Reads a resource or a preview as the admin.
    pub async fn read(&self, task: usize, route: &str, body: &Value) -> Option<Value> {
        let (status, response) = self.request(ADMIN, &self.url(task, route), "", body).await;
        (status == 200).then_some(response)
    }

    pub fn moment(&self) -> u64 {
        self.world.trace.record("client", format_args!("-"))
    }

    /// Starts a call by the admin.
    pub fn begin(&self, task: usize, route: impl Into<String>, body: Value) -> Call {
        let (route, began) = (route.into(), self.moment());
        Call { user: ADMIN, task, route, body, began, status: UNAVAILABLE, ..Call::default() }
    }

    /// Records a call and sends it, sometimes twice. Returns `Some` if it was acknowledged.
    pub async fn send(&self, call: Call) -> Option<()> {
        let number = self.journal().calls.len();
        let tag = format!("{CALL_PREFIX}{number}");
        let (user, url, mut body) =
            (call.user, self.url(call.task, &call.route), call.body.clone());
        let mut key = "";
        match call.route.rsplit('/').next() {
            Some("forks") => key = &tag,
            Some("answers") => body["note"] = json!(tag),
            Some("signals") => body["id"] = json!(tag),
            _ => body["reason"] = json!(tag),
        }
        self.journal().calls.push(call);
        let mut status = self.request(user, &url, key, &body).await.0;
        if status == UNAVAILABLE || self.world.chance(50) {
            status = status.min(self.request(user, &url, key, &body).await.0);
        }
        let ended = self.moment();
        let call = &mut self.journal().calls[number];
        (call.ended, call.status) = (ended, status);
        if status == 403
            && user == RESTRICTED
            && (url.ends_with("amend") || url.ends_with("rewind"))
        {
            self.world.trace.count("denied by ceiling");
        }
        (status < 300).then_some(())
    }
}

async fn respond(
    mut router: impl ServiceExt<Request, Response = Response, Error = Infallible>,
    request: Request,
) -> Response {
    let Ok(response) = router.call(request).await;
    response
}
