//! One test's installation, on a runtime that runs only during a request.

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use standfast_domain::time::{Span, Time};
use standfast_engine::commands::submission::HandlerCatalog;
use standfast_engine::dispatch::claims::CLAIM_DURATION;
use tokio::runtime::{Builder, Runtime};

use crate::installation::Installation;
use crate::messages::{Failure, Request, Response};
use crate::{answers, state};

/// Tokio's paused clock moves only while no task can run. A sleep therefore waits for all
/// follow-up work, including any that the engine delays by less than this to batch it.
const BATCHING_DELAY_MAX: Duration = Duration::from_millis(50);
/// Ends a response that streams for ever. Long polls are shorter. It costs no real time.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(120);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NamespaceOptions {
    now_ms: Time,
    claim_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClockRequest {
    now_ms: Time,
}

pub(crate) struct Namespace {
    installation: Installation,
    runtime: Runtime,
}

impl Namespace {
    pub fn open(
        options: &NamespaceOptions,
        handlers: Arc<dyn HandlerCatalog>,
    ) -> Result<Self, Failure> {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.map_err(Failure::internal)?;
        let claim_length = options.claim_ms.map_or(CLAIM_DURATION, Span::from_millis);
        let starting = Installation::start(options.now_ms, claim_length, handlers);
        Ok(Self { installation: runtime.block_on(Box::pin(starting))?, runtime })
    }

    pub fn respond(&self, request: &Request) -> Result<Response, Failure> {
        self.runtime.block_on(async {
            let response = tokio::time::timeout(REQUEST_TIME_MAX, Box::pin(self.route(request)));
            let response = response.await;
            self.settle().await?;
            response.map_err(|_| Failure::invalid("the test server serves no open streams"))?
        })
    }

    async fn route(&self, request: &Request) -> Result<Response, Failure> {
        let installation = &self.installation;
        match request.route() {
            ("GET", "/test/state") => Ok(Response::json(&state::read(installation).await?)),
            ("POST", "/test/clock") => {
                installation.clock.advance_to(request.json::<ClockRequest>()?.now_ms);
                self.settle().await?;
                Ok(Response::json(&state::read(installation).await?))
            }
            ("POST", "/test/answers") => {
                answers::give(installation, request.json()?).await.map(|()| Response::empty())
            }
            _ => installation.call_api(request).await,
        }
    }

    /// Waits until the engine is idle, and the scheduler has done all that it can at this time.
    async fn settle(&self) -> Result<(), Failure> {
        let mut previous = Vec::new();
        loop {
            tokio::time::sleep(BATCHING_DELAY_MAX).await;
            let due = state::due_entries(&self.installation);
            if due.is_empty() || due == previous {
                return Ok(());
            }
            self.installation.scheduler.run_due().await?;
            previous = due;
        }
    }
}
