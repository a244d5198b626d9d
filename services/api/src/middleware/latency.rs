//! Measures how long requests take until their response starts.

use std::time::Instant;

use axum::extract::{MatchedPath, Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// Long polls last up to a minute.
const BUCKETS: [f64; 12] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 2.5, 10.0, 60.0];

/// Request durations. No label contains text that a client chooses. Cheap to clone.
#[derive(Clone)]
pub(crate) struct RequestLatencies(Family<[(&'static str, String); 3], Histogram>);

impl Default for RequestLatencies {
    fn default() -> Self {
        Self(Family::new_with_constructor(|| Histogram::new(BUCKETS)))
    }
}

impl RequestLatencies {
    pub fn register(&self, registry: &mut Registry) {
        let help = "Time from an API request to the start of its response";
        registry.register("standfast_http_request_duration_seconds", help, self.0.clone());
    }
}

pub(crate) async fn measure(
    State(latencies): State<RequestLatencies>,
    request: Request,
    next: Next,
) -> Response {
    let start = Instant::now();
    let is_used =
        matches!(*request.method(), Method::GET | Method::POST | Method::PUT | Method::DELETE);
    let (method, route) = match request.extensions().get::<MatchedPath>() {
        Some(route) if is_used => (request.method().to_string(), route.as_str().to_owned()),
        _ => ("other".to_owned(), "other".to_owned()),
    };
    let response = next.run(request).await;
    let status = format!("{}xx", response.status().as_u16() / 100);
    let labels = [("method", method), ("route", route), ("status", status)];
    latencies.0.get_or_create(&labels).observe(start.elapsed().as_secs_f64());
    response
}
