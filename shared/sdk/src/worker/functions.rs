//! Runs the attempts of durable functions on a worker.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use serde_json::{Map, Value};
use standfast_attempt::{Input, ReportAnswer};
use standfast_protocol::claims::Claim;
use standfast_protocol::functions::{SyncRequest, SyncResponse};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::answers::report_answer;
use super::attempt::{self, ReceivedClaim};
use super::requests::SYNC;
use super::{Context, RunningWorker};
use crate::backoff::Backoff;
use crate::error::Error;
use crate::functions::Definition;
use crate::functions::runtime::{Cache, Execution, Exit, Host, StoredOutput, drive, ended};
use crate::handler::{ErasedHandler, HandlerError};
use crate::http::retry_after;
use crate::lock;

/// The default limits of the cache of suspended functions.
const CACHED_FUNCTIONS: usize = 1000;
const CACHED_BYTES: usize = 64 << 20;
/// How long an attempt waits for its predecessor to reach the cache before it replays instead.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Functions {
    pub definitions: BTreeMap<String, Definition>,
    /// The announced options of the steps that have any.
    pub step_defaults: BTreeMap<String, Map<String, Value>>,
    pub cache: Mutex<Cache<Execution>>,
    /// The running attempts. A function's next claim can overtake the response to its suspension.
    active: Mutex<HashMap<(String, u32), CancellationToken>>,
}

impl Default for Functions {
    fn default() -> Self {
        let cache = Mutex::new(Cache::new(CACHED_FUNCTIONS, CACHED_BYTES));
        Self {
            definitions: BTreeMap::new(),
            step_defaults: BTreeMap::new(),
            cache,
            active: Mutex::default(),
        }
    }
}

/// Returns the handler for the attempts of a function, or `None` if `name` is not one.
pub(super) fn handler(worker: &Arc<RunningWorker>, name: &str) -> Option<ErasedHandler> {
    worker.functions.definitions.get(name)?;
    let worker = Arc::clone(worker);
    Some(Arc::new(move |context, _| Box::pin(WorkerHost::new(&worker, context).run())))
}

struct WorkerHost {
    worker: Arc<RunningWorker>,
    context: Context,
    key: String,
    /// When the last sync was first sent, which is when its claims begin to expire.
    requested_at: Mutex<Instant>,
}

impl WorkerHost {
    fn new(worker: &Arc<RunningWorker>, context: Context) -> Self {
        let key = format!("{}/{}", context.task(), context.step());
        let attempt = (key.clone(), context.attempt());
        lock(&worker.functions.active).insert(attempt, CancellationToken::new());
        Self { worker: Arc::clone(worker), context, key, requested_at: Mutex::new(Instant::now()) }
    }

    async fn run(self) -> Result<Value, HandlerError> {
        let (Functions { definitions, cache, active, .. }, context) =
            (&self.worker.functions, &self.context);
        let previous = (self.key.clone(), context.attempt().saturating_sub(1));
        let previous = lock(active).get(&previous).cloned();
        if let Some(previous) = previous {
            let _ = tokio::time::timeout(PREDECESSOR_TIMEOUT, previous.cancelled()).await;
        }
        let cached = lock(cache).take(&self.key);
        let definition = &definitions[&context.claim().handler];
        let (exit, execution) = drive(&self, definition, context, cached).await;
        match exit {
            Exit::Returned(result) => return result,
            Exit::HandedOver => context.driver().handle(Input::ForceShutdown),
            Exit::Ended => context.skip_report(),
            Exit::Suspended => {
                context.skip_report();
                let bytes = execution.bytes();
                let _evicted = lock(cache).put(&self.key, execution, bytes);
            }
        }
        Err(HandlerError::cancelled())
    }

    async fn send(&self, mut request: SyncRequest) -> Result<SyncResponse, HandlerError> {
        let (context, mut backoff) = (&self.context, Backoff::new());
        let holder = context.holder();
        request.worker.clone_from(&holder.worker);
        (request.attempt, request.epoch) = (holder.attempt, holder.epoch);
        *lock(&self.requested_at) = Instant::now();
        loop {
            let response = self.worker.transport.request(&SYNC, context, &request, None).await;
            let error = match (report_answer(&response), response) {
                (_, Ok(response)) => return Ok(response),
                (ReportAnswer::Fenced, _) => return Ok(ended()),
                (ReportAnswer::Refused, Err(Error::Problem(problem))) => {
                    let message = format!("the server rejected a call: {problem}");
                    return Err(HandlerError::permanent(message));
                }
                (ReportAnswer::Unreachable, Err(error)) => error,
                (_, Err(error)) => return Err(error.into()),
            };
            tracing::warn!(%error, task = context.task(), "failed to sync a function; retrying");
            let pause = tokio::time::sleep(backoff.next_pause(retry_after(&error)));
            if context.cancellation().run_until_cancelled(pause).await.is_none() {
                return Err(HandlerError::cancelled());
            }
        }
    }
}

impl Host for WorkerHost {
    fn is_draining(&self) -> bool {
        self.worker.shutdown.drain.is_cancelled()
    }

    fn handler(&self, name: &str) -> Option<ErasedHandler> {
        self.worker.handlers.get(name).cloned()
    }

    fn sync(&self, request: SyncRequest) -> BoxFuture<'_, Result<SyncResponse, HandlerError>> {
        Box::pin(self.send(request))
    }

    fn run_call(&self, claim: Claim, body: ErasedHandler) -> BoxFuture<'_, Option<StoredOutput>> {
        let received = ReceivedClaim { claim, requested_at: *lock(&self.requested_at) };
        let (notice, function) = (Arc::new(Notify::new()), self.context.clone());
        let mut call =
            Box::pin(attempt::start_call(&self.worker, received, body, Arc::clone(&notice)));
        let running = self.worker.spawn(async move {
            // Without a WebSocket, only the function receives cancellation notices.
            tokio::select! {
                stored = &mut call => return stored,
                () = function.cancellation().cancelled() => notice.notify_one(),
            }
            call.await
        });
        Box::pin(async { running.await.ok().flatten() })
    }
}

impl Drop for WorkerHost {
    fn drop(&mut self) {
        let attempt = (std::mem::take(&mut self.key), self.context.attempt());
        if let Some(done) = lock(&self.worker.functions.active).remove(&attempt) {
            done.cancel();
        }
    }
}
