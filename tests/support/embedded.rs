//! An embedded installation inside the test process: store, queues, worker and scheduler.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::commit::{IndexScope, Scope};
use standfast_domain::ids::{Principal, Queue, StepId, TaskId, WorkerId};
use standfast_domain::plan::Fault;
use standfast_domain::rules::Submission;
use standfast_domain::state::event::{Event, decode_event};
use standfast_domain::state::record::{Gate, Header, Key, Payload, Record, StepState, TaskState};
use standfast_domain::time::Span;
use standfast_engine::blobs::BlobStore;
use standfast_engine::commands::submission::{
    RETENTION_DEFAULT, SubmissionInput, prepare_submission,
};
use standfast_engine::dispatch::claims::{CLAIM_DURATION, ClaimService};
use standfast_engine::dispatch::registry::WorkerRegistry;
use standfast_engine::installation::Installation;
use standfast_engine::ports::{Broker, Store};
use standfast_engine::runtime::time::{SystemClock, SystemRandom};
use standfast_engine::{Engine, EngineError};
use standfast_scheduler::{Scheduler, SchedulerSettings};
use standfast_stores::redb::RedbStore;
use standfast_worker::handlers::Handler;
use standfast_worker::handlers::exec::{ExecHandler, ExecSettings};
use standfast_worker::handlers::http::HttpHandler;
use standfast_worker::{BuiltinHandlers, EnvironmentSecrets, WorkerService, WorkerSettings};
use tokio_util::sync::CancellationToken;

use crate::wait;

/// One installation.
pub struct TestInstallation {
    pub engine: Engine,
    pub claims: Arc<ClaimService>,
    pub registry: Arc<WorkerRegistry>,
    pub handlers: BuiltinHandlers,
    pub blobs: BlobStore,
    pub directory: PathBuf,
    /// How long claims last unless renewed.
    pub claim_length: Span,
    shutdown: CancellationToken,
    services: Vec<tokio::task::JoinHandle<()>>,
}

impl TestInstallation {
    /// Starts an installation in a temporary directory, with a scheduler and one worker.
    pub async fn start(concurrency: u16) -> (tempfile::TempDir, Self) {
        let directory = tempfile::tempdir().unwrap();
        let mut installation = Self::open(directory.path()).await;
        installation.start_worker(&["default"], concurrency);
        installation.start_scheduler();
        (directory, installation)
    }

    /// Opens an installation in a directory, without worker and scheduler.
    pub async fn open(directory: &std::path::Path) -> Self {
        let store: Arc<dyn Store> = Arc::new(RedbStore::open(directory).unwrap());
        let broker: Arc<dyn Broker> = Arc::new(InProcessBroker::new());
        Self::open_with(store, broker, directory).await
    }

    /// Opens an installation over given ports.
    pub async fn open_with(
        store: Arc<dyn Store>,
        broker: Arc<dyn Broker>,
        directory: &std::path::Path,
    ) -> Self {
        let clock = Arc::new(SystemClock::default());
        let engine = Engine::start(store, broker, clock, Arc::new(SystemRandom));
        let installation = Installation::open(&engine).await.unwrap();
        let url = directory.join("blobs").display().to_string();
        let blobs = BlobStore::open(&url, &installation.id).await.unwrap();
        let registry = Arc::new(WorkerRegistry::new(engine.clone()));
        let exec: Arc<dyn Handler> = Arc::new(ExecHandler::new(ExecSettings::new("test")));
        let http: Arc<dyn Handler> = Arc::new(HttpHandler::new(true).unwrap());
        let handlers = BuiltinHandlers::new([exec, http]);
        let claims = Arc::new(ClaimService::new(
            engine.clone(),
            blobs.clone(),
            Arc::new(handlers.clone()),
            registry.clone(),
        ));
        let shutdown = CancellationToken::new();
        let directory = directory.to_owned();
        let (claim_length, running) = (CLAIM_DURATION, Vec::new());
        Self {
            engine,
            claims,
            registry,
            handlers,
            blobs,
            directory,
            claim_length,
            shutdown,
            services: running,
        }
    }

    /// Starts a worker for queues.
    pub fn start_worker(&mut self, queues: &[&str], concurrency: u16) {
        let id = uuid::Uuid::new_v4().simple().to_string();
        let settings = WorkerSettings {
            worker: WorkerId::new(format!("w-{id}")).unwrap(),
            queues: queues.iter().map(|name| Queue::new(*name).unwrap()).collect(),
            concurrency,
            grace: Duration::from_secs(5),
            chained_steps_max: 0,
            claim_length: self.claim_length,
            attempts: self.directory.join("attempts"),
            secrets: Arc::new(EnvironmentSecrets::default()),
        };
        let worker = WorkerService::new(
            settings,
            self.claims.clone(),
            self.registry.clone(),
            self.handlers.clone(),
        );
        let shutdown = self.shutdown.clone();
        self.services.push(tokio::spawn(async move {
            worker.run(shutdown, CancellationToken::new()).await.unwrap();
        }));
    }

    /// Starts a scheduler.
    pub fn start_scheduler(&mut self) {
        let id = WorkerId::new(format!("s-{}", uuid::Uuid::new_v4().simple())).unwrap();
        let settings = SchedulerSettings {
            timers_every: Duration::from_millis(20),
            sweeps_every: Duration::from_millis(200),
            claim_length: self.claim_length,
            ..SchedulerSettings::new(id)
        };
        let scheduler = Scheduler::new(self.engine.clone(), self.blobs.clone(), settings);
        let shutdown = self.shutdown.clone();
        self.services.push(tokio::spawn(scheduler.run(shutdown)));
    }

    /// Submits a plan from the installation's directory, or returns its validation errors.
    pub async fn submit(&self, plan: Value) -> Result<TaskId, Vec<Fault>> {
        self.submit_from(&self.directory, plan).await
    }

    /// Submits a plan from another directory, or returns its validation errors.
    pub async fn submit_from(
        &self,
        folder: &std::path::Path,
        plan: Value,
    ) -> Result<TaskId, Vec<Fault>> {
        let submission = self.prepare(folder, plan, None)?;
        Ok(self.engine.submit(submission).await.unwrap().0)
    }

    /// Submits a valid plan that the engine may reject.
    pub async fn try_submit(&self, plan: Value) -> Result<TaskId, EngineError> {
        Ok(self.submit_keyed(plan).await?.0)
    }

    /// Submits a plan with an idempotency key, and also returns whether the task is new.
    pub async fn submit_keyed(&self, plan: Value) -> Result<(TaskId, bool), EngineError> {
        let submission = self.prepare(&self.directory, plan, None).unwrap();
        self.engine.submit(submission).await
    }

    /// Submits a valid plan with a trace context.
    pub async fn submit_traced(&self, plan: Value, traceparent: &str) -> TaskId {
        let traceparent = Some(traceparent.to_owned());
        let submission = self.prepare(&self.directory, plan, traceparent).unwrap();
        self.engine.submit(submission).await.unwrap().0
    }

    fn prepare(
        &self,
        folder: &std::path::Path,
        plan: Value,
        traceparent: Option<String>,
    ) -> Result<Submission, Vec<Fault>> {
        let submitted = SubmissionInput {
            body: plan,
            plan_dir: Some(folder.display().to_string()),
            by: Principal::local(),
            key: None,
            traceparent,
        };
        prepare_submission(submitted, RETENTION_DEFAULT, &self.handlers, &BTreeSet::new())
    }

    pub async fn header(&self, task: &TaskId) -> Option<Header> {
        match self.engine.read(task, &[Key::Header]).await.unwrap().remove(&Key::Header) {
            Some(Some(Record::Header(header))) => Some(header),
            _ => None,
        }
    }

    pub async fn gate(&self, task: &TaskId) -> Gate {
        match self.engine.read(task, &[Key::Gate]).await.unwrap().remove(&Key::Gate) {
            Some(Some(Record::Gate(gate))) => gate,
            _ => Gate::default(),
        }
    }

    /// Counts the entries of some indexes in the partition of a task.
    pub async fn index_entries(&self, task: &TaskId, indexes: &[&str]) -> u64 {
        let index_scope = IndexScope::Partition(task.partition());
        let named: Vec<_> = indexes.iter().map(|name| (index_scope, (*name).to_owned())).collect();
        self.engine.store().count_entries(&named).await.unwrap().into_iter().sum()
    }

    pub async fn step(&self, task: &TaskId, step: &str) -> Option<StepState> {
        let key = Key::Step(StepId::new(step).unwrap());
        let mut records = self.engine.read(task, std::slice::from_ref(&key)).await.unwrap();
        match records.remove(&key) {
            Some(Some(Record::Step(state))) => Some(state),
            _ => None,
        }
    }

    pub async fn output(&self, task: &TaskId, step: &str) -> Option<Value> {
        let round = self.step(task, step).await?.round;
        let key = Key::Output(StepId::new(step).unwrap(), round);
        let mut records = self.engine.read(task, std::slice::from_ref(&key)).await.unwrap();
        match records.remove(&key) {
            Some(Some(Record::Payload(Payload::Inline(value)))) => Some(value),
            _ => None,
        }
    }

    pub async fn events(&self, task: &TaskId) -> Vec<Event> {
        let scope = Scope::Task(task.clone());
        let stored = self.engine.store().read_events(&scope, 0, 500).await.unwrap();
        (0..).zip(stored).map(|(n, bytes)| decode_event(n, &bytes).unwrap().event).collect()
    }

    /// Waits until the task is in one of the states.
    pub async fn wait_for_state(&self, task: &TaskId, states: &[TaskState]) -> Header {
        let mut last = None;
        let what = format!("task {task} in {states:?}");
        wait::until(&what, async || {
            last = self.header(task).await;
            last.clone().filter(|header| states.contains(&header.state))
        })
        .await
    }

    /// Waits until the task ends, and verifies its records against its event log.
    pub async fn wait_verified(&self, task: &TaskId, state: TaskState) -> Header {
        let header = self.wait_for_state(task, &[state]).await;
        let verified = standfast_engine::queries::verify::verify(&self.engine, task).await.unwrap();
        assert_eq!(verified.faults, []);
        header
    }

    /// Executes a command as the local user.
    pub async fn execute(
        &self,
        task: &TaskId,
        command: standfast_domain::rules::Command,
    ) -> Result<bool, EngineError> {
        let done = self.engine.execute(task, command, Principal::local(), vec![]).await?;
        Ok(done.changed)
    }

    /// Shuts worker and scheduler down and waits for them.
    pub async fn shut_down(self) {
        self.shutdown.cancel();
        for running in self.services {
            running.await.unwrap();
        }
    }
}
