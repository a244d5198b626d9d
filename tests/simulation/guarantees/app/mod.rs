//! An application of durable functions whose code changes while its tasks are open.
//!
//! Its worker speaks the HTTP worker protocol, so the server knows only what the worker announces.
//! The function `bill` pays orders itself, or through child and detached tasks that run `settle`,
//! and continues as new after each page of its code.

mod code;
mod entry;
mod replay;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

pub use self::code::{Edit, FINANCE, Release};
pub use self::entry::Entry;
pub use self::worker::{WORKER, serve};
use super::actions::{self, Action};
use super::client::Client;
use super::journal::Journal;
use super::plans::Job;
use super::sessions::{verify_job, wait_until};
use crate::trace::pause;

/// The commands that make code run again, and the one that they must not reverse.
const RERUNS: [Action; 10] = [
    Action::Rewind,
    Action::Rewind,
    Action::Rewind,
    Action::Rewind,
    Action::RewindFailed,
    Action::CorrectInput,
    Action::CorrectInput,
    Action::Fork,
    Action::Stop,
    Action::StopChild,
];

/// How long operators leave replay mismatches alone after a rollback.
const ROLLBACK_WAIT: Duration = Duration::from_secs(40);

/// What the application, its payment provider and its users have observed.
#[derive(Default)]
pub struct App {
    /// Its position in [`Journal::jobs`].
    pub job: Option<usize>,
    pub entry: Option<Entry>,
    /// Whether it was started before any worker had announced it.
    pub starts_early: bool,
    pub releases: Vec<Release>,
    /// How many of the releases have been announced.
    pub announced: usize,
    /// Whether its workers name their builds. A worker without an SDK need not.
    pub has_builds: bool,
    /// Whether the first replay mismatch causes a rollback, and when it did.
    pub rolls_back: bool,
    pub rolled_back_at: Option<Duration>,
    /// When each release was last announced.
    pub seen_at: BTreeMap<usize, Duration>,
    /// The build and ID of each call that the code has sent.
    pub called: BTreeSet<(String, String)>,
    pub attempts: Vec<Attempt>,
    /// The provider's ledger.
    pub payments: Vec<Payment>,
    /// The moment of each refund, and the key of its payment.
    pub refunds: Vec<(u64, String)>,
    /// The attempts that received the receipt of an earlier payment, and that payment.
    pub reuses: Vec<(usize, usize)>,
    pub deliveries: Vec<Delivery>,
    /// The cost that each task showed, in micro-dollars, and the moment at which it was requested.
    /// A delayed rewind can still reopen the task.
    pub costs: Vec<(usize, u64, u64)>,
}

/// A claim that the worker has received.
pub struct Attempt {
    pub moment: u64,
    /// The moment before it was requested.
    pub requested: u64,
    pub task: usize,
    pub step: String,
    pub release: usize,
    pub claim: Value,
    /// Whether its function was open, and no operator had kept the call for other code.
    pub is_awaited: bool,
    /// When the server acknowledged its success.
    pub succeeded: Option<u64>,
}

/// A request that the provider has received.
pub struct Payment {
    pub moment: u64,
    pub attempt: usize,
    pub key: String,
    /// Its `order` and `cents`.
    pub request: Value,
    /// False if the provider recognised its idempotency key.
    pub is_executed: bool,
}

/// A signal's payload that has reached the code.
pub struct Delivery {
    pub moment: u64,
    pub task: usize,
    pub step: String,
    pub cents: Value,
}

/// Returns the entry point of a seed that runs the application beside its plans.
pub fn entry_of(seed: u64) -> Option<Entry> {
    let index = usize::try_from(seed / 4).unwrap() % Entry::ALL.len();
    [1, 2].contains(&(seed % 4)).then_some(Entry::ALL[index])
}

/// Starts the application, and then deploys code and sends commands until its tasks end.
pub async fn run(client: &Client, entry: Entry, seed: u64) {
    let world = &client.world;
    let (job, is_early) = (client.journal().jobs.len(), world.chance(350));
    let has_other_steps = entry == Entry::Plan && world.chance(500);
    let first = Release::generate(&mut world.random.lock().unwrap(), !has_other_steps);
    let plan = entry.plan(client, job, is_early, has_other_steps);
    {
        let mut journal = client.journal();
        journal.jobs.push(Job { plan: plan.clone(), ..Job::default() });
        let (job, entry, has_builds) = (Some(job), Some(entry), world.chance(700));
        journal.app = App { job, entry, starts_early: is_early, has_builds, ..App::default() };
        journal.app.rolls_back = has_builds && seed % 16 == 2;
    }
    if !is_early {
        deploy(client, first.clone()).await;
    }
    let started = entry.start(client, job, &plan).await;
    if is_early {
        deploy(client, first).await;
    }
    let Some(root) = started else { return };
    let has_ended = |journal: &Journal| !journal.has_open_tasks(job);
    let commands = async {
        for _ in 0..world.random_between(0, 3) {
            signal(client, root).await;
        }
        for _ in 0..world.random_between(2, 5) {
            match world.chance(350) {
                true => wait_until(client, has_ended).await,
                false => pause(world.random_duration(0, 4_000)).await,
            }
            interfere(client, job).await;
        }
    };
    tokio::join!(biased; commands, entry.finish(client));
    wait_until(client, has_ended).await;
    for task in verify_job(client, job).await {
        let url = client.url(task, "");
        let moment = client.world.trace.record("oracle", format_args!("reads the cost of {url}"));
        let (_, view) = client.request(super::plans::ADMIN, &url, "", &Value::Null).await;
        let cost = view["cost_usd_micros"].as_u64();
        client.journal().app.costs.extend(cost.map(|cost| (task, cost, moment)));
    }
}

async fn interfere(client: &Client, job: usize) {
    let world = &client.world;
    while world.chance(450) {
        let releases = client.journal().app.releases.clone();
        let (edit, release) = Release::edit(&releases, &mut world.random.lock().unwrap());
        world.trace.count(&format!("edit {edit:?}"));
        deploy(client, release).await;
    }
    if world.chance(300) {
        let generation = {
            let journal = client.journal();
            let own = journal.tasks.iter().filter(|it| it.job == job && it.parent.is_none());
            client.pick_any(own.map(|task| task.index))
        };
        signal(client, generation.expect("the job has started")).await;
    }
    match world.chance(650) {
        true => actions::perform_one_of(client, job, &RERUNS).await,
        false => actions::perform_any(client, job).await,
    }
}

/// Returns true while operators expect a rollback to resolve a task's replay mismatch.
pub fn awaits_rollback(client: &Client, task: usize) -> bool {
    let (now, mut journal) = (client.world.trace.elapsed(), client.journal());
    let mut steps = journal.tasks[task].records("step/");
    let build = steps.find_map(|(_, it)| it["function"]["build"].as_str().map(str::to_owned));
    drop(steps);
    let app = &mut journal.app;
    if app.rolls_back
        && app.rolled_back_at.is_none()
        && let Some(release) = app.releases.iter().find(|it| Some(it.build()) == build).cloned()
    {
        app.releases.push(release);
        app.rolled_back_at = Some(now);
    }
    app.rolled_back_at.is_some_and(|at| now < at + ROLLBACK_WAIT)
}

async fn deploy(client: &Client, release: Release) {
    client.world.trace.record("deploy", format_args!("{release:?}"));
    client.journal().app.releases.push(release);
    wait_until(client, |journal| journal.app.announced == journal.app.releases.len()).await;
}

async fn signal(client: &Client, task: usize) {
    let body = json!({ "name": "go", "payload": client.new_values() });
    client.send(client.begin(task, "signals", body)).await;
}
