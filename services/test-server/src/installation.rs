//! An engine, a scheduler and an API on the in-memory adapters.

use std::sync::Arc;

use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{HeaderMap, HeaderValue};
use http_body_util::{BodyExt, Full};
use standfast_api::auth::{AuthMode, OwnerToken};
use standfast_api::{Api, ApiDependencies, ApiSettings, DeploymentMode, Router, WebSettings};
use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::ids::WorkerId;
use standfast_domain::time::{Span, Time};
use standfast_engine::Engine;
use standfast_engine::blobs::BlobStore;
use standfast_engine::commands::submission::{HandlerCatalog, RETENTION_DEFAULT};
use standfast_engine::dispatch::claims::ClaimService;
use standfast_engine::dispatch::registry::WorkerRegistry;
use standfast_engine::installation::tokens::TokenService;
use standfast_protocol::headers::JSON;
use standfast_scheduler::{Scheduler, SchedulerSettings};
use standfast_stores::memory::MemoryStore;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::call_order::CallOrder;
use crate::clock::{ManualClock, RepeatableRandom};
use crate::messages::{Failure, Request, Response};

/// The pipe is private, so the token only selects the local user.
const TOKEN: &str = "test";
/// A reserved domain, so that code which really posts to a callback URL reaches nobody.
const PUBLIC_URL: &str = "https://standfast.test";

pub(crate) struct Installation {
    pub clock: Arc<ManualClock>,
    pub store: Arc<MemoryStore>,
    pub engine: Engine,
    pub registry: Arc<WorkerRegistry>,
    pub handlers: Arc<dyn HandlerCatalog>,
    pub scheduler: Scheduler,
    pub call_order: CallOrder,
    router: Router,
}

impl Installation {
    pub async fn start(
        now: Time,
        claim_length: Span,
        handlers: Arc<dyn HandlerCatalog>,
    ) -> Result<Self, Failure> {
        let clock = Arc::new(ManualClock::new(now));
        let store_clock = clock.clone();
        let store = Arc::new(MemoryStore::new(move || store_clock.now()));
        let (broker, random) = (Arc::new(InProcessBroker::new()), RepeatableRandom::default());
        let engine =
            Engine::start_on_cores(store.clone(), broker, clock.clone(), Arc::new(random), 1);
        standfast_engine::installation::Installation::open(&engine).await?;
        let blobs = BlobStore::in_memory();
        let registry = Arc::new(WorkerRegistry::new(engine.clone()));
        let claims =
            ClaimService::new(engine.clone(), blobs.clone(), handlers.clone(), registry.clone());
        let parts = ApiDependencies {
            claims: Arc::new(claims),
            registry: registry.clone(),
            tokens: Arc::new(TokenService::new(engine.clone())),
            handlers: handlers.clone(),
            admin: Default::default(),
            settings: settings(claim_length),
        };
        let router = Api::new(parts, CancellationToken::new()).router();
        let id = WorkerId::new("scheduler").map_err(Failure::internal)?;
        let scheduler = Scheduler::new(engine.clone(), blobs, SchedulerSettings::new(id));
        let call_order = CallOrder::default();
        Ok(Self { clock, store, engine, registry, handlers, scheduler, call_order, router })
    }

    /// Passes a request to the API, as the local user.
    pub async fn call_api(&self, request: &Request) -> Result<Response, Failure> {
        let mut headers = HeaderMap::from_iter([
            (HOST, HeaderValue::from_static("localhost")),
            (CONTENT_TYPE, HeaderValue::from_static(JSON)),
            (AUTHORIZATION, format!("Bearer {TOKEN}").parse().map_err(Failure::internal)?),
        ]);
        for (name, value) in &request.headers {
            let name = http::HeaderName::try_from(name).map_err(Failure::invalid)?;
            headers.insert(name, value.parse().map_err(Failure::invalid)?);
        }
        let head = http::Request::builder().method(request.method.as_str()).uri(&request.path);
        let mut call = head.body(Full::new(request.body.clone())).map_err(Failure::invalid)?;
        *call.headers_mut() = headers;
        let Ok(response) = self.router.clone().oneshot(call).await;
        let (head, body) = response.into_parts();
        let headers = head.headers.iter().map(|(name, value)| {
            (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned())
        });
        let headers = headers.collect();
        let body = body.collect().await.map_err(Failure::internal)?.to_bytes();
        Ok(Response { status: head.status.as_u16(), headers, body })
    }
}

fn settings(claim_length: Span) -> ApiSettings {
    ApiSettings {
        access: AuthMode::OwnerOrTokens(OwnerToken::new(TOKEN)),
        plan_dir_allowed: false,
        public_hosts: Vec::new(),
        web: WebSettings { public_url: Some(PUBLIC_URL.to_owned()), ..WebSettings::default() },
        retention: RETENTION_DEFAULT,
        claim_length,
        deployment: DeploymentMode::Folder { works: true },
    }
}
