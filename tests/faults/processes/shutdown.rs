//! Graceful shutdown finishes or hands back running attempts without using up retries.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::{Value, json};
use standfast_brokers::in_process::InProcessBroker;
use standfast_domain::commit::Commit;
use standfast_domain::ids::{Queue, StepId};
use standfast_domain::state::record::{Key, Record, StepStatus};
use standfast_engine::ports::{Broker, StoreError};
use standfast_stores::redb::RedbStore;
use standfast_tests::cluster::ManagedProcess;
use standfast_tests::embedded::TestInstallation;
use standfast_tests::hooked_store::{HookedStore, StoreHook};
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::wait;

use crate::start_log::{
    AttemptStartRecord, failures, logged_script, once_each, started, starts, wait_for,
};

/// The grace period. Short steps finish at its start; long steps outlast it.
const GRACE: &str = "4s";

/// Submits one-step tasks; gives their ids.
async fn submit(own: &ServiceInstallation, id: &str, then: &str, count: usize) -> Vec<String> {
    let mut tasks = Vec::new();
    for _ in 0..count {
        let plan = json!({ "kind": "ending", "steps": [logged_script(own, id, &[], then)] });
        tasks.push(own.client().submit(plan).await.unwrap().id);
    }
    tasks
}

/// Sends SIGTERM and waits until the process has received it.
async fn begin_shutdown(process: &ManagedProcess) {
    process.signal("TERM");
    wait::until("the shutdown to begin", async || {
        (process.count_log_lines("send the signal again") == 1).then_some(())
    })
    .await;
}

fn of<'s>(starts: &'s [AttemptStartRecord], task: &str) -> Vec<&'s AttemptStartRecord> {
    starts.iter().filter(|start| start.task == task).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_finishes_short_attempts_and_hands_back_long_ones() {
    let own = ServiceInstallation::start("30s").await;
    let _api = own.start_api().await;
    let _scheduler = ManagedProcess::start(&own, "scheduler", &["scheduler"], &[]);
    let words = ["worker", "--concurrency", "5", "--grace", GRACE];
    let mut ending = ManagedProcess::start(&own, "ending", &words, &[("LANG", "ending")]);
    let gate = own.path().join("gate");
    let long = submit(&own, "long", &wait_for(&gate), 2).await;
    let short_gate = own.path().join("short-gate");
    let short = submit(&own, "short", &wait_for(&short_gate), 3).await;
    started(&own, 5).await;
    let other = ManagedProcess::start(&own, "other", &words, &[("LANG", "other")]);
    other.wait_until_ready().await;
    let more = submit(&own, "short", &wait_for(&short_gate), 6).await;

    begin_shutdown(&ending).await;
    std::fs::write(&short_gate, "").unwrap();
    let code = ending.wait_for_exit().await;
    assert_eq!(code, Some(0), "{}", own.log("ending"));
    let all = wait::until("the long steps to start elsewhere", async || {
        let all = starts(&own);
        long.iter().all(|task| of(&all, task).len() == 2).then_some(all)
    })
    .await;
    for task in &long {
        let second = of(&all, task)[1].clone();
        assert_eq!((second.worker.as_str(), second.attempt), ("other", 2));
    }
    std::fs::write(&gate, "").unwrap();
    own.wait_all_completed(&[long.clone(), short.clone(), more.clone()].concat()).await;

    let all = starts(&own);
    let started_there = all.iter().filter(|start| start.worker == "ending").count();
    assert_eq!(started_there, 5, "slots freed during shutdown stay empty: {all:?}");
    for task in short.iter().chain(&more) {
        assert_eq!(of(&all, task).len(), 1, "{all:?}");
        assert_eq!(failures(&own, task).await, Vec::<Value>::new());
    }
    for task in &long {
        let handed_back = failures(&own, task).await;
        assert_eq!(handed_back.len(), 1, "{handed_back:?}");
        assert_eq!(handed_back[0]["charged"], false, "{handed_back:?}");
        assert_eq!(own.client().step(task, "long").await.unwrap().charged, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_signal_skips_the_grace_period_and_hands_back_attempts() {
    let own = ServiceInstallation::start("30s").await;
    let _api = own.start_api().await;
    let _scheduler = ManagedProcess::start(&own, "scheduler", &["scheduler"], &[]);
    let words = ["worker", "--grace", "1h"];
    let mut ending = ManagedProcess::start(&own, "ending", &words, &[("LANG", "ending")]);
    let gate = own.path().join("gate");
    let tasks = submit(&own, "long", &wait_for(&gate), 2).await;
    started(&own, 2).await;
    begin_shutdown(&ending).await;
    ending.signal("TERM");
    assert_eq!(ending.wait_for_exit().await, Some(0), "{}", own.log("ending"));
    let _other = ManagedProcess::start(&own, "other", &words, &[("LANG", "other")]);
    std::fs::write(&gate, "").unwrap();
    own.wait_all_completed(&tasks).await;
    for task in &tasks {
        assert_eq!(failures(&own, task).await[0]["charged"], false);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_under_load_charges_no_attempt() {
    let own = ServiceInstallation::start("30s").await;
    let worker: &[&str] = &["worker", "--grace", "10s"];
    let commands: [(&'static str, &[&str]); 5] = [
        ("api", &["api"]),
        ("scheduler-1", &["scheduler"]),
        ("scheduler-2", &["scheduler"]),
        ("worker-1", worker),
        ("worker-2", worker),
    ];
    let mut processes: Vec<ManagedProcess> = commands
        .iter()
        .map(|(name, words)| ManagedProcess::start(&own, name, words, &[]))
        .collect();
    for process in &processes {
        process.wait_until_ready().await;
    }
    let client = own.client();
    let steps = json!([
        logged_script(&own, "one", &[], "sleep 0.3"),
        logged_script(&own, "two", &["one"], "true")
    ]);
    let plan = json!({ "kind": "rolling", "steps": steps });
    let end = tokio_util::sync::CancellationToken::new();
    let loading = tokio::spawn({
        let end = end.clone();
        async move {
            let mut tasks = Vec::new();
            while !end.is_cancelled() {
                tasks.push(client.submit(plan.clone()).await.unwrap().id);
                wait::elapse(Duration::from_millis(150)).await;
            }
            tasks
        }
    });
    for at in [3, 4, 1, 2, 0] {
        let (name, words) = commands[at];
        let before = starts(&own).len();
        wait::until("work to go on", async || (starts(&own).len() > before + 4).then_some(()))
            .await;
        processes[at].signal("TERM");
        assert_eq!(processes[at].wait_for_exit().await, Some(0), "{}", own.log(name));
        processes[at] = ManagedProcess::start(&own, name, words, &[]);
        processes[at].wait_until_ready().await;
    }
    end.cancel();
    let tasks = loading.await.unwrap();
    own.wait_all_completed(&tasks).await;
    once_each(&own, 2 * tasks.len());
    // A claim that races with the signal is handed back. Each step started once, so it never ran.
    for task in &tasks {
        for failure in failures(&own, task).await {
            assert_eq!(failure["charged"], false, "{task}: {failure}");
            assert_eq!(failure["message"], "handed back: its worker is shutting down", "{task}");
        }
    }
}

/// Lets a claim take until it is let go.
struct BlockedClaims {
    asked: tokio::sync::Semaphore,
    gate: tokio::sync::Semaphore,
}

#[async_trait]
impl StoreHook for BlockedClaims {
    async fn before_commit(&self, commits: &[Commit]) -> Result<(), StoreError> {
        let mut written = commits.iter().flat_map(|commit| &commit.writes);
        if written.any(|(field, bytes)| field.starts_with("claim/") && bytes.is_some()) {
            self.asked.add_permits(1);
            self.gate.acquire().await.unwrap().forget();
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_that_completes_during_shutdown_is_handed_back_without_running() {
    let directory = tempfile::tempdir().unwrap();
    let [asked, gate] = [0, 0].map(tokio::sync::Semaphore::new);
    let file = Arc::new(RedbStore::open(directory.path()).unwrap());
    let store = HookedStore::new(file, BlockedClaims { asked, gate });
    let broker = Arc::new(InProcessBroker::new());
    let mut world =
        TestInstallation::open_with(store.clone(), broker.clone(), directory.path()).await;
    let reader = world.engine.clone();
    let script = "touch ${{ plan.dir }}/started";
    let step = json!({ "id": "only", "uses": "exec", "with": { "command": ["sh", "-c", script] } });
    let plan = json!({ "kind": "late", "steps": [step] });
    let task = world.submit(plan.clone()).await.unwrap();
    // A second one waits for room, and stays in the queue.
    world.submit(plan).await.unwrap();
    world.start_worker(&["default"], 1);
    store.hook.asked.acquire().await.unwrap().forget();
    let closing = tokio::spawn(world.shut_down());
    let queue = Queue::new("default").unwrap();
    wait::until("the worker to take nothing more", async || {
        let depth = broker.depth(&queue).await.unwrap();
        (depth.consumers == 0 && depth.ready == 1).then_some(())
    })
    .await;
    store.hook.gate.add_permits(1);
    closing.await.unwrap();
    assert!(!directory.path().join("started").exists(), "it started after the end had come");
    let key = Key::Step(StepId::new("only").unwrap());
    let record = reader.read(&task, std::slice::from_ref(&key)).await.unwrap().remove(&key);
    let Some(Some(Record::Step(state))) = record else { panic!("{record:?}") };
    assert!(matches!(state.status, StepStatus::Ready { .. }), "{state:?}");
    assert_eq!((state.attempt, state.charged), (2, 0));
    assert_eq!(broker.depth(&queue).await.unwrap().ready, 2, "both are woken again");
}
