//! Tasks that race for `once` keys, among cancellations, undos, purges, failovers and restores.
//!
//! The oracle is the provider's ledger: no order is ever paid twice without an undo in between.

use std::collections::BTreeSet;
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
    Handler, HandlerFailure, HandlerFailureClass, HandlerJob, HandlerReport, HandlerSuccess,
    InputFault, SendOutcome, SendPermission,
};

use super::client::{Client, UNAVAILABLE};
use super::journal::text;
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
pub const MUST_OCCUR: [&str; 8] = [
    "hold once_wait",
    "hold once_conflict",
    "receipt of another task",
    "resent under another task's key",
    "paid again after an undo",
    "task purged",
    "failover lost writes",
    "restore lost writes",
];
const ORDERS: u64 = 5;
const TASKS: u64 = 4 * ORDERS;
/// Its tasks make the same request, and nobody interferes. Without a restore, none may be held.
const PLAIN_ORDER: u64 = 0;
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// As for [`super::lost_writes`].
const RUN_TIMEOUT: Duration = Duration::from_secs(90 * 60);

struct Payment {
    request: Value,
    /// Its idempotency key, which is also its receipt.
    key: String,
    is_undone: bool,
}

#[derive(Default)]
struct Provider {
    payments: Vec<Payment>,
    violations: Vec<String>,
}

#[derive(Default)]
struct Shop {
    installation: Arc<Installation>,
    replica: Mutex<Replica>,
    provider: Arc<Mutex<Provider>>,
}

impl Workload for Shop {
    fn handlers(&self, process: &Arc<SimulatedProcess>, _: &ClaimsSlot) -> BuiltinHandlers {
        BuiltinHandlers::new(["pay", "void"].map(|name| {
            let (process, provider) = (process.clone(), self.provider.clone());
            Arc::new(Sender { name, process, provider }) as Arc<dyn Handler>
        }))
    }

    fn serve(&self, parts: &SimulatedProcessParts) {
        self.installation.serve(parts);
    }

    fn committed(&self, process: &SimulatedProcess, commit: &Commit) {
        let trace = &process.world.trace;
        for event in commit.events.iter().map(|it| String::from_utf8_lossy(it)) {
            trace.record(&process.name, format_args!("{:?} {event}", commit.scope));
            for reason in ["once_wait", "once_conflict"].iter().filter(|it| event.contains(*it)) {
                trace.count(&format!("hold {reason}"));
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

struct Sender {
    name: &'static str,
    process: Arc<SimulatedProcess>,
    provider: Arc<Mutex<Provider>>,
}

#[async_trait]
impl Handler for Sender {
    fn name(&self) -> &str {
        self.name
    }

    fn check(&self, _: &Value) -> Vec<InputFault> {
        Vec::new()
    }

    fn effect(&self, _: &Value) -> Result<EffectClass, String> {
        Ok(EffectClass::None)
    }

    async fn run(&self, job: HandlerJob) -> HandlerReport {
        let (process, world) = (&self.process, &self.process.world);
        let Some(effect) = &job.effect else {
            let payments = &mut self.provider.lock().unwrap().payments;
            payments.iter_mut().for_each(|it| it.is_undone |= job.input["receipt"] == it.key);
            return HandlerReport::Succeeded(HandlerSuccess::default());
        };
        process.checkpoint_at("before intent").await;
        match effect.may_send(Duration::from_secs(2)).await {
            SendPermission::Before(_) => process.checkpoint_at("after intent").await,
            SendPermission::AlreadyConfirmed(output) => {
                let kept = HandlerSuccess { output, is_already_confirmed: true, ..<_>::default() };
                return HandlerReport::Succeeded(kept);
            }
            SendPermission::Ended(failure) => return failure.into(),
        }
        let failure = HandlerFailure::new(HandlerFailureClass::Retryable, "no response");
        if world.chance(200) {
            return HandlerFailure { send_outcome: SendOutcome::NotSent, ..failure }.into();
        }
        self.pay(&job, &effect.key, effect.class);
        pause(world.random_duration(0, 2_000)).await;
        process.checkpoint().await;
        match world.chance(250) {
            true => failure.into(),
            false => {
                let output = json!(effect.key);
                HandlerReport::Succeeded(HandlerSuccess { output, ..<_>::default() })
            }
        }
    }
}

impl Sender {
    fn pay(&self, job: &HandlerJob, key: &str, class: EffectClass) {
        let trace = &self.process.world.trace;
        trace.record(&self.process.name, format_args!("{} pays {} as {key}", job.task, job.input));
        if !key.starts_with(&job.task) {
            trace.count("resent under another task's key");
        }
        let Provider { payments, violations } = &mut *self.provider.lock().unwrap();
        if class == EffectClass::Idempotent && payments.iter().any(|it| it.key == key) {
            return;
        }
        for earlier in payments.iter().filter(|it| it.request["order"] == job.input["order"]) {
            match earlier.is_undone {
                true => trace.count("paid again after an undo"),
                false => violations.push(format!("once: {key} repeats {}", earlier.key)),
            }
        }
        payments.push(Payment {
            request: job.input.clone(),
            key: key.to_owned(),
            is_undone: false,
        });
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
    let tasks = async {
        let lives = join_all((0..TASKS).map(|number| run.start(number)));
        let (open, ()) = tokio::join!(biased; lives, run.lose_writes());
        join_all(open.into_iter().flatten().map(|number| run.finish(number))).await
    };
    tokio::select! {
        biased;
        _ = Box::pin(tasks) => {}
        () = run.reconcile() => {}
        () = pause(RUN_TIMEOUT) => run.require(false, "the run timed out".to_owned()),
    }
    run.shop.installation.endpoints.lock().unwrap().clear();
    world.processes.lock().unwrap().clear();
    let (lines, counts) = world.trace.take();
    let mut faults = std::mem::take(&mut run.client.journal().violations);
    faults.append(&mut run.shop.provider.lock().unwrap().violations);
    let contents = std::mem::take(&mut *world.store.contents());
    SimulationResult { lines, counts, contents, faults }
}

/// The last task of every other order asks for another amount.
fn request(number: u64) -> Value {
    let order = number % ORDERS;
    let is_changed = number >= TASKS - ORDERS && order % 2 == 1;
    json!({ "order": order, "cents": 100 + u64::from(is_changed) })
}

struct Run {
    shop: Arc<Shop>,
    client: Client,
    has_restores: bool,
}

impl Run {
    fn require(&self, holds: bool, violation: String) {
        self.client.journal().violations.extend((!holds).then_some(violation));
    }

    async fn send(&self, path: &str, body: Value) -> (u16, Value) {
        loop {
            match self.client.request(ADMIN, path, "", &body).await {
                (UNAVAILABLE, _) => pause(POLL_INTERVAL).await,
                response => return response,
            }
        }
    }

    /// Returns the task's path. Idempotent.
    async fn submit(&self, number: u64) -> String {
        let class = if number % ORDERS < 3 { "irreversible" } else { "idempotent" };
        let undo = json!({ "uses": "void", "retry": 100,
            "with": { "receipt": "${{ effect.receipt }}" } });
        let plan = json!({ "kind": "order", "idempotency_key": format!("task-{number}"), "steps": [
            { "id": "pay", "uses": "pay", "args": request(number), "effect": class, "retry": 2,
              "once": "order-${{ args.order }}", "undo": undo },
            { "id": "ship", "uses": "timer", "needs": ["pay"], "with": { "for": "5s" } },
        ] });
        let (status, task) = self.send("/v1/tasks", plan).await;
        assert!(status < 300, "{task}");
        format!("/v1/tasks/{}", text(&task["id"]))
    }

    /// Submits a task, and may cancel and purge it. Returns its number unless it may be purged.
    async fn start(&self, number: u64) -> Option<u64> {
        let world = &self.client.world;
        pause(world.random_duration(0, 2_000 + 6_000 * (number / ORDERS))).await;
        let path = self.submit(number).await;
        if number % ORDERS == PLAIN_ORDER || world.chance(500) {
            return Some(number);
        }
        pause(world.random_duration(0, 4_000)).await;
        // After a restore, an undo or a purge may need an operator.
        let mode = if self.has_restores || world.chance(400) { "halt" } else { "undo" };
        self.send(&format!("{path}/stop"), json!({ "mode": mode })).await;
        if self.has_restores || world.chance(700) {
            return Some(number);
        }
        pause(world.random_duration(0, 4_000)).await;
        if self.client.delete(ADMIN, &path).await.0 == 200 {
            world.trace.count("task purged");
        }
        None
    }

    /// Acts as a truthful operator until the task has ended, and checks its result.
    async fn finish(&self, number: u64) {
        let path = self.submit(number).await;
        let is_plain = number % ORDERS == PLAIN_ORDER && !self.has_restores;
        loop {
            let task = self.send(&path, Value::Null).await.1;
            let pay = self.send(&format!("{path}/steps/pay"), Value::Null).await.1;
            if task["ended_at"].is_string() {
                self.require(!is_plain || task["state"] == "completed", format!("once: {task}"));
                return self.check_receipt(number, text(&task["id"]), &pay);
            }
            pause(POLL_INTERVAL).await;
            // While faults go on, a frozen worker could still pay after the operator has looked.
            if task["state"] != "blocked" || !self.client.world.faults_ended.is_cancelled() {
                continue;
            }
            let key = text(&pay["hold"]["effect"]["key"]);
            let is_paid =
                self.shop.provider.lock().unwrap().payments.iter().any(|it| it.key == key);
            let answer = match text(&pay["hold"]["reason"]) {
                "uncertain_effect" if is_paid => json!({ "answer": "happened", "receipt": key }),
                "uncertain_effect" => json!({ "answer": "not_happened" }),
                "once_conflict" => {
                    self.require(!is_plain, format!("once: held without a cause: {pay}"));
                    json!({ "answer": "stop" })
                }
                _ => json!({ "answer": "retry" }),
            };
            let step = task["holds"][0]["step"].as_str().unwrap_or("pay");
            self.send(&format!("{path}/steps/{step}/answers"), answer).await;
        }
    }

    /// A step that succeeded has the receipt of a payment with its own request.
    fn check_receipt(&self, number: u64, task: &str, pay: &Value) {
        if pay["state"] != "succeeded" {
            return;
        }
        let (receipt, provider) = (text(&pay["output"]), self.shop.provider.lock().unwrap());
        let own = provider.payments.iter().filter(|it| it.request == request(number));
        let keys = BTreeSet::from_iter(own.map(|it| it.key.as_str()));
        self.require(keys.contains(receipt), format!("once: {task} has the receipt {receipt}"));
        if !receipt.starts_with(task) {
            self.client.world.trace.count("receipt of another task");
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

    async fn reconcile(&self) {
        loop {
            pause(POLL_INTERVAL).await;
            let recovery = self.send("/v1/recovery", Value::Null).await.1;
            if recovery["active"] == true && recovery["reapplying"] == false {
                self.send("/v1/recovery", json!({ "finish": true, "without_log": true })).await;
            }
        }
    }
}
