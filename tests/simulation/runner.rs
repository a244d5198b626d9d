//! Runs one seed, from starting the processes to checking the result.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use standfast_domain::commit::{IndexScope, Scope};
use standfast_domain::ids::TaskId;
use standfast_domain::state::invariants::Records;
use standfast_engine::queries::verify::verify;
use standfast_stores::memory::MemoryStoreContents;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::clients;
use crate::families;
use crate::oracle::TaskOracle;
use crate::plans::{self, GeneratedSubmission};
use crate::process::SimulatedProcess;
use crate::records;
use crate::state::{Simulation, SimulationSnapshot};
use crate::supervisor::{self, SimulatedRole};
use crate::trace::pause;

/// How long after the last fault everything must have come to its end: longer than the longest
/// chain of retries, take-overs and sweeps that plans and product allow.
const SETTLED_WITHIN: Duration = Duration::from_secs(45 * 60);
/// How long the world goes on when everything has ended: time for a late receipt, and for a
/// person to tell what became of an effect.
const AFTERWARDS: Duration = Duration::from_secs(60);
/// How long the removal of what was kept long enough may take.
const REMOVED_WITHIN: Duration = Duration::from_secs(10 * 60);
/// Longer than plans keep their tasks.
const RETENTION_MILLIS: i64 = 31 * 24 * 60 * 60 * 1_000;

/// What became of one world.
pub struct SimulationResult {
    pub lines: Vec<String>,
    pub counts: BTreeMap<String, u64>,
    /// All that was stored when everything had ended.
    pub contents: MemoryStoreContents,
    /// What was promised and not kept.
    pub faults: Vec<String>,
}

thread_local! {
    /// The panics of the seed that this thread runs. The runtime catches a task's panic, so nothing
    /// else would report it.
    static PANICS: RefCell<Arc<Mutex<Vec<String>>>> = RefCell::default();
}

pub fn record_panic(message: String) {
    PANICS.with_borrow(|panics| panics.lock().unwrap().push(message));
}

pub fn take_panics() -> Vec<String> {
    PANICS.with_borrow(|panics| std::mem::take(&mut *panics.lock().unwrap()))
}

/// Makes a runtime whose time is virtual.
pub fn runtime() -> Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let builder = builder.enable_time().start_paused(true);
    let panics = PANICS.with_borrow(Arc::clone);
    builder.on_thread_start(move || PANICS.set(panics.clone()));
    builder.build().expect("a runtime without I/O starts")
}

/// Lives through one seed.
pub fn run_seed(seed: u64) -> SimulationResult {
    let runtime = runtime();
    let mut life = runtime.block_on(run_simulation(seed));
    drop(runtime);
    life.faults.extend(take_panics());
    life
}

async fn run_simulation(seed: u64) -> SimulationResult {
    let world = Simulation::new(seed);
    let trouble = world.random_duration(15_000, 90_000);
    let drawn = plans::generate_submissions(&mut world.random.lock().unwrap().fork(), trouble);
    for GeneratedSubmission { key, plan, .. } in &drawn {
        world.trace.record("world", format_args!("{key}: {plan}"));
    }
    start_processes(&world);
    tokio::spawn(supervisor::inject_environment_faults(world.clone()));
    tokio::spawn(clients::run_operator(world.clone()));
    let clients: Vec<JoinHandle<()>> = drawn
        .iter()
        .map(|drawn| tokio::spawn(clients::run_client(world.clone(), drawn.clone())))
        .collect();
    pause(trouble).await;
    world.trace.record("world", format_args!("calm"));
    world.faults.disable(world.trace.elapsed());
    world.faults_ended.cancel();
    let mut faults = Vec::new();
    if !wait_for_all_tasks(&world, clients, &mut faults).await {
        faults.push(format!("not everything had ended {SETTLED_WITHIN:?} after the last fault"));
    }
    pause(AFTERWARDS).await;
    let snapshot = world.snapshot();
    check_result(&world, &drawn, &snapshot, &mut faults).await;
    if faults.is_empty() {
        check_retention(&world, &mut faults).await;
    }
    world.finished.cancel();
    let (lines, counts) = world.trace.take();
    SimulationResult { lines, counts, contents: snapshot.contents, faults }
}

/// Starts the processes: the embedded mode's one, or some of each kind.
fn start_processes(world: &Arc<Simulation>) {
    if world.chance(250) {
        world.trace.count("installation embedded");
        return start_embedded(world);
    }
    world.trace.count("installation of services");
    start_services(world);
    if world.chance(600) {
        start(world, SimulatedRole::Scheduler, "s2");
    }
    if world.chance(500) {
        start(world, SimulatedRole::Worker(vec!["b", "default"]), "w3");
    }
}

/// Starts the one process of an installation that is embedded.
pub fn start_embedded(world: &Arc<Simulation>) {
    start(world, SimulatedRole::Whole, "whole");
}

/// Starts the fewest processes of an installation of services in which one can follow another.
pub fn start_services(world: &Arc<Simulation>) {
    start(world, SimulatedRole::Api, "api");
    start(world, SimulatedRole::Scheduler, "s1");
    start(world, SimulatedRole::Worker(vec!["default", "b"]), "w1");
    start(world, SimulatedRole::Worker(vec!["default"]), "w2");
}

pub fn start(world: &Arc<Simulation>, role: SimulatedRole, name: &'static str) {
    tokio::spawn(supervisor::supervise(world.clone(), role, name));
}

async fn wait_for_all_tasks(
    world: &Simulation,
    clients: Vec<JoinHandle<()>>,
    faults: &mut Vec<String>,
) -> bool {
    let until = world.trace.elapsed() + SETTLED_WITHIN;
    while world.trace.elapsed() < until {
        pause(Duration::from_secs(1)).await;
        let asked = clients.iter().all(JoinHandle::is_finished);
        if asked && records::has_only_ended_tasks(&world.store.contents()) {
            for client in clients {
                if let Err(error) = client.await {
                    faults.push(format!("a client: {error}"));
                }
            }
            return true;
        }
    }
    false
}

async fn check_result(
    world: &Arc<Simulation>,
    drawn: &[GeneratedSubmission],
    snapshot: &SimulationSnapshot,
    faults: &mut Vec<String>,
) {
    let checker = SimulatedProcess::new(world, "check".to_owned(), false);
    let queues = world.queues.lock().unwrap().clone();
    let engine = supervisor::engine(&checker, queues);
    let told = world.client_views.lock().unwrap().clone();
    let mut all: BTreeMap<TaskId, Records> = BTreeMap::new();
    for drawn in drawn {
        let Some((task, told)) = told.get(&drawn.key) else {
            faults.push(format!("{} was never acknowledged", drawn.key));
            continue;
        };
        let found = records::records(&snapshot.contents, task, faults);
        faults.extend(records::invariant_faults(task, &found));
        let settlement = engine.settlement(task).await;
        let mut case = TaskOracle::new(world, drawn, task, told, &found, snapshot);
        case.check();
        if let Some(planned) = world.stops.lock().unwrap().planned(task) {
            match settlement {
                Ok(settlement) => case.settlement_matches_plan(&planned, &settlement),
                Err(error) => case.fault(format!("its settlement: {error}")),
            }
        }
        match engine.task_result(task).await {
            Ok(result) => case.result(&result),
            Err(error) => case.fault(format!("its result: {error}")),
        }
        faults.append(&mut case.faults);
        match verify(&engine, task).await {
            Ok(verified) => {
                let found = verified.faults.iter();
                faults.extend(found.map(|fault| format!("verify {task}: {fault}")));
            }
            Err(error) => faults.push(format!("verify {task}: {error}")),
        }
        all.insert(task.clone(), found);
    }
    families::check_children(world, &engine, snapshot, &mut all, faults).await;
    faults.extend(records::index_faults(&snapshot.contents, &all));
    faults.append(&mut world.stops.lock().unwrap().faults);
}

/// Lets the time of retention pass: nothing of any task may be left.
async fn check_retention(world: &Simulation, faults: &mut Vec<String>) {
    world.faults.shift_clock(world.trace.elapsed(), RETENTION_MILLIS);
    let until = world.trace.elapsed() + REMOVED_WITHIN;
    let left = || {
        let contents = world.store.contents();
        let of_tasks = |scope: &&Scope| matches!(scope, Scope::Task(_));
        let scopes = contents.records.keys().chain(contents.events.keys());
        let records = scopes.filter(of_tasks).count();
        let entries =
            contents.indexes.iter().filter(|(home, _)| **home != IndexScope::Installation);
        records + entries.map(|(_, indexes)| indexes.len()).sum::<usize>()
    };
    while left() > 0 {
        if world.trace.elapsed() > until {
            faults.push(format!("{} things of removed tasks are left", left()));
            return;
        }
        pause(Duration::from_secs(1)).await;
    }
    world.trace.count("retention passed");
}
