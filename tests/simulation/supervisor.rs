//! Starts, freezes, kills, shuts down and restarts simulated processes.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::ids::{Queue, WorkerId};
use standfast_engine::commands::submission::RETENTION_DEFAULT;
use standfast_engine::dispatch::claims::ClaimService;
use standfast_engine::dispatch::registry::WorkerRegistry;
use standfast_engine::installation::tokens::TokenService;
use standfast_engine::{Engine, EngineError};
use standfast_scheduler::{
    Intake, Scheduler, Schedules, end_all_claims, forget_schedulers, publish_ready,
};
use standfast_worker::handlers::Handler;
use standfast_worker::{BuiltinHandlers, EnvironmentSecrets, WorkerService};
use tokio_util::sync::CancellationToken;

use crate::broker::{SimulatedBroker, purge};
use crate::faults::InjectedFault;
use crate::handlers::{ScriptedHandler, VirtualAttemptFiles};
use crate::process::{ProcessClock, SimulatedProcess};
use crate::state::Simulation;
use crate::store::SimulatedStore;
use crate::trace::pause;

/// How long a process that was told to end may take before it is killed.
const SHUTDOWN_MAX: Duration = Duration::from_secs(60);

/// What a process is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SimulatedRole {
    Api,
    Worker(Vec<&'static str>),
    Scheduler,
    /// All in one process, with the queues within it: the embedded mode.
    Whole,
}

/// A process that runs.
struct RunningProcess {
    process: Arc<SimulatedProcess>,
    shutdown: CancellationToken,
    force_shutdown: CancellationToken,
    ended: CancellationToken,
}

/// What the roles are made of.
pub struct SimulatedProcessParts {
    pub process: Arc<SimulatedProcess>,
    pub engine: Engine,
    pub claims: Arc<ClaimService>,
    pub registry: Arc<WorkerRegistry>,
    pub handlers: BuiltinHandlers,
}

impl SimulatedProcessParts {
    fn new(process: &Arc<SimulatedProcess>, queues: InProcessBroker) -> Self {
        let engine = engine(process, queues);
        let play = Arc::new(ScriptedHandler::new(process));
        let claims_slot = Arc::new(OnceLock::new());
        let handlers = match &process.world.workload {
            Some(workload) => workload.handlers(process, &claims_slot),
            None => BuiltinHandlers::new([play.clone() as Arc<dyn Handler>]),
        };
        let registry = Arc::new(WorkerRegistry::new(engine.clone()));
        let blobs = process.world.blobs.clone();
        let known = Arc::new(handlers.clone());
        let claims = Arc::new(ClaimService::new(engine.clone(), blobs, known, registry.clone()));
        play.connect_claims(&claims);
        claims_slot.get_or_init(|| Arc::downgrade(&claims));
        Self { process: process.clone(), engine, claims, registry, handlers }
    }

    /// Makes this process reachable for clients.
    fn serve(&self) {
        match &self.process.world.workload {
            Some(workload) => workload.serve(self),
            None => *self.process.world.api.lock().unwrap() = Some(self.engine.clone()),
        }
    }

    fn id(&self) -> WorkerId {
        WorkerId::new(self.process.name.clone()).unwrap()
    }

    fn worker(&self, queues: &[&str]) -> WorkerService {
        let world = &self.process.world;
        let settings = standfast_worker::WorkerSettings {
            worker: self.id(),
            queues: queues.iter().map(|name| Queue::new(*name).unwrap()).collect(),
            concurrency: u16::try_from(world.random_between(1, 4)).unwrap(),
            chained_steps_max: u32::try_from(world.random_between(0, 3)).unwrap(),
            grace: world.random_duration(0, 5_000),
            claim_length: world.claim_length,
            attempts: "/standfast-simulates-and-has-no-folder".into(),
            secrets: Arc::new(EnvironmentSecrets::default()),
        };
        let nowhere =
            VirtualAttemptFiles { process: self.process.clone(), blobs: world.blobs.clone() };
        WorkerService::new(
            settings,
            self.claims.clone(),
            self.registry.clone(),
            self.handlers.clone(),
        )
        .with_directories(Arc::new(nowhere))
    }

    async fn run_scheduler(&self, shutdown: CancellationToken) {
        let world = &self.process.world;
        let settings = standfast_scheduler::SchedulerSettings {
            claim_length: world.claim_length,
            timers_every: world.random_duration(500, 2_000),
            archive_after: world.workload.as_ref().and_then(|workload| workload.archive_after()),
            compress_after: world.workload.as_ref().and_then(|workload| workload.compress_after()),
            ..standfast_scheduler::SchedulerSettings::new(self.id())
        };
        let mut scheduler = Scheduler::new(self.engine.clone(), world.blobs.clone(), settings);
        let tokens = Arc::new(TokenService::new(self.engine.clone()));
        let (handlers, retention) = (Arc::new(self.handlers.clone()), RETENTION_DEFAULT);
        if world.workload.as_ref().is_some_and(|workload| workload.has_schedules()) {
            let (tokens, handlers) = (tokens.clone(), handlers.clone());
            scheduler = scheduler.with_schedules(Schedules { tokens, handlers, retention });
        }
        if world.workload.as_ref().is_some_and(|workload| workload.has_intake()) {
            let (engine, registry) = (self.engine.clone(), self.registry.clone());
            let (ungranted, gauges) = (None, Arc::default());
            let intake =
                Intake { engine, tokens, registry, handlers, retention, ungranted, gauges };
            tokio::spawn(intake.run(shutdown.clone()));
        }
        scheduler.run(shutdown).await;
    }
}

/// Starts an engine over a process's ports.
pub fn engine(process: &Arc<SimulatedProcess>, queues: InProcessBroker) -> Engine {
    let engine = Engine::start(
        Arc::new(SimulatedStore(process.clone())),
        Arc::new(SimulatedBroker::new(process.clone(), queues)),
        Arc::new(ProcessClock(process.clone())),
        Arc::new(ProcessClock(process.clone())),
    );
    engine.start_notifications();
    engine
}

/// Gives the handlers of a process.
pub fn handlers(process: &Arc<SimulatedProcess>) -> BuiltinHandlers {
    BuiltinHandlers::new([Arc::new(ScriptedHandler::new(process)) as Arc<dyn Handler>])
}

fn start_process(world: &Arc<Simulation>, role: &SimulatedRole, name: String) -> RunningProcess {
    let whole = *role == SimulatedRole::Whole;
    let process = SimulatedProcess::new(world, name, whole);
    world.processes.lock().unwrap().insert(process.name.clone(), process.clone());
    world.trace.record(&process.name, format_args!("begins as {role:?}"));
    let queues = if whole {
        let fresh = InProcessBroker::new();
        *world.queues.lock().unwrap() = fresh.clone();
        fresh
    } else {
        world.queues.lock().unwrap().clone()
    };
    let parts = SimulatedProcessParts::new(&process, queues);
    let (shutdown, hurry) = (CancellationToken::new(), CancellationToken::new());
    let ended = CancellationToken::new();
    let running = RunningProcess { process, shutdown, force_shutdown: hurry, ended };
    let (shutdown, hurry) = (running.shutdown.clone(), running.force_shutdown.clone());
    let ended = running.ended.clone();
    let role = role.clone();
    tokio::spawn(async move {
        if parts.engine.store().replication().is_some() {
            parts.engine.start_recovery_log(&parts.process.world.blobs).await;
        }
        let why = match role {
            SimulatedRole::Api => {
                parts.serve();
                std::future::pending().await
            }
            SimulatedRole::Worker(queues) => {
                let worker = parts.worker(&queues);
                worker.run(shutdown, hurry).await.err().map(|error| error.to_string())
            }
            SimulatedRole::Scheduler => {
                parts.run_scheduler(shutdown).await;
                None
            }
            SimulatedRole::Whole => run_embedded(&parts, shutdown, hurry).await,
        };
        parts.process.checkpoint().await;
        let why = why.unwrap_or_else(|| "as it was told".to_owned());
        parts.process.world.trace.record(&parts.process.name, format_args!("ends: {why}"));
        ended.cancel();
    });
    running
}

/// Does what the embedded mode does at its start, then works. Gives why it could not begin.
async fn run_embedded(
    parts: &SimulatedProcessParts,
    shutdown: CancellationToken,
    hurry: CancellationToken,
) -> Option<String> {
    let begun: Result<(), EngineError> = async {
        end_all_claims(&parts.engine).await?;
        forget_schedulers(&parts.engine).await?;
        publish_ready(&parts.engine).await?;
        Ok(())
    }
    .await;
    if let Err(error) = begun {
        return Some(error.to_string());
    }
    parts.serve();
    let worker = parts.worker(&["default"]).following_queues();
    let work = async {
        let worked = worker.run(shutdown.clone(), hurry).await;
        shutdown.cancel(); // one of the two alone is no installation
        worked
    };
    let (worked, ()) = tokio::join!(work, parts.run_scheduler(shutdown.clone()));
    worked.err().map(|error| error.to_string())
}

/// Keeps one process of a role running until the world is over, and lets befall it what does.
pub async fn supervise(world: Arc<Simulation>, role: SimulatedRole, name: &'static str) {
    for generation in 1.. {
        let running = start_process(&world, &role, format!("{name}.{generation}"));
        while !running.ended.is_cancelled() && !running.process.is_down() {
            let wait = world.random_duration(1_000, 30_000);
            tokio::select! {
                biased;
                () = running.ended.cancelled() => {}
                () = running.process.wait_until_down() => {}
                () = world.finished.cancelled() => {
                    running.process.kill();
                    return;
                }
                () = pause(wait) => inject_process_fault(&world, &role, &running).await,
            }
        }
        running.process.kill(); // what of it still runs has ended with it
        if role == SimulatedRole::Api || role == SimulatedRole::Whole {
            *world.api.lock().unwrap() = None;
        }
        let rest = world.random_duration(10, 10_000);
        tokio::select! {
            biased;
            () = world.faults_ended.cancelled() => pause(Duration::from_millis(10)).await,
            () = pause(rest) => {}
        }
    }
}

async fn inject_process_fault(world: &Simulation, role: &SimulatedRole, running: &RunningProcess) {
    let kinds = [
        InjectedFault::Killed,
        InjectedFault::Stopped,
        InjectedFault::Suspended,
        InjectedFault::ShutDown,
        InjectedFault::CutOff,
    ];
    let kinds = world.faults.enabled_among(&kinds);
    if kinds.is_empty() || world.faults.is_disabled() {
        return;
    }
    let fault = *world.random.lock().unwrap().pick(&kinds);
    let process = &running.process;
    match fault {
        InjectedFault::Killed => process.kill(),
        InjectedFault::Stopped | InjectedFault::Suspended => {
            process.freeze(fault == InjectedFault::Suspended);
            world.trace.record(&process.name, format_args!("{fault:?}"));
            let span = world.random_duration(100, 60_000);
            tokio::select! {
                biased;
                () = world.faults_ended.cancelled() => {}
                () = pause(span) => {}
            }
            if !world.faults.is_disabled() && world.chance(150) {
                process.kill();
            } else {
                world.trace.record(&process.name, format_args!("goes on"));
                process.resume();
            }
        }
        InjectedFault::ShutDown => {
            if *role == SimulatedRole::Api {
                return; // ends without a word, like one that is killed
            }
            running.shutdown.cancel();
            if world.chance(300) {
                running.force_shutdown.cancel();
            }
            world.trace.record(&process.name, format_args!("{fault:?}"));
            tokio::select! {
                biased;
                () = running.ended.cancelled() => {}
                () = pause(SHUTDOWN_MAX) => process.kill(),
            }
        }
        InjectedFault::CutOff => {
            process.cut_off(world.trace.elapsed() + world.random_duration(100, 40_000))
        }
        other => panic!("{other:?} befalls no process"),
    }
    world.trace.count(&fault.name());
    world.trace.record(&process.name, format_args!("{fault:?} done"));
}

/// Lets befall the store, the broker and the clock what does, until the calm.
pub async fn inject_environment_faults(world: Arc<Simulation>) {
    let kinds = world.faults.enabled_among(&[
        InjectedFault::StoreDown,
        InjectedFault::LongOutage,
        InjectedFault::ReadOnly,
        InjectedFault::BrokerDown,
        InjectedFault::Purged,
        InjectedFault::ClockForward,
        InjectedFault::ClockBack,
    ]);
    while !kinds.is_empty() {
        let wait = world.random_duration(1_000, 30_000);
        pause(wait).await;
        if world.faults.is_disabled() {
            return;
        }
        let fault = *world.random.lock().unwrap().pick(&kinds);
        let now = world.trace.elapsed();
        let until = now + world.random_duration(200, 15_000);
        match fault {
            InjectedFault::Purged => {
                let queues = world.queues.lock().unwrap().clone();
                for name in ["default", "b"] {
                    let taken = purge(&queues, &Queue::new(name).unwrap()).await;
                    world.trace.record("world", format_args!("purged {name} of {taken}"));
                }
            }
            InjectedFault::ClockForward => {
                let most = if world.chance(200) { 3_600_000 } else { 60_000 };
                let millis = world.random_between(1, most);
                world.faults.shift_clock(now, i64::try_from(millis).unwrap());
            }
            InjectedFault::ClockBack => {
                let millis = world.random_between(1, 60_000);
                world.faults.shift_clock(now, -i64::try_from(millis).unwrap());
            }
            InjectedFault::LongOutage => {
                let claim = world.claim_length.0;
                let until = now + world.random_duration(claim * 5 / 4, claim * 3);
                world.faults.begin_lasting(fault, now, until);
            }
            lasting => world.faults.begin_lasting(lasting, now, until),
        }
        world.trace.count(&fault.name());
        world.trace.record("world", format_args!("{fault:?}"));
    }
}
