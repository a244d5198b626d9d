//! An in-process engine, worker and scheduler for benchmarks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use async_trait::async_trait;
use serde_json::Value;
use standfast_domain::ids::{Principal, Queue, TaskId, WorkerId};
use standfast_domain::plan::Fault;
use standfast_domain::state::record::{Key, Record, TaskState};
use standfast_domain::time::Time;
use standfast_engine::Engine;
use standfast_engine::blobs::BlobStore;
use standfast_engine::commands::submission::{
    RETENTION_DEFAULT, SubmissionInput, prepare_submission,
};
use standfast_engine::dispatch::claims::{CLAIM_DURATION, ClaimService};
use standfast_engine::dispatch::registry::WorkerRegistry;
use standfast_engine::installation::Installation;
use standfast_engine::ports::{Broker, RandomSource, Store};
use standfast_engine::runtime::time::{SystemClock, SystemRandom};
use standfast_scheduler::Scheduler;
use standfast_worker::handlers::Handler;
use standfast_worker::{
    BuiltinHandlers, EnvironmentSecrets, WorkerGauges, WorkerService, WorkerSettings,
};
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::noop::NoopHandler;
use crate::submission::{SubmitProtocol, SystemError, TaskSubmitter};
use crate::submit_client::{IntakeExchange, SubmitBackend, SubmitClient};
use crate::system::{BenchSystem, BenchTaskState};

/// The one queue of the benchmark.
const QUEUE: &str = "default";
/// The worker's shutdown grace period.
const GRACE: Duration = Duration::from_secs(5);
/// Counter poll interval, far shorter than any job.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Returns the one queue of the benchmark.
pub fn queue() -> Queue {
    Queue::new(QUEUE).expect("a name")
}

/// Options for a benchmark installation.
#[derive(Clone, Debug)]
pub struct BenchInstallationOptions {
    /// Attempts that its worker runs at a time.
    pub in_flight: u16,
    /// Consecutive steps of a task that a worker may run without a broker message.
    pub chained_steps_max: u32,
    /// The exchange for AMQP submissions, if RabbitMQ is used.
    pub exchange: Option<IntakeExchange>,
}

/// A running installation.
pub struct BenchInstallation {
    engine: Engine,
    claims: Arc<ClaimService>,
    registry: Arc<WorkerRegistry>,
    handlers: BuiltinHandlers,
    gauges: Arc<WorkerGauges>,
    exchange: Option<IntakeExchange>,
    shutdown: CancellationToken,
    running: Vec<JoinHandle<()>>,
}

impl BenchInstallation {
    /// Starts engine, worker and scheduler; `folder` takes blobs and the directories of attempts.
    #[boxed]
    pub async fn start(
        store: Arc<dyn Store>,
        broker: Arc<dyn Broker>,
        folder: &Path,
        how: &BenchInstallationOptions,
    ) -> Result<Self, SystemError> {
        let engine =
            Engine::start(store, broker, Arc::new(SystemClock::default()), Arc::new(SystemRandom));
        let installation = Installation::open(&engine).await?;
        if how.exchange.is_some() {
            engine.start_notifications(); // as every process over RabbitMQ does
        }
        let blobs = folder.join("blobs").display().to_string();
        let blobs = BlobStore::open(&blobs, &installation.id).await?;
        let registry = Arc::new(WorkerRegistry::new(engine.clone()));
        let noop: Arc<dyn Handler> = Arc::new(NoopHandler);
        let handlers = BuiltinHandlers::new([noop]);
        let known = Arc::new(handlers.clone());
        let claims =
            Arc::new(ClaimService::new(engine.clone(), blobs.clone(), known, registry.clone()));
        let settings = WorkerSettings {
            worker: process_id("w"),
            queues: vec![queue()],
            concurrency: how.in_flight,
            chained_steps_max: how.chained_steps_max,
            grace: GRACE,
            claim_length: CLAIM_DURATION,
            attempts: folder.join("attempts"),
            secrets: Arc::new(EnvironmentSecrets::default()),
        };
        let worker =
            WorkerService::new(settings, claims.clone(), registry.clone(), handlers.clone());
        let gauges = worker.gauges();
        let shutdown = CancellationToken::new();
        let ended = shutdown.clone();
        let working = tokio::spawn(async move {
            // The jobs report a worker failure as a lack of progress.
            let _ = worker.run(ended, CancellationToken::new()).await;
        });
        let settings = standfast_scheduler::SchedulerSettings::new(process_id("s"));
        let scheduler = Scheduler::new(engine.clone(), blobs, settings);
        let scheduling = tokio::spawn(scheduler.run(shutdown.clone()));
        let (exchange, running) = (how.exchange.clone(), vec![working, scheduling]);
        Ok(Self { engine, claims, registry, handlers, gauges, exchange, shutdown, running })
    }

    /// Returns the engine's and the worker's counters.
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        let [commits, refused, wakes, unconfirmed] = self.engine.counters().read();
        let mut counts = self.gauges.deliveries.unneeded.read();
        counts.extend([("commits", commits), ("commits_refused", refused)]);
        counts.extend([("wakes", wakes), ("wakes_unconfirmed", unconfirmed)]);
        counts
    }

    /// Ends the worker and the scheduler.
    pub async fn close(self) {
        self.shutdown.cancel();
        for task in self.running {
            let _ = task.await; // a panic there was reported by the runtime
        }
    }
}

#[async_trait]
impl TaskSubmitter for BenchInstallation {
    /// Validates and submits a plan, as the API does.
    async fn submit(&self, plan: &Value) -> Result<TaskId, SystemError> {
        let (body, by) = (plan.clone(), Principal::local());
        let submitted = SubmissionInput { body, plan_dir: None, by, key: None, traceparent: None };
        let submission =
            prepare_submission(submitted, RETENTION_DEFAULT, &self.handlers, &BTreeSet::new())
                .map_err(|faults| SystemError::Plan(first_fault(&faults)))?;
        Ok(self.engine.submit(submission).await?.0)
    }
}

#[async_trait]
impl BenchSystem for BenchInstallation {
    async fn run_task(&self, plan: &Value) -> Result<TaskId, SystemError> {
        let mut changes = self.engine.subscribe_changes();
        let task = self.submit(plan).await?;
        // Submitted, claimed, completed.
        let mut seen = 0;
        while seen < 3 {
            match changes.recv().await {
                Ok(changed) if changed == task => seen += 1,
                Ok(_) | Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => break,
            }
        }
        Ok(task)
    }

    async fn succeeded(&self) -> Result<u64, SystemError> {
        Ok(self.gauges.queues().values().map(|counts| counts.succeeded).sum())
    }

    async fn task_state(&self, task: &TaskId) -> Result<BenchTaskState, SystemError> {
        let mut records = self.engine.read(task, &[Key::Header]).await?;
        let Some(Record::Header(header)) = records.remove(&Key::Header).flatten() else {
            return Ok(BenchTaskState::Missing);
        };
        Ok(match header.state == TaskState::Completed {
            true => BenchTaskState::Completed,
            false => BenchTaskState::Open,
        })
    }

    async fn now(&self) -> Result<Time, SystemError> {
        Ok(self.engine.now().await?)
    }

    async fn open_client(&self, door: SubmitProtocol) -> Result<SubmitClient, SystemError> {
        let backend = SubmitBackend {
            engine: &self.engine,
            claims: &self.claims,
            registry: &self.registry,
            handlers: &self.handlers,
        };
        match door {
            SubmitProtocol::Http => SubmitClient::serve_api(&backend).await,
            SubmitProtocol::Amqp => {
                let exchange = self.exchange.as_ref().ok_or(SystemError::NoBroker)?;
                SubmitClient::start_intake(&backend, exchange)
            }
        }
    }

    fn poll_interval(&self) -> Duration {
        POLL_INTERVAL
    }
}

fn first_fault(faults: &[Fault]) -> String {
    faults.first().map_or_else(String::new, |fault| format!("{}: {}", fault.pointer, fault.message))
}

fn process_id(kind: &str) -> WorkerId {
    WorkerId::random(kind, SystemRandom.random()).expect("a name")
}
