//! Child tasks join exactly once and stay cancelled, even if every process is killed.

use std::time::Duration;

use futures::stream::{self, StreamExt};
use serde_json::{Value, json};
use standfast_engine::ports::BATCH_MAX;
use standfast_protocol::children::ChildQuery;
use standfast_protocol::tasks::{StopMode, StopRequest, TaskState};
use standfast_tests::cluster::ProcessCluster;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::redis_monitor::RedisMonitor;
use standfast_tests::{length, wait};

/// An api, a scheduler and a worker whose claims last so long.
async fn cluster() -> ProcessCluster {
    let worker: &[&str] = &["worker", "--concurrency", "8"];
    ProcessCluster::start_on_shared_broker("3s", &[&["api"], &["scheduler"], worker]).await
}

fn tasks(count: usize, steps: &[Value]) -> Value {
    json!({ "id": "all", "uses": "task",
            "with": { "each": vec![0; count], "plan": { "kind": "part", "steps": steps } } })
}

/// Kills all processes at once and starts them again.
async fn restart_all(cluster: &mut ProcessCluster) {
    cluster.processes.iter_mut().for_each(|process| process.child.kill());
    for number in 0..cluster.processes.len() {
        cluster.restart_process(number);
    }
    for number in 0..cluster.processes.len() {
        cluster.wait_until_ready(number).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_happens_once_though_every_process_dies_meanwhile() {
    const TASKS: usize = 150;
    let mut cluster = cluster().await;
    let work = cluster.logged_step("work", &[], "sleep 0.02");
    let after = cluster.logged_step("after", &["all".to_owned()], "true");
    let plan = json!({ "kind": "family", "steps": [tasks(TASKS, &[work]), after] });
    let root = cluster.submit("family", &plan).await;
    for started in [1, 40, 80] {
        wait::until("more tasks to start", async || {
            (cluster.installation.start_counts().len() >= started).then_some(())
        })
        .await;
        restart_all(&mut cluster).await;
    }
    cluster.installation.wait_all_completed(std::slice::from_ref(&root)).await;
    let starts = cluster.installation.start_counts();
    assert_eq!(starts.len(), TASKS + 1, "each task has run");
    assert_eq!(starts[&format!("{root}/after")], 1);
    let all = cluster.installation.client().step(&root, "all").await.unwrap();
    assert_eq!(all.children.unwrap().completed as usize, TASKS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_happens_once_though_redis_answers_too_late() {
    let cluster = cluster().await;
    let work = cluster.logged_step("work", &[], "sleep 0.1");
    let after = cluster.logged_step("after", &["all".to_owned()], "true");
    let plan = json!({ "kind": "family", "steps": [tasks(40, &[work]), after] });
    let root = cluster.submit("family", &plan).await;
    for started in [1, 10, 20, 30] {
        wait::until("more tasks to start", async || {
            (cluster.installation.start_counts().len() >= started).then_some(())
        })
        .await;
        cluster.installation.redis.command(&["CLIENT", "PAUSE", "1500", "ALL"]).await;
    }
    cluster.assert_completed_once(&[root], 1).await;
    let starts = cluster.installation.start_counts();
    assert!(starts.len() == 41 && starts.values().all(|times| *times == 1), "{starts:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn children_of_a_cancelled_task_never_start_after_a_crash() {
    let mut cluster = cluster().await;
    let mut steps = vec![cluster.logged_step("work", &[], "sleep 60")];
    for _ in 0..3 {
        steps = vec![tasks(3, &steps)];
    }
    let root = cluster.submit("tree", &json!({ "kind": "tree", "steps": steps })).await;
    wait::until("the worker to be busy", async || {
        (cluster.installation.start_counts().len() == 8).then_some(())
    })
    .await;
    let request = StopRequest { mode: StopMode::Halt, reason: None, digest: None };
    cluster.installation.client().stop(&root, &request).await.unwrap();
    restart_all(&mut cluster).await;
    assert_eq!(cluster.installation.wait_for_end(&root).await.state, TaskState::Cancelled);
    let report = cluster.installation.client().settlement(&root).await.unwrap();
    let below = report.text.last().unwrap();
    assert!(
        below.ends_with(" 0 unfinished; running: 0 attempts; confirmed: 0 side effects"),
        "{below}"
    );
    let starts = cluster.installation.start_counts();
    assert!(starts.len() == 8 && starts.values().all(|times| *times == 1), "{starts:?}");
}

/// Stops a task about when the last of those below it ends; gives whether it was stopped.
async fn stop_at_the_end(cluster: &ProcessCluster, run: u64, runs: u64) -> bool {
    let own = &cluster.installation;
    let nap = json!({ "id": "nap", "uses": "timer", "with": { "for": "300ms" } });
    let after = cluster.logged_step("after", &["all".to_owned()], "true");
    let plan = json!({ "kind": "race", "steps": [tasks(3, &[nap]), after] });
    let root = own.client().submit(plan).await.unwrap().id;
    tokio::time::sleep(Duration::from_millis(200 + run * 800 / runs)).await; // what is tested
    let request = StopRequest { mode: StopMode::Halt, reason: None, digest: None };
    let stopped = own.client().stop(&root, &request).await.is_ok();
    let state = own.wait_for_end(&root).await.state;
    let expected = if stopped { TaskState::Cancelled } else { TaskState::Completed };
    assert_eq!(state, expected, "{root}");
    let report = own.client().verify(&root).await.unwrap();
    assert!(report.ok, "{root}: {:?}", report.faults);
    let joined = own.start_counts().get(&format!("{root}/after")).copied().unwrap_or(0);
    assert!(if stopped { joined <= 1 } else { joined == 1 }, "{root}: {joined} starts");
    stopped
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancellation_racing_the_last_child_has_one_outcome() {
    let cluster = cluster().await;
    let runs = length::default_or_long(40, 300);
    let races = stream::iter((0..runs).map(|run| stop_at_the_end(&cluster, run, runs)));
    let mut stopped: Vec<bool> = races.buffer_unordered(8).collect().await;
    // On a slow machine every cancellation wins. Extend the delay until one comes too late.
    for factor in [2, 4, 8, 16, 32] {
        if !stopped.contains(&false) {
            stopped.push(stop_at_the_end(&cluster, factor * runs, runs).await);
        }
    }
    let count = stopped.iter().filter(|stopped| **stopped).count();
    assert!((1..stopped.len()).contains(&count), "{count} of {} were stopped", stopped.len());
}

/// Counts the tasks below by reading all pages of them.
async fn listed_children(own: &ServiceInstallation, root: &str) -> usize {
    let mut query = ChildQuery { limit: Some(200), ..ChildQuery::default() };
    let mut seen = 0;
    loop {
        let page = own.client().children(root, "all", &query).await.unwrap();
        seen += page.children.len();
        query.cursor = page.next_cursor;
        if query.cursor.is_none() {
            return seen;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_calls_stay_bounded_with_many_child_tasks() {
    let cluster = cluster().await;
    let own = &cluster.installation;
    let monitor = RedisMonitor::start(&own.redis).await;
    let nap = json!({ "id": "nap", "uses": "timer", "with": { "for": "3650d" } });
    let count = length::default_or_long(1_500, 10_000);
    let plan = json!({ "kind": "large", "steps": [tasks(count, &[nap])] });
    let root = own.client().submit(plan).await.unwrap().id;
    wait::until("all tasks to be there", async || {
        (listed_children(own, &root).await == count).then_some(())
    })
    .await;
    let request = StopRequest { mode: StopMode::Halt, reason: None, digest: None };
    own.client().stop(&root, &request).await.unwrap();
    assert_eq!(own.wait_for_end(&root).await.state, TaskState::Cancelled);
    let largest = monitor.finish().await;
    println!("{largest:?}");
    assert!((1..=2 * BATCH_MAX).contains(&largest.script_commands), "{largest:?}");
    assert!((1..=2 * BATCH_MAX + 2).contains(&largest.arguments), "{largest:?}");
    assert!((1..=BATCH_MAX).contains(&largest.range_limit), "{largest:?}");
}
