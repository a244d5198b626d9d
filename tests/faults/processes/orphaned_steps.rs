//! The steps of a dead worker run again, despite Redis restarts, lost queues and competing
//! schedulers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use serde_json::{Value, json};
use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::ids::{Principal, Queue, StepId, TaskId, WorkerId};
use standfast_domain::state::event::Change;
use standfast_domain::state::record::TaskState;
use standfast_domain::time::Span;
use standfast_engine::dispatch::claims::StepClaimRequest;
use standfast_engine::ports::{Broker, IndexRange};
use standfast_stores::redis::{RedisOptions, RedisStore};
use standfast_tests::binary::TestRng;
use standfast_tests::embedded::TestInstallation;
use standfast_tests::hooked_store::{HookedStore, StoreHook};
use standfast_tests::namespace::TestNamespace;
use standfast_tests::private_redis::PrivateRedis;
use standfast_tests::{length, wait};

const DURABLE: [&str; 4] = ["--appendonly", "yes", "--maxmemory-policy", "noeviction"];
/// How long claims last here.
const CLAIM: Span = Span::from_secs(2);

async fn store(redis: &PrivateRedis) -> RedisStore {
    RedisStore::connect(&RedisOptions::new(redis.url())).await.unwrap()
}

/// Gives a plan of steps without needs; each writes its name to the ledger.
fn plan(steps: usize) -> Value {
    let step = |n: usize| {
        json!({ "id": format!("s{n}"), "uses": "exec", "retry": { "backoff": "0s" },
                "with": { "command": ["sh", "-c",
                    "echo $STANDFAST_TASK/$STANDFAST_STEP >> ${{ plan.dir }}/ledger"] } })
    };
    json!({ "kind": "orphans", "steps": (0..steps).map(step).collect::<Vec<_>>() })
}

/// Submits tasks, and claims each of their steps as a worker that died right after would have.
async fn orphans(world: &TestInstallation, tasks: usize, steps: usize) -> Vec<TaskId> {
    let mut made = Vec::new();
    for _ in 0..tasks {
        made.push(world.submit(plan(steps)).await.unwrap());
    }
    let asks = made.iter().flat_map(|task| {
        (0..steps).map(|n| StepClaimRequest {
            task: task.clone(),
            step: StepId::new(format!("s{n}")).unwrap(),
            attempt: Some(1),
            worker: WorkerId::new("w-dead").unwrap(),
            principal: Principal::system(),
            length: CLAIM,
            handlers: None,
            request: None,
        })
    });
    let asks: Vec<StepClaimRequest> = asks.collect();
    for claimed in join_all(asks.iter().map(|ask| world.claims.claim(ask))).await {
        claimed.unwrap();
    }
    made
}

/// Counts the starts of each step.
fn starts(world: &TestInstallation) -> BTreeMap<String, usize> {
    let mut starts = BTreeMap::new();
    let text = std::fs::read_to_string(world.directory.join("ledger")).unwrap_or_default();
    for line in text.lines() {
        *starts.entry(line.to_owned()).or_insert(0) += 1;
    }
    starts
}

/// Checks that each step started once and was lost once before.
async fn once_each(world: &TestInstallation, tasks: &[TaskId], steps: usize) {
    for task in tasks {
        world.wait_verified(task, TaskState::Completed).await;
        let events = world.events(task).await;
        let lost =
            events.iter().filter(|event| matches!(event.change, Change::AttemptFailed { .. }));
        assert_eq!(lost.count(), steps, "{task}");
    }
    let starts = starts(world);
    assert_eq!(starts.len(), tasks.len() * steps);
    assert!(starts.values().all(|times| *times == 1), "{starts:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_workers_step_runs_again_after_its_claim_expires() {
    let redis = PrivateRedis::start(&DURABLE).await;
    let directory = tempfile::tempdir().unwrap();
    let broker = Arc::new(InProcessBroker::new());
    let mut world =
        TestInstallation::open_with(Arc::new(store(&redis).await), broker, directory.path()).await;
    world.claim_length = CLAIM;
    let tasks = orphans(&world, 1, 1).await;
    world.start_worker(&["default"], 2);
    world.start_scheduler();
    once_each(&world, &tasks, 1).await;
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_orphan_that_cannot_be_read_strands_no_other() {
    let redis = PrivateRedis::start(&DURABLE).await;
    let directory = tempfile::tempdir().unwrap();
    let broker = Arc::new(InProcessBroker::new());
    let mut world =
        TestInstallation::open_with(Arc::new(store(&redis).await), broker, directory.path()).await;
    world.claim_length = CLAIM;
    let torn = orphans(&world, 1, 1).await.remove(0); // it expires first
    let tasks = orphans(&world, 3, 1).await;
    let key = format!("{{standfast:p{:02x}}}:r:{torn}", torn.partition().number());
    redis.command(&["HSET", &key, "claim/s0", "0123456789abcdefnot JSON"]).await;
    world.start_worker(&["default"], 2);
    world.start_scheduler();
    once_each(&world, &tasks, 1).await;
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn orphans_all_run_though_redis_restarts_twice_and_the_queue_is_lost() {
    let mut redis = PrivateRedis::start(&DURABLE).await;
    let place = TestNamespace::new();
    let directory = tempfile::tempdir().unwrap();
    let broker = place.broker().await;
    let shared = Arc::new(store(&redis).await);
    let mut world = TestInstallation::open_with(shared, broker.clone(), directory.path()).await;
    world.claim_length = CLAIM;
    let (count, steps) = length::default_or_long((4, 25), (10, 30));
    let tasks = orphans(&world, count, steps).await;
    world.start_worker(&["default"], 8);
    world.start_scheduler();
    for round in 0..2 {
        wait::until("take-overs to have begun", async || {
            (starts(&world).len() > 5 + 40 * round).then_some(())
        })
        .await;
        redis.kill();
        wait::elapse(Duration::from_millis(500)).await;
        redis.start_again().await;
    }
    delete_queue(&place).await;
    once_each(&world, &tasks, steps).await;
    world.shut_down().await;
    place.clean(&["default"]).await;
}

/// Deletes the step queue with its messages and consumers.
async fn delete_queue(place: &TestNamespace) {
    let url = standfast_tests::namespace::amqp_url();
    let connection = lapin::Connection::connect(&url, Default::default()).await.unwrap();
    let channel = connection.create_channel().await.unwrap();
    let name = format!("{}.steps.default", place.prefix);
    channel.queue_delete(name.as_str().into(), Default::default()).await.unwrap();
    connection.close(200, "done".into()).await.unwrap();
}

/// Lets a scheduler believe that it is alone, and act on what it read up to half a second ago.
struct StaleReads(tokio::sync::Mutex<TestRng>);

#[async_trait]
impl StoreHook for StaleReads {
    async fn after_ranges(&self, ranges: &[IndexRange], pages: &mut Vec<Vec<String>>) {
        match ranges.first().map(|range| range.index.as_str()) {
            Some("schedulers") => pages.iter_mut().for_each(Vec::clear),
            Some("expiries") => {
                let pause = self.0.lock().await.below(500); // one of three looks at a time
                wait::elapse(Duration::from_millis(pause)).await;
            }
            Some(_) | None => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn orphans_under_three_schedulers_that_act_on_old_lists_start_once_each() {
    let place = TestNamespace::new();
    let directory = tempfile::tempdir().unwrap();
    let broker = place.broker().await;
    let mut worlds = Vec::new();
    for _ in 0..3 {
        let stale = StaleReads(tokio::sync::Mutex::new(TestRng::new()));
        let hesitating = HookedStore::new(place.store().await, stale);
        let mut world =
            TestInstallation::open_with(hesitating, broker.clone(), directory.path()).await;
        world.claim_length = CLAIM;
        worlds.push(world);
    }
    let steps = length::default_or_long(10, 25);
    let tasks = orphans(&worlds[0], 4, steps).await;
    for world in &mut worlds {
        world.start_scheduler();
    }
    worlds[2].start_worker(&["default"], 8);
    once_each(&worlds[1], &tasks, steps).await;
    let queue = Queue::new("default").unwrap();
    wait::until("no message to be left", async || {
        (broker.depth(&queue).await.ok()?.ready == 0).then_some(())
    })
    .await;
    once_each(&worlds[1], &tasks, steps).await;
    for world in worlds {
        world.shut_down().await;
    }
    place.clean(&["default"]).await;
}

/// Delays every poll of the claims by several poll intervals.
struct SlowPolls;

#[async_trait]
impl StoreHook for SlowPolls {
    async fn after_ranges(&self, ranges: &[IndexRange], _: &mut Vec<Vec<String>>) {
        if ranges.first().is_some_and(|range| range.index == "expiries") {
            wait::elapse(CLAIM.to_std() / 3).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scheduler_whose_polls_are_always_late_still_expires_claims() {
    let redis = PrivateRedis::start(&DURABLE).await;
    let directory = tempfile::tempdir().unwrap();
    let slow = HookedStore::new(Arc::new(store(&redis).await), SlowPolls);
    let broker = Arc::new(InProcessBroker::new());
    let mut world = TestInstallation::open_with(slow, broker, directory.path()).await;
    world.claim_length = CLAIM;
    let tasks = orphans(&world, 1, 1).await;
    world.start_worker(&["default"], 2);
    world.start_scheduler();
    once_each(&world, &tasks, 1).await;
    world.shut_down().await;
}
