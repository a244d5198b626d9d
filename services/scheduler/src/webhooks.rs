//! Tells webhooks what they are still to be told.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, StatusCode, Url};
use standfast_domain::state::index::{DELIVERIES, time_key};
use standfast_domain::time::Span;
use standfast_engine::{DeliveryOutcome, DueDelivery, Engine, EngineError};
use standfast_http_client::addresses::{check_literal_host, guarded_client};

use crate::context::{PeriodicTask, SchedulerContext};
use crate::index_scan;

/// Deliveries of one partition that one round takes.
const ROUND_MAX: usize = 100;
/// Deliveries that are under way at a time: a slow receiver takes a place, not the scheduler.
const IN_FLIGHT_MAX: usize = 64;
/// How long a receiver may take.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The duty.
pub(crate) struct Webhooks {
    client: Client,
    allow_private: bool,
    in_flight: Arc<Mutex<BTreeSet<String>>>,
}

impl Webhooks {
    pub fn new(allow_private: bool) -> Result<Self, reqwest::Error> {
        let client = guarded_client(allow_private).timeout(TIMEOUT).build()?;
        Ok(Self { client, allow_private, in_flight: Arc::default() })
    }
}

impl PeriodicTask for Webhooks {
    const NAME: &'static str = "webhooks";

    async fn run_once(&mut self, shared: &SchedulerContext) -> Result<(), EngineError> {
        let engine = &shared.engine;
        let before = Some(time_key(engine.now().await?.after(Span::from_millis(1))));
        let busy = self.in_flight.lock().expect("no panic while held").clone();
        let idle = |member: &String| !busy.contains(member);
        let partitions = shared.partitions();
        let mut due =
            index_scan::until_enough(engine, partitions, DELIVERIES, before, ROUND_MAX, idle)
                .await?;
        due.sort(); // they begin with their time
        due.truncate(IN_FLIGHT_MAX.saturating_sub(busy.len()));
        if due.is_empty() {
            return Ok(());
        }
        for delivery in engine.due_deliveries(due).await? {
            self.in_flight.lock().expect("no panic while held").insert(delivery.member.clone());
            let (client, allow_private) = (self.client.clone(), self.allow_private);
            let (engine, in_flight) = (engine.clone(), self.in_flight.clone());
            tokio::spawn(async move {
                deliver(&engine, &client, allow_private, &delivery).await;
                in_flight.lock().expect("no panic while held").remove(&delivery.member);
            });
        }
        Ok(())
    }
}

/// Sends one and notes what became of it. What cannot be noted is sent again, under the same id.
async fn deliver(engine: &Engine, client: &Client, allow_private: bool, delivery: &DueDelivery) {
    let outcome = send(client, allow_private, delivery).await;
    if let Err(error) = engine.settle_delivery(delivery, outcome).await {
        tracing::warn!(id = delivery.id, %error, "failed to store a webhook delivery result");
    }
}

async fn send(client: &Client, allow_private: bool, delivery: &DueDelivery) -> DeliveryOutcome {
    let url = match Url::parse(&delivery.url) {
        Ok(url) => url,
        Err(error) => return DeliveryOutcome::Failed(format!("invalid address: {error}")),
    };
    if !allow_private && let Err(refused) = check_literal_host(&url) {
        return DeliveryOutcome::Failed(refused.to_string());
    }
    let request = client
        .post(url)
        .header(CONTENT_TYPE, "application/cloudevents+json")
        .header("webhook-id", &delivery.id)
        .header("webhook-timestamp", &delivery.timestamp)
        .header("webhook-signature", &delivery.signature)
        .body(delivery.body.clone());
    match request.send().await {
        Ok(response) if response.status().is_success() => DeliveryOutcome::Delivered,
        Ok(response) if response.status() == StatusCode::GONE => DeliveryOutcome::Unwanted,
        Ok(response) => DeliveryOutcome::Failed(format!("returned {}", response.status())),
        Err(error) => DeliveryOutcome::Failed(causes(error.without_url())),
    }
}

/// Says why a request failed, with what lies below.
fn causes(error: reqwest::Error) -> String {
    let mut all = vec![error.to_string()];
    let mut cause = error.source();
    while let Some(below) = cause {
        all.push(below.to_string());
        cause = below.source();
    }
    all.join(": ")
}
