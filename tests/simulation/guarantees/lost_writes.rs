//! Failovers that drop every unconfirmed write, and old copies of the store that replace it.
//!
//! Histories are rewritten here, so the checks use only acknowledgements and an external ledger.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use serde_json::{Value, json};
use standfast_domain::commit::Commit;
use standfast_domain::ids::TaskId;
use standfast_domain::state::record::EffectClass;
use standfast_domain::time::Span;
use standfast_engine::ports::ScopeContents;
use standfast_worker::BuiltinHandlers;
use standfast_worker::handlers::{
    Handler, HandlerJob, HandlerReport, HandlerSuccess, InputFault, SendPermission,
};

use super::client::{Client, UNAVAILABLE};
use super::journal::{items, text};
use super::plans::ADMIN;
use super::{Installation, new_simulation, start_processes};
use crate::SeedCounts;
use crate::process::SimulatedProcess;
use crate::replica::Replica;
use crate::runner::{self, SimulationResult};
use crate::supervisor::SimulatedProcessParts;
use crate::trace::pause;
use crate::workload::{ClaimsSlot, Workload};

pub(crate) const SEEDS: SeedCounts = SeedCounts { daily: 24, long: 600 };
pub const MUST_OCCUR: [&str; 7] = [
    "failover lost writes",
    "restore lost writes",
    "hold store",
    "receipt from the log",
    "recovery finished",
    "order completed",
    "order cancelled",
];
const ORDERS: u64 = 12;
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Virtual time in which every order must end. It covers several rounds of republishing, after a
/// clock that was an hour ahead has set their deadlines.
const RUN_TIMEOUT: Duration = Duration::from_secs(90 * 60);

/// The orders that were paid, once for each payment.
type Ledger = Arc<Mutex<Vec<u64>>>;

#[derive(Default)]
struct Shop {
    installation: Arc<Installation>,
    replica: Mutex<Replica>,
    ledger: Ledger,
}

impl Workload for Shop {
    fn handlers(&self, process: &Arc<SimulatedProcess>, _: &ClaimsSlot) -> BuiltinHandlers {
        BuiltinHandlers::new([Arc::new(Pay(process.clone(), self.ledger.clone())) as _])
    }

    fn serve(&self, parts: &SimulatedProcessParts) {
        self.installation.serve(parts);
    }

    fn committed(&self, process: &SimulatedProcess, commit: &Commit) {
        for event in commit.events.iter().map(|it| String::from_utf8_lossy(it)) {
            process.world.trace.record(&process.name, format_args!("{:?} {event}", commit.scope));
            if event.contains(r#""reason":"store""#) {
                process.world.trace.count("hold store");
            }
        }
    }

    fn replica(&self) -> Option<&Mutex<Replica>> {
        Some(&self.replica)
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

struct Pay(Arc<SimulatedProcess>, Ledger);

#[async_trait]
impl Handler for Pay {
    fn name(&self) -> &str {
        "pay"
    }

    fn check(&self, _: &Value) -> Vec<InputFault> {
        Vec::new()
    }

    fn effect(&self, _: &Value) -> Result<EffectClass, String> {
        Ok(EffectClass::None)
    }

    async fn run(&self, job: HandlerJob) -> HandlerReport {
        let Self(process, ledger) = self;
        process.checkpoint_at("before intent").await;
        match job.effect.as_ref().unwrap().may_send(Duration::from_secs(2)).await {
            SendPermission::Before(_) => process.checkpoint_at("after intent").await,
            SendPermission::AlreadyConfirmed(output) => {
                let kept = HandlerSuccess { output, is_already_confirmed: true, ..<_>::default() };
                return HandlerReport::Succeeded(kept);
            }
            SendPermission::Ended(failure) => return failure.into(),
        }
        process.world.trace.record(&process.name, format_args!("{} pays {}", job.task, job.input));
        ledger.lock().unwrap().extend(job.input["order"].as_u64());
        pause(process.world.random_duration(0, 1_000)).await;
        process.checkpoint().await;
        HandlerReport::Succeeded(HandlerSuccess { output: job.input, ..<_>::default() })
    }
}

pub fn run_seed(seed: u64) -> SimulationResult {
    let mut result = runner::runtime().block_on(run(seed));
    result.faults.extend(runner::take_panics());
    result
}

async fn run(seed: u64) -> SimulationResult {
    let shop = Arc::new(Shop::default());
    let world = new_simulation(seed, shop.clone());
    let client = Client::new(world.clone(), shop.installation.clone(), Value::Null).await;
    shop.replica.lock().unwrap().confirm(&world.store).unwrap();
    start_processes(&world);
    let run = Run { shop, client, has_restores: seed.is_multiple_of(2) };
    let orders = async {
        let placed = join_all((0..ORDERS).map(|order| run.place(order)));
        let (paths, ()) = tokio::join!(biased; placed, run.lose_writes());
        join_all((0..ORDERS).zip(paths).map(|(order, path)| run.finish(order, path))).await
    };
    tokio::select! {
        biased;
        _ = Box::pin(orders) => {}
        () = run.reconcile() => {}
        () = pause(RUN_TIMEOUT) => run.require(false, "the run timed out".to_owned()),
    }
    for order in 0..ORDERS {
        let count = run.payments(order);
        run.require(count <= usize::from(!is_cancelled(order)), format!("{order} paid {count}×"));
    }
    run.shop.installation.endpoints.lock().unwrap().clear();
    world.processes.lock().unwrap().clear();
    let (lines, counts) = world.trace.take();
    let faults = std::mem::take(&mut run.client.journal().violations);
    SimulationResult {
        lines,
        counts,
        contents: std::mem::take(&mut *world.store.contents()),
        faults,
    }
}

fn is_cancelled(order: u64) -> bool {
    order.is_multiple_of(3)
}

struct Run {
    shop: Arc<Shop>,
    client: Client,
    /// Whether confirmed writes are lost too.
    has_restores: bool,
}

impl Run {
    fn require(&self, holds: bool, violation: String) {
        self.client.journal().violations.extend((!holds).then_some(violation));
    }

    fn payments(&self, order: u64) -> usize {
        self.shop.ledger.lock().unwrap().iter().filter(|it| **it == order).count()
    }

    async fn send(&self, path: &str, body: Value) -> (u16, Value) {
        loop {
            match self.client.request(ADMIN, path, "", &body).await {
                (UNAVAILABLE, _) => pause(POLL_INTERVAL).await,
                response => return response,
            }
        }
    }

    async fn submit(&self, order: u64) -> String {
        let plan = json!({ "kind": "order", "idempotency_key": format!("order-{order}"), "steps": [
            { "id": "go", "uses": "signal", "with": { "name": "go" } },
            { "id": "pay", "uses": "pay", "needs": ["go"], "effect": "irreversible",
              "with": { "order": order } },
        ] });
        let (status, task) = self.send("/v1/tasks", plan).await;
        assert!(status < 300, "{task}");
        format!("/v1/tasks/{}", text(&task["id"]))
    }

    async fn release(&self, path: &str) -> u16 {
        self.send(&format!("{path}/signals"), json!({ "name": "go", "id": "go" })).await.0
    }

    /// Submits an order, and releases or cancels it. Returns its path.
    async fn place(&self, order: u64) -> String {
        loop {
            pause(self.client.world.random_duration(0, 15_000)).await;
            let path = self.submit(order).await;
            pause(self.client.world.random_duration(0, 8_000)).await;
            let status = match is_cancelled(order) {
                true => self.send(&format!("{path}/stop"), json!({})).await.0,
                false => self.release(&path).await,
            };
            if status != 404 {
                return path;
            }
            self.require(self.has_restores, format!("{path} was acknowledged, and is lost"));
        }
    }

    /// Waits for the end. Only after a restore may a client have to repeat its requests.
    async fn finish(&self, order: u64, path: String) {
        if self.has_restores {
            self.submit(order).await;
        }
        if self.has_restores || is_cancelled(order) {
            self.release(&path).await;
        }
        loop {
            let (status, task) = self.send(&path, Value::Null).await;
            let (state, is_paid) = (text(&task["state"]), self.payments(order) > 0);
            if status != 200 || task["ended_at"].is_string() {
                self.client.world.trace.count(&format!("order {state}"));
                let expected = if is_cancelled(order) { "cancelled" } else { "completed" };
                let is_right = state == expected && is_paid != is_cancelled(order);
                return self.require(is_right, format!("{order}, paid {is_paid}: {task}"));
            }
            // While faults go on, a frozen worker could still pay after the operator has looked.
            if state == "blocked" && self.client.world.faults_ended.is_cancelled() {
                pause(POLL_INTERVAL).await;
                let seen = if self.payments(order) > 0 { "happened" } else { "not_happened" };
                for answer in [seen, "retry"] {
                    let body = json!({ "answer": answer });
                    self.send(&format!("{path}/steps/pay/answers"), body).await;
                }
            }
            pause(POLL_INTERVAL).await;
        }
    }

    async fn lose_writes(&self) {
        let (world, replica) = (&self.client.world, || self.shop.replica.lock().unwrap());
        pause(world.random_duration(2_000, 5_000)).await;
        let mut backups = Vec::new();
        for _ in 0..8 {
            backups.push(replica().contents.clone());
            replica().is_down = world.chance(150);
            pause(world.random_duration(200, 6_000)).await;
            replica().is_down = false;
            let is_restore = self.has_restores && world.chance(300);
            if is_restore {
                replica().contents = self.client.pick(&backups);
            }
            let what = if is_restore { "restore" } else { "failover" };
            world.trace.record("world", format_args!("{what}"));
            if replica().promote(&world.store) {
                world.trace.count(&format!("{what} lost writes"));
            }
        }
    }

    /// Finishes each recovery without checking anything.
    async fn reconcile(&self) {
        let trace = &self.client.world.trace;
        loop {
            pause(POLL_INTERVAL).await;
            let recovery = self.send("/v1/recovery", Value::Null).await.1;
            if recovery["active"] == true && recovery["reapplying"] == false {
                self.require(self.has_restores, format!("a failover was unsafe: {recovery}"));
                items(&recovery["sent"]).for_each(|_| trace.count("receipt from the log"));
                self.send("/v1/recovery", json!({ "finish": true, "without_log": true })).await;
                trace.count("recovery finished");
            }
        }
    }
}

/// Without a later counter in the store, a restore could undo either of them unnoticed.
#[test]
fn payments_and_cancellations_wait_for_the_counter_of_the_recovery_log() {
    fn is_counter(commit: &Commit) -> bool {
        commit.writes.iter().any(|(field, _)| field.starts_with("recovery/"))
    }
    runner::runtime().block_on(async {
        let shop = Arc::new(Shop::default());
        let world = new_simulation(1, shop.clone());
        world.faults.disable(world.trace.elapsed());
        world.faults_ended.cancel();
        let client = Client::new(world.clone(), shop.installation.clone(), Value::Null).await;
        runner::start_services(&world);
        let run = Run { shop, client, has_restores: false };
        let (cancelled, paid) = (run.submit(0).await, run.submit(1).await);
        let stop = format!("{cancelled}/stop");

        *world.commit_failure_rule.lock().unwrap() = Some(is_counter);
        assert!(run.release(&paid).await < 300);
        for _ in 0..3 {
            assert_eq!(run.client.request(ADMIN, &stop, "", &json!({})).await.0, UNAVAILABLE);
            pause(POLL_INTERVAL).await;
        }
        assert_eq!(run.payments(1), 0);

        *world.commit_failure_rule.lock().unwrap() = None;
        run.finish(0, cancelled).await;
        run.finish(1, paid).await;
        assert_eq!([run.payments(0), run.payments(1)], [0, 1]);
        assert_eq!(run.client.journal().violations, [""; 0]);
    });
}
