//! Jobs whose intended payments are known exactly, so that the oracle can count them.
//!
//! They pay single orders, deliberate pairs, monthly charges and `once` orders, directly and
//! through child and detached tasks, after failures and lost races. Operators fork, rewind, correct
//! and cancel them, and the store fails over or is restored. A restore rewrites histories, so these
//! jobs have seeds of their own, without the [journal](super::journal).

mod board;
mod books;
mod code;
mod operators;
mod program;
mod worker;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use standfast_domain::commit::{Commit, Scope};
use standfast_domain::ids::TaskId;
use standfast_domain::time::Span;
use standfast_engine::ports::ScopeContents;
use standfast_worker::BuiltinHandlers;

use self::board::Board;
use self::books::Books;
use self::program::{Program, QUEUE, is_once};
use super::client::{Client, UNAVAILABLE};
use super::journal::{items, parse, text};
use super::plans::ADMIN;
use super::{Installation, new_simulation, start_processes};
use crate::process::SimulatedProcess;
use crate::replica::Replica;
use crate::runner::SimulationResult;
use crate::supervisor::SimulatedProcessParts;
use crate::trace::pause;
use crate::workload::{ClaimsSlot, Workload};

/// One seed in this many runs these jobs.
const SEED_STEP: u64 = 7;
const JOBS: u64 = 3;
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// As for [`super::lost_writes`].
const RUN_TIMEOUT: Duration = Duration::from_secs(90 * 60);

pub fn applies_to(seed: u64) -> bool {
    seed % SEED_STEP == 3
}

#[derive(Default)]
struct Shop {
    installation: Arc<Installation>,
    /// Only if the store loses writes.
    replica: Option<Mutex<Replica>>,
    board: Mutex<Board>,
    books: Mutex<Books>,
}

impl Workload for Shop {
    fn handlers(&self, _: &Arc<SimulatedProcess>, _: &ClaimsSlot) -> BuiltinHandlers {
        BuiltinHandlers::new([])
    }

    fn serve(&self, parts: &SimulatedProcessParts) {
        self.installation.serve(parts);
    }

    fn committed(&self, process: &SimulatedProcess, commit: &Commit) {
        let (mut board, mut books) = (self.board.lock().unwrap(), self.books.lock().unwrap());
        board.apply(commit);
        let Scope::Task(id) = &commit.scope else { return };
        let Some(task) = board.tasks.get(id.as_str()) else { return };
        let trace = &process.world.trace;
        books.causes.extend(task.parent.clone().map(|parent| (id.to_string(), parent)));
        for bytes in &commit.events {
            let event = parse(bytes);
            trace.record(&process.name, format_args!("{id} {event}"));
            if event["type"] == "step_held" {
                books.check_hold(trace, task.job, &event["hold"]);
            } else if event["lineage"] == "continuation_requested" {
                books.causes.insert(text(&event["task"]).to_owned(), id.to_string());
            }
        }
    }

    fn replica(&self) -> Option<&Mutex<Replica>> {
        self.replica.as_ref()
    }

    fn compress_after(&self) -> Option<Span> {
        None
    }

    fn archive_after(&self) -> Option<Span> {
        None
    }

    fn has_schedules(&self) -> bool {
        false
    }

    fn has_intake(&self) -> bool {
        false
    }

    fn replaced(&self, _: &SimulatedProcess, _: &TaskId, _: ScopeContents, _: &ScopeContents) {}

    fn erased(&self, _: &SimulatedProcess, _: &TaskId) {}
}

pub async fn run(seed: u64) -> SimulationResult {
    let number = seed / SEED_STEP;
    let shop = Arc::new(Shop { replica: (number % 3 == 1).then(Mutex::default), ..<_>::default() });
    let world = new_simulation(seed, shop.clone());
    let client = Client::new(world.clone(), shop.installation.clone(), Value::Null).await;
    if let Some(replica) = &shop.replica {
        replica.lock().unwrap().confirm(&world.store).unwrap();
    }
    let batch = match number {
        _ if number % 20 == 12 => world.random_between(101, 160),
        _ if number % 4 == 2 => world.random_between(9, 12),
        _ => 0,
    };
    let programs = Vec::from_iter((0..JOBS).map(|job| {
        let batch = if job == 0 { batch } else { 0 };
        Program::generate(&mut world.random.lock().unwrap(), job, batch)
    }));
    let run = Run { shop, client, programs };
    for program in &run.programs {
        world.trace.record("world", format_args!("{program:?}"));
        for order in program.orders() {
            let mut books = run.books();
            let due = books.due.entry(order).or_default();
            *due = if is_once(order) { 1 } else { *due + 1 };
        }
    }
    start_processes(&world);
    tokio::select! {
        biased;
        () = Box::pin(run.run_jobs()) => {}
        () = Box::pin(worker::serve(&run)) => {}
        () = Box::pin(operators::answer_holds(&run)) => {}
        () = run.reconcile(), if run.shop.replica.is_some() => {}
        () = pause(RUN_TIMEOUT) => {
            let open = Vec::from_iter(run.board().open().map(|it| it.0.clone()));
            run.books().violations.push(format!("progress: these tasks are open: {open:?}"));
        }
    }
    if run.board().tasks.values().filter(|it| it.parent.is_some()).count() > 200 {
        world.trace.count("billing hundreds of detached tasks");
    }
    run.shop.installation.endpoints.lock().unwrap().clear();
    world.processes.lock().unwrap().clear();
    let (lines, counts) = world.trace.take();
    let mut faults = std::mem::take(&mut run.books().violations);
    faults.append(&mut run.client.journal().violations);
    let contents = std::mem::take(&mut *world.store.contents());
    SimulationResult { lines, counts, contents, faults }
}

struct Run {
    shop: Arc<Shop>,
    client: Client,
    /// By job.
    programs: Vec<Program>,
}

impl Run {
    fn board(&self) -> MutexGuard<'_, Board> {
        self.shop.board.lock().unwrap()
    }

    fn books(&self) -> MutexGuard<'_, Books> {
        self.shop.books.lock().unwrap()
    }

    /// Counts the failovers and restores so far.
    fn losses(&self) -> u64 {
        self.shop.replica.as_ref().map_or(0, |it| it.lock().unwrap().timeline.0)
    }

    async fn send(&self, path: &str, body: &Value) -> (u16, Value) {
        loop {
            match self.client.request(ADMIN, path, "", body).await {
                (UNAVAILABLE, _) => pause(POLL_INTERVAL).await,
                response => return response,
            }
        }
    }

    async fn run_jobs(&self) {
        let jobs = 0..self.programs.len();
        let lives = join_all(jobs.clone().map(|job| self.run_job(job)));
        tokio::join!(biased; lives, self.lose_writes());
        // As the runbook asks after a restore.
        join_all(jobs.map(|job| self.submit(job))).await;
        // Twice in a row, because a command whose response was lost may still take effect.
        let mut quiet = 0;
        while quiet < 2 {
            pause(POLL_INTERVAL).await;
            quiet = if self.board().open().next().is_none() { quiet + 1 } else { 0 };
        }
        self.client.world.faults_ended.cancelled().await;
        let tasks = Vec::from_iter(self.board().tasks.keys().cloned());
        for task in tasks {
            self.check(&task).await;
        }
    }

    /// Idempotent.
    async fn submit(&self, job: usize) {
        let name = format!("job-{job}");
        let plan = json!({ "kind": name, "idempotency_key": name, "function": "bill",
            "queue": QUEUE, "wait_for_handlers": true, "input": { "cents": 100 } });
        let (status, task) = self.send("/v1/tasks", &plan).await;
        assert!(status < 300, "{task}");
    }

    async fn run_job(&self, job: usize) {
        let world = &self.client.world;
        pause(world.random_duration(0, 2_000)).await;
        self.submit(job).await;
        for number in 0..world.random_between(0, 3) {
            pause(world.random_duration(0, 5_000)).await;
            operators::interfere(self, job, &format!("fork-{job}-{number}")).await;
        }
    }

    /// Verifies a task, and checks the payments of a run that it has completed.
    async fn check(&self, task: &str) {
        let (trace, path) = (&self.client.world.trace, format!("/v1/tasks/{task}"));
        let report = self.send(&format!("{path}/verify"), &Value::Null).await.1;
        self.books().require(trace, "TaskVerifies", report["ok"] == true, &report.to_string());
        let state = self
            .board()
            .tasks
            .get(task)
            .filter(|it| it.parent.is_none())
            .map(|it| (it.state.clone(), it.job));
        let Some((state, job)) = state else { return };
        self.books().require(trace, "JobDoesNotFail", state != "failed", task);
        let main = self.send(&format!("{path}/steps/main"), &Value::Null).await.1;
        if state != "completed" || main["output"]["paid"].is_null() {
            return;
        }
        let mut paid = Vec::new();
        for entry in items(&main["output"]["paid"]) {
            let Some(detached) = entry["task"].as_str() else {
                paid.push(entry.clone());
                continue;
            };
            let step = self
                .send(&format!("/v1/tasks/{detached}/steps/{}", text(&entry["step"])), &Value::Null)
                .await
                .1;
            // Only an operator's rewind cancels a detached task.
            if step["state"] == "succeeded" || !self.books().rerun.contains(&job) {
                let receipt = step["output"].pointer("/0/receipt").unwrap_or(&step["output"]);
                paid.push(
                    json!({ "order": entry["order"], "receipt": receipt, "is_detached": true }),
                );
            }
        }
        let is_whole = items(&main["output"]["paid"]).len() == self.programs[job].orders().count();
        self.books().require(trace, "RunIsWhole", is_whole, task);
        self.books().check_run(trace, task, &paid);
    }

    async fn lose_writes(&self) {
        let Some(replica) = &self.shop.replica else { return };
        let (world, mut backups) = (&self.client.world, Vec::new());
        pause(world.random_duration(2_000, 4_000)).await;
        for _ in 0..4 {
            backups.push(replica.lock().unwrap().contents.clone());
            pause(world.random_duration(200, 5_000)).await;
            let (is_restore, mut replica) = (world.chance(400), replica.lock().unwrap());
            if is_restore {
                replica.contents = self.client.pick(&backups);
            }
            let what = if is_restore { "restore" } else { "failover" };
            world.trace.record("world", format_args!("{what}"));
            if replica.promote(&world.store) {
                world.trace.count(&format!("billing {what} lost writes"));
            }
            *self.board() = Board::of(&world.store);
            let mut books = self.books();
            books.is_restored |= is_restore;
            books.intents.values_mut().for_each(|intent| intent.is_confirmed = false);
        }
    }

    async fn reconcile(&self) {
        loop {
            pause(POLL_INTERVAL).await;
            let recovery = self.send("/v1/recovery", &Value::Null).await.1;
            if recovery["active"] == true && recovery["reapplying"] == false {
                self.send("/v1/recovery", &json!({ "finish": true, "without_log": true })).await;
            }
        }
    }
}
