//! A worker process: takes step messages from its queues and runs as many attempts at a time as
//! it has room for, until it is told to end.

mod announcement;
mod queues;
mod runtime;

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use standfast_domain::ids::{HandlerName, Principal, Queue, WorkerId};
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

/// The shortest time for which results are offered to a store that does not answer, once running
/// attempts are handed back.
const REPORT_LIMIT_MIN: Duration = Duration::from_secs(10);

/// Why a worker could not begin.
#[derive(Debug, thiserror::Error)]
pub enum WorkerStartError {
    /// A queue could not be consumed.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// The folder for attempts could not be made.
    #[error("create a directory for attempts in {}: {error}", root.display())]
    Attempts {
        /// Where it was to be.
        root: PathBuf,
        /// What the file system said.
        error: io::Error,
    },
}

/// What a worker is told at its start.
pub struct WorkerSettings {
    /// Its id; new at each start of the process.
    pub worker: WorkerId,
    /// Queues it takes from.
    pub queues: Vec<Queue>,
    /// Attempts it runs at a time, over all its queues.
    pub concurrency: u16,
    /// Steps of one task that an attempt's slot may take over in a row, without a message, from
    /// the steps that its outcome releases in the same queue.
    pub chained_steps_max: u32,
    /// How long attempts may go on after the shutdown began, before they are handed back.
    pub grace: Duration,
    /// How long a claim lasts unless renewed.
    pub claim_length: Span,
    /// Where attempts have their directories.
    pub attempts: PathBuf,
    /// Where secrets come from.
    pub secrets: Arc<dyn Secrets>,
}

/// A worker process.
pub struct WorkerService {
    settings: WorkerSettings,
    claims: Arc<ClaimService>,
    registry: Arc<WorkerRegistry>,
    handlers: BuiltinHandlers,
    names: Arc<BTreeSet<HandlerName>>,
    gauges: Arc<WorkerGauges>,
    follows_queues: bool,
    simulated: Option<Arc<dyn AttemptDirectories>>,
}

impl WorkerService {
    /// Makes a worker; nothing happens until [`WorkerService::run`].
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

    /// Makes it also take from every queue that a plan has named or will name: for the one
    /// worker of an installation.
    pub fn following_queues(self) -> Self {
        Self { follows_queues: true, ..self }
    }

    /// Makes it keep attempts' directories elsewhere and run handlers as tasks of its own
    /// runtime, without threads: for runs that are the same under one seed.
    pub fn with_directories(self, directories: Arc<dyn AttemptDirectories>) -> Self {
        Self { simulated: Some(directories), ..self }
    }

    /// Gives the counts.
    pub fn gauges(&self) -> Arc<WorkerGauges> {
        self.gauges.clone()
    }

    /// Works until `shutdown`; then takes nothing new, waits for the grace period, hands back
    /// what still runs. `force_shutdown` cuts the grace period short.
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

    /// Gives where attempts have their directories and where their handlers run.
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

    /// Says as whom this worker claims and tells: who claimed an attempt may tell late what it
    /// came to.
    fn actor(&self) -> Principal {
        self.settings.worker.builtin_principal()
    }
}

/// Makes this worker's folder; what killed ones left may be much to remove.
async fn open_folder(settings: &WorkerSettings) -> Result<WorkerFolder, WorkerStartError> {
    let (root, worker) = (settings.attempts.clone(), settings.worker.clone());
    let opened = tokio::task::spawn_blocking(move || WorkerFolder::open(&root, &worker)).await;
    let error = match opened.map_err(io::Error::other) {
        Ok(Ok(folder)) => return Ok(folder),
        Ok(Err(error)) | Err(error) => error,
    };
    Err(WorkerStartError::Attempts { root: settings.attempts.clone(), error })
}
