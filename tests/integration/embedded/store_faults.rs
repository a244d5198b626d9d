//! How the engine handles the failure of a single store call.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use serde_json::{Value, json};
use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::amounts::Amounts;
use standfast_domain::commit::Commit;
use standfast_domain::ids::{Principal, StepId, TaskId, WorkerId};
use standfast_domain::rules::Command;
use standfast_engine::dispatch::claims::{CLAIM_DURATION, OutcomeReport, StepClaimRequest};
use standfast_engine::ports::StoreError;
use standfast_stores::redb::RedbStore;
use standfast_tests::embedded::TestInstallation;
use standfast_tests::hooked_store::{HookedStore, StoreHook};

/// A plan of steps that follow one another.
fn chain(steps: &[&str]) -> Value {
    let each = steps.iter().enumerate().map(|(at, step)| {
        let needs: Vec<&str> = steps[..at].last().copied().into_iter().collect();
        json!({ "id": step, "uses": "exec", "needs": needs, "with": { "command": ["true"] } })
    });
    json!({ "kind": "chain", "steps": each.collect::<Vec<_>>() })
}

/// Breaks off in one call, as a fault of ours would.
#[derive(Default)]
struct Panics(AtomicBool);

#[async_trait]
impl StoreHook for Panics {
    async fn before_commit(&self, _: &[Commit]) -> Result<(), StoreError> {
        assert!(!self.0.swap(false, Ordering::SeqCst), "a fault of ours");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fault_in_the_commands_of_one_task_leaves_its_lane_to_the_others() {
    let directory = tempfile::tempdir().unwrap();
    let file = Arc::new(RedbStore::open(directory.path()).unwrap());
    let store = HookedStore::new(file, Panics::default());
    let broker = Arc::new(InProcessBroker::new());
    let world = TestInstallation::open_with(store.clone(), broker, directory.path()).await;
    let task = world.submit(chain(&["a"])).await.unwrap();
    until_ready(&world, &task).await;
    store.hook.0.store(true, Ordering::SeqCst);
    let pause = || Command::Pause { reason: None };
    assert!(world.execute(&task, pause()).await.is_err(), "its answer is lost with the lane");
    assert!(world.execute(&task, pause()).await.unwrap(), "the same lane goes on");
    world.shut_down().await;
}

async fn until_ready(world: &TestInstallation, task: &TaskId) {
    standfast_tests::wait::until("the first step to be ready", async || {
        (world.header(task).await?.active == 1).then_some(())
    })
    .await;
}

/// Counts loads, and may lose the answer to the next commit that gives something back.
#[derive(Default)]
struct LosesAnswers {
    loads: AtomicUsize,
    loses: AtomicBool,
}

#[async_trait]
impl StoreHook for LosesAnswers {
    fn before_load(&self) {
        self.loads.fetch_add(1, Ordering::SeqCst);
    }

    async fn after_commit(&self, commits: &[Commit]) -> Result<(), StoreError> {
        let returns = commits.iter().any(|commit| !commit.returns.is_empty());
        match returns && self.loses.swap(false, Ordering::SeqCst) {
            true => Err(StoreError::Unavailable("its answer was lost".into())),
            false => Ok(()),
        }
    }
}

/// Runs a step; says how often its claim has loaded.
async fn run(world: &TestInstallation, hook: &LosesAnswers, task: &TaskId, step: &str) -> usize {
    let (worker, by) = (WorkerId::new("w").unwrap(), Principal::system());
    let ask = StepClaimRequest {
        task: task.clone(),
        step: StepId::new(step).unwrap(),
        attempt: None,
        worker: worker.clone(),
        principal: by.clone(),
        length: CLAIM_DURATION,
        handlers: None,
        request: None,
    };
    let before = hook.loads.load(Ordering::SeqCst);
    let claimed = world.claims.claim(&ask).await.unwrap();
    let loaded = hook.loads.load(Ordering::SeqCst) - before;
    let report = OutcomeReport::Succeeded {
        result: None,
        output: json!(1),
        artifacts: vec![],
        cost: Amounts::default(),
        checkpoint: None,
        then: Value::Null,
    };
    world.claims.complete(task, claimed.at(&worker), report, by).await.unwrap();
    loaded
}

/// A commit whose answer was lost is tried again, and may have stood for a while by then.
#[tokio::test(flavor = "multi_thread")]
async fn records_returned_by_a_retried_commit_are_reloaded() {
    let directory = tempfile::tempdir().unwrap();
    let file = Arc::new(RedbStore::open(directory.path()).unwrap());
    let store = HookedStore::new(file.clone(), LosesAnswers::default());
    let broker = || Arc::new(InProcessBroker::new());
    let api = TestInstallation::open_with(file, broker(), directory.path()).await;
    let worker = TestInstallation::open_with(store.clone(), broker(), directory.path()).await;
    let task = api.submit(chain(&["a", "b", "c", "d"])).await.unwrap();
    let hook = &store.hook;
    run(&worker, hook, &task, "a").await;
    assert_eq!(run(&worker, hook, &task, "b").await, 0, "it came with the end of `a`");
    hook.loses.store(true, Ordering::SeqCst);
    run(&worker, hook, &task, "c").await;
    assert!(!hook.loses.load(Ordering::SeqCst), "an answer was lost");
    assert!(run(&worker, hook, &task, "d").await > 0, "what came with the end of `c` may be old");
    worker.shut_down().await;
    api.shut_down().await;
}

/// Lists the writes of singleton keys and task headers, and the waits for replicas.
#[derive(Default)]
struct WriteOrder(Mutex<Vec<&'static str>>);

#[async_trait]
impl StoreHook for WriteOrder {
    async fn before_commit(&self, commits: &[Commit]) -> Result<(), StoreError> {
        let fields = commits.iter().flat_map(|commit| &commit.writes).map(|(field, _)| field);
        let kind =
            |field: &String| ["singleton", "header"].into_iter().find(|it| field.starts_with(it));
        self.0.lock().unwrap().extend(fields.filter_map(kind));
        Ok(())
    }

    fn before_confirm(&self) -> Result<(), StoreError> {
        self.0.lock().unwrap().push("confirm");
        Ok(())
    }
}

#[tokio::test]
async fn a_singleton_starts_only_once_the_replicas_of_a_single_primary_have_its_key() {
    let directory = tempfile::tempdir().unwrap();
    let file = Arc::new(RedbStore::open(directory.path()).unwrap());
    let store = HookedStore::new(file, WriteOrder::default());
    let broker = Arc::new(InProcessBroker::new());
    let world = TestInstallation::open_with(store.clone(), broker, directory.path()).await;
    let mut plan = chain(&["a"]);
    plan["singleton"] = json!({ "key": "nightly" });
    world.submit(plan).await.unwrap();
    let order = store.hook.0.lock().unwrap().clone();
    assert!(order.windows(3).any(|it| it == ["singleton", "confirm", "header"]), "{order:?}");
}
