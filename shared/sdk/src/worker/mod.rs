//! Runs a program's handlers for the steps of tasks.
//!
//! Claims arrive on a WebSocket connection, from long polls if that is unavailable, or in response
//! to AMQP messages. Handlers run on the caller's runtime. Receiving claims, heartbeats and logs
//! run on a separate thread.

mod announce;
mod answers;
mod attempt;
mod build;
mod cancel_notices;
mod cancel_poll;
mod connection;
mod context;
mod declared_effect;
mod deliveries;
mod effect;
mod effect_exchange;
mod functions;
mod handler_intent;
mod heartbeat;
mod link;
mod log_buffer;
mod manual;
mod poll;
mod report;
mod requests;
mod shutdown;
mod socket;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use lapin::uri::AMQPUri;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore};
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::task::TaskTracker;

use crate::amqp::parse_uri;
use crate::error::Error;
use crate::functions::App;
use crate::functions::runtime::Cache;
use crate::handler::{ErasedHandler, HandlerError, erase};
use crate::http::HttpClient;

use cancel_notices::CancelNoticeReceiver;
use functions::Functions;
use heartbeat::HeartbeatThread;
use link::Link;
use requests::Transport;
use shutdown::Shutdown;

pub(crate) use attempt::{flatten_result, to_outcome};
pub use context::Context;
pub(crate) use context::ContextBackend;
pub use effect::Effect;
pub use effect::SendError;
pub(crate) use manual::{ManualWorker, StepWrapper};

/// The queue used by steps that do not set one.
const DEFAULT_QUEUE: &str = "default";
/// The default shutdown grace period: below the 30 seconds that common supervisors allow.
const GRACE: Duration = Duration::from_secs(20);

/// Runs handlers for the steps in its queues.
///
/// On SIGTERM or Ctrl-C, the worker stops taking steps and waits for running attempts. After the
/// grace period or a second signal, it hands the rest back, and they do not count as attempts.
pub struct Worker {
    http: HttpClient,
    id: String,
    build: Option<String>,
    queues: Vec<String>,
    concurrency: usize,
    grace: Duration,
    broker: Result<Option<AMQPUri>, Error>,
    handlers: BTreeMap<String, ErasedHandler>,
    functions: Functions,
    /// The queues to consume if `queues` is empty.
    default_queues: BTreeSet<String>,
    wrap_step: Option<StepWrapper>,
}

impl std::fmt::Debug for Worker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Worker")
            .field("id", &self.id)
            .field("queues", &self.queues)
            .field("handlers", &self.handlers.keys())
            .finish_non_exhaustive()
    }
}

/// The state shared by a running worker's receivers and attempts.
pub(crate) struct RunningWorker {
    /// The runtime of handlers, and its connections.
    runtime: Handle,
    transport: Transport,
    id: String,
    build: Option<String>,
    queues: Vec<String>,
    concurrency: usize,
    handlers: BTreeMap<String, ErasedHandler>,
    functions: Functions,
    wrap_step: Option<StepWrapper>,
    heartbeats: HeartbeatThread,
    cancel_notices: Arc<CancelNoticeReceiver>,
    /// The number of running attempts.
    running: AtomicU32,
    load_changed: Notify,
    attempts: TaskTracker,
    connections: TaskTracker,
    shutdown: Shutdown,
    fatal: Mutex<Option<Error>>,
}

impl Worker {
    /// Creates a worker for the API at `url`. It connects when it is run.
    pub fn connect(url: &str, token: impl AsRef<str>) -> Result<Self, Error> {
        HttpClient::new(url, token.as_ref()).map(Self::new)
    }

    fn new(http: HttpClient) -> Self {
        Self {
            http,
            id: format!("w-{}", uuid::Uuid::now_v7().simple()),
            build: None,
            queues: Vec::new(),
            concurrency: 1,
            grace: GRACE,
            broker: Ok(None),
            handlers: BTreeMap::new(),
            functions: Functions::default(),
            default_queues: BTreeSet::new(),
            wrap_step: None,
        }
    }

    /// Names the version of the code. The default is `STANDFAST_BUILD`, or else a digest of the
    /// executable.
    #[must_use]
    pub fn build(mut self, build: impl Into<String>) -> Self {
        self.build = Some(build.into());
        self
    }

    /// Adds a queue to consume. If none is added, the worker consumes the queues of its tasks and
    /// steps, and `default` for plain handlers.
    pub fn queue(mut self, queue: impl Into<String>) -> Self {
        self.queues.push(queue.into());
        self
    }

    /// Sets the maximum number of concurrent attempts. The default is 1.
    pub fn concurrency(mut self, attempts: usize) -> Self {
        self.concurrency = attempts.clamp(1, Semaphore::MAX_PERMITS);
        self
    }

    /// Sets how long shutdown waits for running attempts. The default is 20 seconds.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Consumes step messages from this broker instead of opening a WebSocket. Claims, heartbeats
    /// and results then use HTTP.
    pub fn amqp(mut self, url: &str) -> Self {
        self.broker = parse_uri(url).map(Some);
        self
    }

    /// Registers a handler. A handler may run again after a crash, so make its side effects
    /// idempotent or wrap them in [`Context::effect`].
    pub fn handler<I, O, F, Fut>(mut self, name: impl Into<String>, handler: F) -> Self
    where
        I: DeserializeOwned + Send + 'static,
        O: Serialize + Send + 'static,
        F: Fn(Context, I) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<O, HandlerError>> + Send + 'static,
    {
        self.handlers.insert(name.into(), erase(handler));
        self.default_queues.insert(DEFAULT_QUEUE.to_owned());
        self
    }

    /// Registers an app's tasks and steps. A task uses one slot while it runs, together with up to
    /// 16 of its steps, and none while it waits.
    pub fn app(mut self, app: App) -> Self {
        for definition in app.tasks.values().chain(app.steps.values()) {
            let queue = definition.fields.get("queue").and_then(|queue| queue.as_str());
            self.default_queues.insert(queue.unwrap_or(DEFAULT_QUEUE).to_owned());
        }
        for (name, step) in app.steps {
            self.functions.step_defaults.insert(name.clone(), step.step_defaults());
            self.handlers.insert(name, step.body);
        }
        self.functions.step_defaults.retain(|_, defaults| !defaults.is_empty());
        self.functions.definitions.extend(app.tasks);
        self
    }

    /// Limits the waiting functions that stay in memory, and the size of their inputs and results.
    /// Others are replayed when they resume. The defaults are 1,000 and 64 MiB.
    pub fn function_cache(mut self, functions: usize, bytes: usize) -> Self {
        self.functions.cache = Mutex::new(Cache::new(functions, bytes));
        self
    }

    /// Runs until SIGTERM, Ctrl-C or a permanent error, such as an invalid token.
    pub async fn run(self) -> Result<(), Error> {
        let signals = shutdown::TerminationSignals::listen()?;
        let shutdown = Shutdown::default();
        let watcher = tokio::spawn(signals.apply(shutdown.clone()));
        let ended = self.run_with_shutdown(shutdown).await;
        watcher.abort();
        ended
    }

    /// Runs until `end` completes or a permanent error occurs. Installs no signal handlers.
    pub async fn run_until(
        self,
        end: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), Error> {
        let shutdown = Shutdown::default();
        let drain = shutdown.drain.clone();
        let watcher = tokio::spawn(async move {
            end.await;
            drain.cancel();
        });
        let ended = self.run_with_shutdown(shutdown).await;
        watcher.abort();
        ended
    }

    #[boxed]
    async fn run_with_shutdown(mut self, shutdown: Shutdown) -> Result<(), Error> {
        let (broker, grace) = (std::mem::replace(&mut self.broker, Ok(None))?, self.grace);
        let worker = self.start(shutdown)?;
        let mut receivers = JoinSet::new();
        receivers.spawn_on(Arc::clone(&worker).receive(broker), worker.heartbeats.runtime());
        // Receivers stop at shutdown, but their connections must outlive the attempts.
        worker.shutdown.drain.cancelled().await;
        receivers
            .spawn_on(announce::announce_leaving(Arc::clone(&worker)), worker.heartbeats.runtime());
        shutdown::drain(&worker, &mut receivers, grace).await;
        worker.connections.close();
        worker.connections.wait().await;
        worker.fatal.lock().unwrap_or_else(PoisonError::into_inner).take().map_or(Ok(()), Err)
    }

    /// Validates the worker, and starts everything but its receivers.
    fn start(mut self, shutdown: Shutdown) -> Result<Arc<RunningWorker>, Error> {
        let tasks = &self.functions.definitions;
        if let Some(name) = tasks.keys().find(|name| self.handlers.contains_key(*name)) {
            return Err(Error::Setup(format!("register `{name}` as both a task and a handler")));
        }
        if self.handlers.is_empty() && tasks.is_empty() {
            return Err(Error::Setup(
                "run a worker without handlers; add one with `Worker::handler`".to_owned(),
            ));
        }
        if self.queues.is_empty() {
            self.queues.extend(self.default_queues);
        }
        let build = build::resolve(self.build)?;
        let transport = Transport { http: self.http, link: Link::new(self.concurrency) };
        Ok(Arc::new(RunningWorker {
            heartbeats: HeartbeatThread::start(&transport, shutdown.force.clone())?,
            cancel_notices: Arc::default(),
            runtime: Handle::current(),
            transport,
            id: self.id,
            build,
            queues: self.queues,
            concurrency: self.concurrency,
            handlers: self.handlers,
            functions: self.functions,
            wrap_step: self.wrap_step,
            running: AtomicU32::new(0),
            load_changed: Notify::new(),
            attempts: TaskTracker::new(),
            connections: TaskTracker::new(),
            shutdown,
            fatal: Mutex::new(None),
        }))
    }
}

impl RunningWorker {
    async fn receive(self: Arc<Self>, broker: Option<AMQPUri>) {
        let ended = match broker {
            Some(uri) => deliveries::receive(&self, &uri).await,
            None => connection::receive(&self).await,
        };
        ended.unwrap_or_else(|error| self.fail(error));
    }

    /// Runs an attempt on the runtime of handlers. Shutdown waits for it.
    fn spawn<T: Send + 'static>(
        &self,
        attempt: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.attempts.spawn_on(attempt, &self.runtime)
    }

    fn wrapped(&self, context: &Context, body: &ErasedHandler) -> ErasedHandler {
        let is_step = || !self.functions.definitions.contains_key(&context.claim().handler);
        match &self.wrap_step {
            Some(wrap) if is_step() => wrap(Arc::clone(body)),
            _ => Arc::clone(body),
        }
    }

    /// Shuts the worker down after a permanent error.
    fn fail(&self, error: Error) {
        self.fatal.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
        self.shutdown.drain.cancel();
    }

    /// Counts an attempt as running until the guard is dropped.
    fn track_attempt(&self) -> RunningAttemptGuard<'_> {
        self.running.fetch_add(1, Ordering::Relaxed);
        self.load_changed.notify_one();
        RunningAttemptGuard(self)
    }

    fn running(&self) -> u32 {
        self.running.load(Ordering::Relaxed)
    }

    fn is_full(&self) -> bool {
        self.running() as usize >= self.concurrency
    }

    fn handler_names(&self) -> Vec<String> {
        self.handlers.keys().chain(self.functions.definitions.keys()).cloned().collect()
    }
}

/// An attempt that is counted as running.
struct RunningAttemptGuard<'c>(&'c RunningWorker);

impl Drop for RunningAttemptGuard<'_> {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, Ordering::Relaxed);
        self.0.load_changed.notify_one();
    }
}
