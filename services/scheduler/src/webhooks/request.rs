//! The HTTP request of a webhook delivery.

use std::error::Error;
use std::time::{Duration, SystemTime};

use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, StatusCode, Url};
use standfast_domain::time::Span;
use standfast_engine::{DeliveryOutcome, DueDelivery};
use standfast_http_client::addresses::{check_literal_host, guarded_client};
use standfast_http_client::retry_after::read_retry_after;

/// How long a receiver may take to respond.
const TIMEOUT: Duration = Duration::from_secs(15);
const USER_AGENT: &str = concat!("standfast/", env!("CARGO_PKG_VERSION"));

pub(super) struct WebhookClient {
    client: Client,
    allow_private: bool,
}

impl WebhookClient {
    pub fn new(allow_private: bool) -> Result<Self, reqwest::Error> {
        let client = guarded_client(allow_private).timeout(TIMEOUT).user_agent(USER_AGENT);
        Ok(Self { client: client.build()?, allow_private })
    }

    pub async fn send(&self, delivery: &DueDelivery) -> DeliveryOutcome {
        let failed = |message| DeliveryOutcome::Failed { message, retry_after: None };
        let url = match Url::parse(&delivery.url) {
            Ok(url) => url,
            Err(error) => return failed(format!("invalid address: {error}")),
        };
        if !self.allow_private
            && let Err(refused) = check_literal_host(&url)
        {
            return failed(refused.to_string());
        }
        let request = self
            .client
            .post(url)
            .header(CONTENT_TYPE, "application/cloudevents+json")
            .header("webhook-id", &delivery.id)
            .header("webhook-timestamp", &delivery.timestamp)
            .header("webhook-signature", &delivery.signature)
            .body(delivery.body.clone());
        match request.send().await {
            Ok(response) if response.status().is_success() => DeliveryOutcome::Delivered,
            Ok(response) if response.status() == StatusCode::GONE => DeliveryOutcome::Unwanted,
            Ok(response) => DeliveryOutcome::Failed {
                message: format!("returned {}", response.status()),
                retry_after: read_retry_after(response.headers(), SystemTime::now())
                    .map(|delay| Span::from_secs(delay.as_secs())),
            },
            Err(error) => failed(with_causes(&error.without_url())),
        }
    }
}

fn with_causes(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&cause| cause.source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}
