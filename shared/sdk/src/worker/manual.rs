//! A worker that claims only when it is told to, so that the test kit knows when it is idle.

use std::collections::BTreeMap;
use std::sync::Arc;

use reqwest::Method;
use standfast_protocol::claims::AnnounceResponse;
use standfast_protocol::paths;

use super::{RunningWorker, Shutdown, Worker, announce, attempt, poll};
use crate::client::new_key;
use crate::error::Error;
use crate::functions::App;
use crate::functions::runtime::identity::is_handler_name;
use crate::handler::ErasedHandler;
use crate::http::HttpClient;

/// Lets the server pass over outdated messages. The test server's long polls take no real time.
const WAIT_MS: u64 = 1_000;

/// Replaces the body of each attempt of a step or closure.
pub(crate) type StepWrapper = Arc<dyn Fn(ErasedHandler) -> ErasedHandler + Send + Sync>;

pub(crate) struct ManualWorker(Arc<RunningWorker>);

impl ManualWorker {
    /// Serves an app, and plain handlers besides.
    pub fn start(
        http: HttpClient,
        app: App,
        handlers: BTreeMap<String, ErasedHandler>,
        wrap_step: StepWrapper,
    ) -> Result<Self, Error> {
        let worker = Worker { handlers, wrap_step: Some(wrap_step), ..Worker::new(http) };
        worker.build("test").app(app).start(Shutdown::default()).map(Self)
    }

    pub async fn announce(&self) -> Result<(), Error> {
        let (http, mut body) = (&self.0.transport.http, announce::announcement(&self.0));
        // A test may fake a built-in handler, which no worker can announce.
        body.handlers.retain(|it| is_handler_name(&it.name));
        let call = http.call(Method::POST, paths::WORKERS).json(&body)?;
        http.fetch::<AnnounceResponse>(call).await.map(drop)
    }

    /// Runs one attempt from these queues to its end. Returns false if there is none.
    pub async fn run_next(&self, queues: &[String]) -> Result<bool, Error> {
        let (worker, slot) = (&self.0, self.0.transport.link.slot().await);
        let claim = poll::claim(worker, queues, &new_key(), WAIT_MS, None).await?;
        let Some(claim) = claim else { return Ok(false) };
        attempt::start(worker, claim, Some(slot), Arc::default()).await;
        Ok(true)
    }
}
