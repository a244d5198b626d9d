//! The worker service: consumes step messages from its queues and runs attempts up to its
//! concurrency limit, until shutdown.

mod announcement;
mod queues;
mod runtime;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use standfast_domain::ids::{HandlerName, Principal, Queue, WorkerId};
use standfast_domain::plan::definition::HandlerSet;
use standfast_domain::time::Span;
use standfast_engine::dispatch::claims::ClaimService;
use standfast_engine::dispatch::registry::WorkerRegistry;
use standfast_engine::dispatch::{Claimant, Dispatcher, Feed, FeedSettings};
use standfast_engine::ports::BrokerError;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::runtime::WorkerRuntime;
use crate::attempt::{AttemptRunner, HandlerExecutor, attempt_settings};
use crate::builtin::BuiltinHandlers;
use crate::directories::{AttemptDirectories, LocalDirectories};
use crate::gauges::WorkerGauges;
use crate::handlers::Secrets;
use crate::thread_pool::HandlerThreadPool;
use crate::worker_folder::WorkerFolder;

/// The minimum time to keep reporting results to an unavailable store after running attempts are
/// handed back.
const REPORT_LIMIT_MIN: Duration = Duration::from_secs(10);

/// Why a worker failed to start.
#[derive(Debug, thiserror::Error)]
pub enum WorkerStartError {
    /// A queue could not be consumed.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// The folder for attempts could not be created.
    #[error("create a directory for attempts in {}: {error}", root.display())]
    Attempts {
        /// The directory in which it was to be created.
        root: PathBuf,
        error: io::Error,
    },
}

/// The configuration of a worker.
pub struct WorkerSettings {
    /// The worker's ID, which is new at each process start.
    pub worker: WorkerId,
    /// The queues to consume.
    pub queues: Vec<Queue>,
    /// The maximum number of concurrent attempts, across all queues.
    pub concurrency: u16,
    /// The maximum number of steps of one task that a slot may claim consecutively without a
    /// message. A chained step must be released by the previous outcome, in the same queue.
    pub chained_steps_max: u32,
    /// How long attempts may continue after the shutdown starts, before they are handed back.
    pub grace: Duration,
    /// How long a claim lasts unless renewed.
    pub claim_length: Span,
    /// The root directory for attempt directories.
    pub attempts: PathBuf,
    /// The source of secret values.
    pub secrets: Arc<dyn Secrets>,
}

/// A worker process.
pub struct WorkerService {
    settings: WorkerSettings,
    claims: Arc<ClaimService>,
    registry: Arc<WorkerRegistry>,
    handlers: BuiltinHandlers,
    names: Arc<HandlerSet>,
    gauges: Arc<WorkerGauges>,
    follows_queues: bool,
    simulated: Option<Arc<dyn AttemptDirectories>>,
}

impl WorkerService {
    /// Creates a worker. Nothing happens until [`WorkerService::run`] is called.
    pub fn new(
        settings: WorkerSettings,
        claims: Arc<ClaimService>,
        registry: Arc<WorkerRegistry>,
        handlers: BuiltinHandlers,
    ) -> Self {
        let names = handlers.names().filter_map(|name| HandlerName::new(name).ok());
        let names = Arc::new(names.collect());
        let gauges = Arc::new(WorkerGauges::default());
        let follows_queues = false;
        Self {
            settings,
            claims,
            registry,
            handlers,
            names,
            gauges,
            follows_queues,
            simulated: None,
        }
    }

    /// Also consumes every queue that a plan names, now or later. Intended for the only worker of
    /// an installation.
    pub fn following_queues(self) -> Self {
        Self { follows_queues: true, ..self }
    }

    /// Uses these attempt directories, and runs handlers on the worker's runtime instead of on
    /// threads. Intended for deterministic simulation.
    pub fn with_directories(self, directories: Arc<dyn AttemptDirectories>) -> Self {
        Self { simulated: Some(directories), ..self }
    }

    /// Returns the worker's metrics.
    pub fn gauges(&self) -> Arc<WorkerGauges> {
        self.gauges.clone()
    }

    /// Runs until `shutdown`. It then stops claiming, waits for the grace period and hands back the
    /// attempts that are still running. `force_shutdown` ends the grace period early.
    #[boxed]
    pub async fn run(
        self,
        shutdown: CancellationToken,
        force_shutdown: CancellationToken,
    ) -> Result<(), WorkerStartError> {
        let (directories, executor, _folder) = self.open_directories().await?;
        let (grace, hand_back) = (self.settings.grace, CancellationToken::new());
        let report_limit = grace.max(REPORT_LIMIT_MIN);
        let runner = AttemptRunner {
            claims: self.claims.clone(),
            worker: self.settings.worker.clone(),
            actor: self.actor(),
            workspaces: Arc::new(standfast_workspace::Cache::new(
                directories.path_of("workspaces"),
            )),
            directories,
            executor,
            secrets: self.settings.secrets.clone(),
            handlers: self.handlers.clone(),
            settings: attempt_settings(report_limit),
            shutdown: shutdown.clone(),
            force_shutdown: hand_back.clone(),
        };
        let worker = Arc::new(self);
        let runtime = Arc::new(WorkerRuntime::new(worker.clone(), runner));
        let feed = worker.feed(runtime.clone(), shutdown.clone());
        for queue in &worker.settings.queues {
            feed.subscribe(queue).await?;
        }
        let announcing = tokio::spawn(runtime.announce());
        if worker.follows_queues {
            queues::follow(worker.claims.engine(), &feed, &shutdown).await;
        }
        feed.stopped().await;
        tokio::select! {
            biased;
            () = feed.drained() => {}
            () = tokio::time::sleep(grace) => {}
            () = force_shutdown.cancelled() => {}
        }
        hand_back.cancel();
        tokio::select! {
            biased;
            () = feed.drained() => {}
            () = tokio::time::sleep(report_limit) => {}
        }
        feed.close().await;
        announcing.abort();
        if let Err(error) = worker.registry.withdraw(&worker.settings.worker, None).await {
            tracing::debug!(%error, "failed to unregister the worker; its entry will expire");
        }
        Ok(())
    }

    fn feed(
        &self,
        runtime: Arc<WorkerRuntime>,
        stop: CancellationToken,
    ) -> Arc<Feed<WorkerRuntime>> {
        let WorkerSettings { ref worker, concurrency, chained_steps_max, .. } = self.settings;
        let (claims, registry) = (self.claims.clone(), self.registry.clone());
        let dispatcher = Arc::new(Dispatcher::new(claims, registry, worker.to_string()));
        let claimant = Claimant {
            worker: worker.clone(),
            principal: self.actor(),
            handlers: self.names.clone(),
            length: self.settings.claim_length,
        };
        let slots = Arc::new(Semaphore::new(usize::from(concurrency)));
        let gauges = self.gauges.deliveries.clone();
        let settings =
            FeedSettings { claimant, concurrency, slots, chained_steps_max, gauges, stop };
        Feed::new(dispatcher, runtime, settings)
    }

    /// Sets up the attempt directories and the handler executor.
    async fn open_directories(
        &self,
    ) -> Result<
        (Arc<dyn AttemptDirectories>, HandlerExecutor, Option<WorkerFolder>),
        WorkerStartError,
    > {
        if let Some(directories) = &self.simulated {
            return Ok((directories.clone(), HandlerExecutor::Inline, None));
        }
        let folder = open_folder(&self.settings).await?;
        let blobs = self.claims.blobs().clone();
        let local = LocalDirectories::new(folder.path().to_owned(), blobs);
        Ok((
            Arc::new(local),
            HandlerExecutor::OnThreads(Arc::new(HandlerThreadPool::new())),
            Some(folder),
        ))
    }

    /// Returns the principal that this worker claims and reports as. The principal that claimed an
    /// attempt may report its result late.
    fn actor(&self) -> Principal {
        self.settings.worker.builtin_principal()
    }
}

/// Creates this worker's folder on a blocking thread, because removing the leftovers of killed
/// workers can be slow.
async fn open_folder(settings: &WorkerSettings) -> Result<WorkerFolder, WorkerStartError> {
    let (root, worker) = (settings.attempts.clone(), settings.worker.clone());
    let opened = tokio::task::spawn_blocking(move || WorkerFolder::open(&root, &worker)).await;
    let error = match opened.map_err(io::Error::other) {
        Ok(Ok(folder)) => return Ok(folder),
        Ok(Err(error)) | Err(error) => error,
    };
    Err(WorkerStartError::Attempts { root: settings.attempts.clone(), error })
}
