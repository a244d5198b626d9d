//! Combines every command and step type, and checks the product's guarantees.
//!
//! Users with their own tokens call the HTTP routers of the API processes. The [`journal`] records
//! what they, the handlers and the external system observe, and the [`oracle`] checks it. Some
//! seeds run the jobs of [`billing`] instead, whose oracle counts payments.

mod actions;
mod agents;
mod answers;
mod app;
mod archives;
mod billing;
mod client;
pub mod coverage;
mod function;
mod handlers;
pub mod journal;
pub mod lost_writes;
mod mail;
pub mod once;
mod oracle;
mod plans;
mod sessions;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::OptionFuture;
use standfast_domain::commit::Commit;
use standfast_domain::ids::TaskId;
use standfast_domain::time::Span;
use standfast_engine::ports::ScopeContents;
use standfast_worker::BuiltinHandlers;

use self::app::Entry;
use self::client::{Client, Endpoint};
use self::journal::Journal;
use crate::SeedCounts;
use crate::external_system::ExternalSystem;
use crate::faults::FaultInjection;
use crate::process::SimulatedProcess;
use crate::random::SimulationRng;
use crate::runner::{self, SimulationResult};
use crate::state::Simulation;
use crate::supervisor::{self, SimulatedProcessParts, SimulatedRole};
use crate::trace::pause;
use crate::workload::{ClaimsSlot, Workload};

/// Seeds of a daily run and of a long run.
pub(crate) const SEEDS: SeedCounts = SeedCounts { daily: 60, long: 2_000 };
/// Virtual time in which every task must end. It covers several rounds of republishing.
const RUN_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The state that processes share with the clients.
#[derive(Default)]
pub struct Installation {
    journal: Arc<Mutex<Journal>>,
    mail: Mutex<Journal>,
    endpoints: Mutex<Vec<Endpoint>>,
    has_archives: bool,
    compresses: bool,
    /// How the application is started, if this run has one.
    entry: Option<Entry>,
}

impl Installation {
    fn journals(&self) -> impl Iterator<Item = std::sync::MutexGuard<'_, Journal>> {
        [&*self.journal, &self.mail].into_iter().map(|it| it.lock().unwrap())
    }
}

impl Workload for Installation {
    fn handlers(&self, process: &Arc<SimulatedProcess>, claims: &ClaimsSlot) -> BuiltinHandlers {
        handlers::all(process, claims, &self.journal)
    }

    fn serve(&self, parts: &SimulatedProcessParts) {
        self.endpoints.lock().unwrap().push(Endpoint::new(parts));
    }

    fn committed(&self, process: &SimulatedProcess, commit: &Commit) {
        for mut journal in self.journals() {
            journal.check_archived_commit(process, commit);
            journal.record_commit(process, commit);
        }
        mail::check_overlap(&mut self.mail.lock().unwrap());
    }

    fn compress_after(&self) -> Option<Span> {
        self.compresses.then_some(Span::from_secs(1))
    }

    fn archive_after(&self) -> Option<Span> {
        self.has_archives.then_some(Span::from_secs(1))
    }

    fn has_schedules(&self) -> bool {
        self.entry == Some(Entry::Schedule)
    }

    fn has_intake(&self) -> bool {
        matches!(self.entry, Some(Entry::Amqp | Entry::Trigger))
    }

    fn replaced(
        &self,
        process: &SimulatedProcess,
        task: &TaskId,
        before: ScopeContents,
        after: &ScopeContents,
    ) {
        let own = self.journals().find(|it| it.find(task.as_str()).is_some());
        own.expect("it was submitted").record_replacement(process, task.as_str(), before, after);
    }

    fn erased(&self, process: &SimulatedProcess, task: &TaskId) {
        self.journals().for_each(|mut it| it.record_erasure(process, task.as_str()));
    }
}

pub fn run_seed(seed: u64) -> SimulationResult {
    let mut result = match billing::applies_to(seed) {
        true => runner::runtime().block_on(billing::run(seed)),
        false => runner::runtime().block_on(run(seed)),
    };
    result.faults.extend(runner::take_panics());
    result
}

async fn run(seed: u64) -> SimulationResult {
    let (has_archives, entry) = (archives::applies_to(seed), app::entry_of(seed));
    let compresses = archives::compresses(seed);
    let installation =
        Arc::new(Installation { has_archives, compresses, entry, ..Installation::default() });
    installation.journal.lock().unwrap().has_agents = agents::applies_to(seed);
    installation.mail.lock().unwrap().is_mail = true;
    let world = new_simulation(seed, installation.clone());
    let data = plans::sample_data(seed);
    let client = Client::new(world.clone(), installation.clone(), data.clone()).await;
    start_processes(&world);
    let application = OptionFuture::from(entry.map(|entry| app::run(&client, entry, seed)));
    let mail =
        OptionFuture::from(mail::applies_to(seed).then(|| Box::pin(mail::run(&client, seed))));
    let jobs = async { tokio::join!(biased; sessions::run(&client, seed), application, mail) };
    let users = async {
        tokio::select! {
            biased;
            _ = jobs => {}
            () = app::serve(&client), if entry.is_some() => {}
            () = agents::run(&client), if agents::applies_to(seed) => {}
            _ = async { tokio::join!(biased; answers::run(&client), answers::run(&client)) } => {}
        }
    };
    let timed_out = tokio::time::timeout(RUN_TIMEOUT, Box::pin(users)).await.is_err();
    let journal = std::mem::take(&mut *client.journal());
    let mut faults = oracle::check(&journal, &world, &data);
    let mail = std::mem::take(&mut *client.mail());
    faults.extend(mail.violations);
    if timed_out {
        let open = journal.tasks.iter().chain(&mail.tasks).filter(|task| task.is_open());
        let open: Vec<&str> = open.map(|task| task.id.as_str()).collect();
        faults.push(format!("progress: the run timed out with these tasks open: {open:?}"));
    }
    coverage::count(&journal, &world.trace);
    // Both lists refer back to the simulation, which would otherwise never be freed.
    installation.endpoints.lock().unwrap().clear();
    world.processes.lock().unwrap().clear();
    let (lines, counts) = world.trace.take();
    let contents = std::mem::take(&mut *world.store.contents());
    SimulationResult { lines, counts, contents, faults }
}

fn new_simulation(seed: u64, workload: Arc<dyn Workload>) -> Arc<Simulation> {
    let mut random = SimulationRng::new(seed);
    let faults = match random.chance(500) {
        true => FaultInjection::generate(&mut random),
        false => FaultInjection::none(),
    };
    let external = ExternalSystem::failing(*random.pick(&[0, 0, 150, 400]));
    let claim_length = Span::from_secs(random.between(5, 10));
    Simulation::with_parts(random, faults, external, claim_length, Some(workload))
}

fn start_processes(world: &Arc<Simulation>) {
    if world.chance(100) {
        runner::start_embedded(world);
    } else {
        runner::start_services(world);
        if world.chance(500) {
            runner::start(world, SimulatedRole::Api, "api2");
        }
        if world.chance(300) {
            runner::start(world, SimulatedRole::Scheduler, "s2");
        }
    }
    tokio::spawn(supervisor::inject_environment_faults(world.clone()));
    let world = world.clone();
    tokio::spawn(async move {
        pause(world.random_duration(5_000, 40_000)).await;
        world.faults.disable(world.trace.elapsed());
        world.faults_ended.cancel();
    });
}
