//! Concurrency limits and singleton keys while processes are killed.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use standfast_protocol::tasks::{SubmitRequest, TaskQuery};
use standfast_tests::cluster::{ManagedProcess, ProcessCluster};
use standfast_tests::{length, wait};

const WORKER: &[&str] = &["worker", "--concurrency", "32"];

/// Returns a plan whose step holds a file lock for its key, and logs `overlap` if that is taken.
/// The kernel releases the lock of a killed step.
fn exclusive(cluster: &ProcessCluster, key: usize, seconds: &str) -> Value {
    let script = format!(
        "exec 9> $LEDGER.{key}; flock --nonblock 9 || echo overlap >> $LEDGER; exec sleep {seconds}"
    );
    let mut step = cluster.logged_step("only", &[], &script);
    step["concurrency"] = json!({ "key": "key-${{ input.key }}", "max": 1 });
    json!({ "kind": "exclusive", "input": { "key": key }, "steps": [step] })
}

async fn assert_finished_without_overlap(cluster: &ProcessCluster, tasks: &[String]) {
    let installation = &cluster.installation;
    installation.wait_all_completed(tasks).await;
    assert_eq!(installation.start_counts().get("overlap"), None);
    wait::until("all limits to be removed", async || {
        (installation.client().limits().await.ok()?.total == 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_worker_does_not_keep_its_slot() {
    let processes = [&["api"][..], &["scheduler"], WORKER];
    let mut cluster = ProcessCluster::start_on_shared_broker("2s", &processes).await;
    let tasks = cluster.submit_all("task", &exclusive(&cluster, 0, "0.3"), 5).await;
    let has_started = async || (!cluster.installation.start_counts().is_empty()).then_some(());
    wait::until("a step to start", has_started).await;
    cluster.processes[2].child.kill();
    cluster.restart_process(2);
    assert_finished_without_overlap(&cluster, &tasks).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_key_overlaps_or_gets_stuck_under_kills() {
    let (keys, kills) = length::default_or_long((60, 4), (1_000, 20));
    let processes = [&["api"][..], &["scheduler"], &["scheduler"], WORKER, WORKER];
    let mut cluster = ProcessCluster::start_on_shared_broker("2s", &processes).await;
    let mut tasks = Vec::new();
    for key in 0..keys {
        let plan = exclusive(&cluster, key, "0.2");
        tasks.extend(cluster.submit_all(&format!("key-{key}"), &plan, 3).await);
        if (key + 1) % (keys / kills) == 0 {
            let victim = [3, 1, 4, 3, 2, 4][key / (keys / kills) % 6];
            cluster.processes[victim].child.kill();
            cluster.restart_process(victim);
        }
    }
    assert_finished_without_overlap(&cluster, &tasks).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_between_a_limit_and_its_task_is_repaired() {
    let crash_at = async |point: &str| {
        let processes = [&["api"][..], &["scheduler"]];
        let mut cluster = ProcessCluster::start_on_shared_broker("2s", &processes).await;
        let tasks = cluster.submit_all("task", &exclusive(&cluster, 0, "0.1"), 3).await;
        let armed = [("STANDFAST_CRASH", point)];
        let mut worker = ManagedProcess::start(&cluster.installation, "armed", WORKER, &armed);
        assert_eq!(worker.wait_for_exit().await, None, "{point}");
        cluster.add_process(WORKER);
        assert_finished_without_overlap(&cluster, &tasks).await;
    };
    tokio::join!(crash_at("limit.queued"), crash_at("limit.woken"), crash_at("limit.acquired"));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_singleton_runs_although_its_api_crashed_before_taking_the_key() {
    let mut cluster = ProcessCluster::start_on_shared_broker("2s", &[]).await;
    let armed = [("STANDFAST_CRASH", "singleton.created")];
    let mut api = ManagedProcess::start(&cluster.installation, "armed", &["api"], &armed);
    api.wait_until_ready().await;
    let mut plan = cluster.chain_plan(1, "0");
    plan["singleton"] = json!("join");
    let request = SubmitRequest { plan: plan.clone(), plan_dir: None };
    let client = cluster.installation.client();
    let once = client.clone().retry_timeout(Duration::ZERO);
    assert!(once.submit_keyed(&request, "lost").await.is_err());
    assert_eq!(api.wait_for_exit().await, None);

    cluster.add_process(&["api"]);
    let owners = BTreeSet::from_iter(cluster.submit_all("joined", &plan, 5).await);
    assert_eq!(owners.len(), 1);
    let listed = client.list(&TaskQuery::default()).await.unwrap().tasks;
    let orphan = listed.iter().find(|task| !owners.contains(&task.id)).unwrap();
    cluster.add_process(&["scheduler"]);
    assert_eq!(cluster.installation.wait_for_end(&orphan.id).await.state.as_str(), "cancelled");
    cluster.add_process(WORKER);
    cluster.assert_completed_once(&Vec::from_iter(owners), 1).await;
    assert_eq!(cluster.installation.start_counts().len(), 1);
}
