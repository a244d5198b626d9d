//! The health and metrics endpoints of every process.
//!
//! `/healthz` ignores dependencies, so that a store outage does not cause restarts. `/readyz`
//! checks them. `/metrics` uses the OpenMetrics text format.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use async_trait::async_trait;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge as Metric;
use prometheus_client::registry::Registry;
use serde::Serialize;
use standfast_engine::Engine;
use standfast_protocol::health::Durability;
use standfast_protocol::paths;
use utoipa::ToSchema;

use crate::middleware::latency::RequestLatencies;
use crate::middleware::problems::ApiError;

pub use crate::middleware::guard::READY;

/// The path of the metrics.
pub const METRICS: &str = "/metrics";
/// Media type of the OpenMetrics text format.
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// How long a check may take before it counts as failed: shorter than probes wait.
const CHECK_TIME_MAX: Duration = Duration::from_secs(2);

/// One thing a process needs to work.
#[async_trait]
pub trait ReadinessCheck: Send + Sync {
    /// Names it, such as `store`.
    fn name(&self) -> &str;
    /// Checks the dependency, and describes any problem.
    async fn check(&self) -> Result<(), String>;
}

/// A gauge value that is read on each scrape.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GaugeSample {
    /// The metric's name, such as `standfast_queue_ready`.
    pub name: &'static str,
    /// The metric's help text.
    pub help: &'static str,
    /// The labels, such as `queue`.
    pub labels: Vec<(&'static str, String)>,
    /// The value.
    pub value: i64,
}

/// Reads gauges, such as queue depths, on each scrape.
#[async_trait]
pub trait GaugeSource: Send + Sync {
    /// Returns the current values, omitting those that cannot be read.
    async fn read(&self) -> Vec<GaugeSample>;
}

/// The state behind the health and metrics endpoints. Cheap to clone.
#[derive(Clone, Default)]
pub struct AdminEndpoints {
    checks: Arc<Vec<Arc<dyn ReadinessCheck>>>,
    metrics: Arc<Registry>,
    gauges: Option<Arc<dyn GaugeSource>>,
    engine: Option<Engine>,
    pub(crate) requests: RequestLatencies,
}

impl AdminEndpoints {
    /// Creates the endpoints.
    pub fn new(
        checks: Vec<Arc<dyn ReadinessCheck>>,
        metrics: Arc<Registry>,
        gauges: Option<Arc<dyn GaugeSource>>,
    ) -> Self {
        Self { checks: Arc::new(checks), metrics, gauges, ..Self::default() }
    }

    /// Adds the store's durability to the readiness response.
    pub fn with_durability(self, engine: &Engine) -> Self {
        Self { engine: Some(engine.clone()), ..self }
    }

    async fn durability_risks(&self) -> Option<Vec<String>> {
        let health = self.engine.as_ref()?.store().health();
        Some(tokio::time::timeout(CHECK_TIME_MAX, health).await.ok()?.ok()?.durability_risks)
    }
}

/// Returns only the admin endpoints, for workers and schedulers.
pub fn router(admin: AdminEndpoints) -> Router {
    Router::new()
        .route(paths::HEALTH, get(health))
        .route(READY, get(|State(admin): State<AdminEndpoints>| async move { ready(&admin).await }))
        .route(
            METRICS,
            get(|State(admin): State<AdminEndpoints>| async move { metrics(&admin).await }),
        )
        .with_state(admin)
}

/// Serves only the admin endpoints until `shutdown`.
#[boxed]
pub async fn serve(
    listener: tokio::net::TcpListener,
    admin: AdminEndpoints,
    shutdown: tokio_util::sync::CancellationToken,
) -> std::io::Result<()> {
    axum::serve(listener, router(admin)).with_graceful_shutdown(shutdown.cancelled_owned()).await
}

/// The response of the liveness check.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct Alive {
    /// Always true.
    ok: bool,
    /// Version of the server.
    version: &'static str,
}

/// The response of the readiness check.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct Ready {
    /// Always true. A process that is not ready returns 503.
    ok: bool,
    /// The dependencies that were checked.
    checks: Vec<String>,
    /// The durability of acknowledged writes. With `relaxed`, writes are rejected unless the
    /// operator has accepted the risk.
    #[serde(skip_serializing_if = "Option::is_none")]
    durability: Option<Durability>,
    /// The reasons for `relaxed` durability, each with its fix.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    durability_risks: Vec<String>,
}

/// Checks that the process is alive.
#[utoipa::path(get, path = paths::HEALTH, tag = "admin",
    responses((status = 200, body = Alive, description = "The process is alive")))]
pub(crate) async fn health() -> Json<Alive> {
    Json(Alive { ok: true, version: env!("CARGO_PKG_VERSION") })
}

/// Checks all dependencies.
pub(crate) async fn ready(admin: &AdminEndpoints) -> Response {
    let checks = admin.checks.iter().map(|check| async {
        let result = tokio::time::timeout(CHECK_TIME_MAX, check.check()).await;
        let late = || Err(format!("no response within {} s", CHECK_TIME_MAX.as_secs()));
        (check.name().to_owned(), result.unwrap_or_else(|_| late()))
    });
    let results = futures::future::join_all(checks).await;
    let faults: Vec<String> = results
        .iter()
        .filter_map(|(name, result)| Some(format!("{name}: {}", result.as_ref().err()?)))
        .collect();
    if !faults.is_empty() {
        return ApiError::unavailable(faults.join("; ")).into_response();
    }
    let checks = results.into_iter().map(|(name, _)| name).collect();
    let risks = admin.durability_risks().await;
    let durability = risks.as_ref().map(|risks| match risks.is_empty() {
        true => Durability::Full,
        false => Durability::Relaxed,
    });
    let durability_risks = risks.unwrap_or_default();
    Json(Ready { ok: true, checks, durability, durability_risks }).into_response()
}

/// Encodes the counters and current gauges.
pub(crate) async fn metrics(admin: &AdminEndpoints) -> Response {
    let mut looked_up = Registry::default();
    admin.requests.register(&mut looked_up);
    if let Some(gauges) = &admin.gauges {
        register(&mut looked_up, gauges.read().await);
    }
    let mut text = String::new();
    let encoded = encode_registry(&mut text, &admin.metrics)
        .and_then(|()| encode_registry(&mut text, &looked_up))
        .and_then(|()| encode_eof(&mut text));
    match encoded {
        Ok(()) => ([(CONTENT_TYPE, OPEN_METRICS)], text).into_response(),
        Err(error) => ApiError::internal(&error).into_response(),
    }
}

fn register(registry: &mut Registry, gauges: Vec<GaugeSample>) {
    type Values = Family<Vec<(&'static str, String)>, Metric>;
    let mut families: BTreeMap<&'static str, (&'static str, Values)> = BTreeMap::new();
    for GaugeSample { name, help, labels, value } in gauges {
        let (_, family) = families.entry(name).or_insert_with(|| (help, Values::default()));
        family.get_or_create(&labels).set(value);
    }
    for (name, (help, family)) in families {
        registry.register(name, help, family);
    }
}
