//! Submits tasks through the SDK, over HTTP or AMQP.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use standfast_api::admin::AdminEndpoints;
use standfast_api::auth::{AuthMode, OwnerToken};
use standfast_api::{Api, ApiDependencies, ApiSettings, DeploymentMode, serve};
use standfast_domain::ids::TaskId;
use standfast_domain::state::ceiling::Ceiling;
use standfast_engine::Engine;
use standfast_engine::commands::submission::RETENTION_DEFAULT;
use standfast_engine::dispatch::claims::{CLAIM_DURATION, ClaimService};
use standfast_engine::dispatch::registry::WorkerRegistry;
use standfast_engine::installation::tokens::TokenService;
use standfast_scheduler::{Intake, IntakeGauges};
use standfast_sdk::{AmqpPublisher, Client};
use standfast_worker::BuiltinHandlers;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::submission::{SystemError, TaskSubmitter};

/// Publisher connections. Each has at most one unconfirmed message.
const PUBLISHERS: usize = 8;
/// How long a call is repeated: an API that does not answer gives no figure.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Where `submit` messages go.
#[derive(Clone, Debug)]
pub struct IntakeExchange {
    /// The broker's address.
    pub url: String,
    /// The exchange's name.
    pub name: String,
}

/// The in-process components behind the API or the AMQP intake.
pub(crate) struct SubmitBackend<'a> {
    pub engine: &'a Engine,
    pub claims: &'a Arc<ClaimService>,
    pub registry: &'a Arc<WorkerRegistry>,
    pub handlers: &'a BuiltinHandlers,
}

/// A connected SDK client.
pub struct SubmitClient {
    transport: SubmitTransport,
    shutdown: CancellationToken,
    /// The in-process server, if any.
    serving: Option<JoinHandle<()>>,
}

enum SubmitTransport {
    Http(Client),
    Amqp { publishers: Vec<AmqpPublisher>, next: AtomicUsize },
}

impl SubmitClient {
    /// Uses an API that serves already.
    pub fn http(url: &str, token: &str) -> Result<Self, SystemError> {
        let client = Client::new(url, token)?.retry_timeout(RETRY_TIMEOUT);
        Ok(Self {
            transport: SubmitTransport::Http(client),
            shutdown: CancellationToken::new(),
            serving: None,
        })
    }

    /// Connects to an exchange that a scheduler already consumes.
    pub fn amqp(exchange: &IntakeExchange) -> Result<Self, SystemError> {
        let publisher = |_| Ok(AmqpPublisher::new(&exchange.url)?.exchange(&exchange.name));
        let publishers = (0..PUBLISHERS).map(publisher).collect::<Result<_, SystemError>>()?;
        let way = SubmitTransport::Amqp { publishers, next: AtomicUsize::new(0) };
        Ok(Self { transport: way, shutdown: CancellationToken::new(), serving: None })
    }

    /// Serves the API on a loopback port.
    pub(crate) async fn serve_api(site: &SubmitBackend<'_>) -> Result<Self, SystemError> {
        let token = uuid::Uuid::new_v4().simple().to_string();
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.map_err(unreachable_error)?;
        let url = format!("http://{}", listener.local_addr().map_err(unreachable_error)?);
        let access = AuthMode::Owner(OwnerToken::new(&token));
        let settings = ApiSettings {
            deployment: DeploymentMode::Processes,
            access,
            plan_dir_allowed: false,
            public_hosts: Vec::new(),
            web: Default::default(),
            retention: RETENTION_DEFAULT,
            claim_length: CLAIM_DURATION,
        };
        let parts = ApiDependencies {
            claims: site.claims.clone(),
            registry: site.registry.clone(),
            tokens: Arc::new(TokenService::new(site.engine.clone())),
            handlers: Arc::new(site.handlers.clone()),
            admin: AdminEndpoints::default(),
            settings,
        };
        let front = Self::http(&url, &token)?;
        let api = Api::new(parts, front.shutdown.clone());
        let serving = tokio::spawn(async move {
            // Submissions report a server failure as a missing response.
            let _ = serve(listener, api).await;
        });
        Ok(Self { serving: Some(serving), ..front })
    }

    /// Starts an AMQP intake.
    pub(crate) fn start_intake(
        site: &SubmitBackend<'_>,
        exchange: &IntakeExchange,
    ) -> Result<Self, SystemError> {
        let front = Self::amqp(exchange)?;
        let intake = Intake {
            engine: site.engine.clone(),
            tokens: Arc::new(TokenService::new(site.engine.clone())),
            registry: site.registry.clone(),
            handlers: Arc::new(site.handlers.clone()),
            retention: RETENTION_DEFAULT,
            // Its tasks run in a queue of their own, which no user may name unless granted.
            ungranted: Some(Arc::new(Ceiling::default())),
            gauges: Arc::new(IntakeGauges::default()),
        };
        let serving = tokio::spawn(intake.run(front.shutdown.clone()));
        Ok(Self { serving: Some(serving), ..front })
    }

    /// Closes it.
    pub async fn close(self) {
        drop(self.transport); // an open connection would be waited for
        self.shutdown.cancel();
        if let Some(serving) = self.serving {
            let _ = serving.await; // a panic there was reported by the runtime
        }
    }
}

#[async_trait]
impl TaskSubmitter for SubmitClient {
    async fn submit(&self, plan: &Value) -> Result<TaskId, SystemError> {
        let submitted = match &self.transport {
            SubmitTransport::Http(client) => client.submit(plan.clone()).await?,
            SubmitTransport::Amqp { publishers, next } => {
                let turn = next.fetch_add(1, Ordering::Relaxed) % publishers.len();
                publishers[turn].submit(plan.clone()).await?
            }
        };
        TaskId::parse(&submitted.id).map_err(|fault| SystemError::Unreachable(fault.to_string()))
    }
}

fn unreachable_error(error: std::io::Error) -> SystemError {
    SystemError::Unreachable(error.to_string())
}
