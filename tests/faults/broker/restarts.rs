//! Closed connections and broker restarts neither lose nor repeat a step.

use std::path::Path;

use serde_json::json;
use standfast_protocol::steps::StepState;
use standfast_tests::cluster::ProcessCluster;
use standfast_tests::{length, wait};

use super::cancelled_tasks::everything_restarts_over_a_stop;

/// Erlang that closes one connection of the node, drawn at random, every 300 ms for six seconds.
const CLOSE_CONNECTIONS_SCRIPT: &str = "register(drill, spawn(fun() -> [begin timer:sleep(300), \
    case rabbit_networking:connections() of [] -> ok; \
    Cs -> rabbit_networking:close_connection(lists:nth(rand:uniform(length(Cs)), Cs), \"drill\") \
    end end || _ <- lists:seq(1, 20)] end)), ok.";

/// A script that goes on once a file is there.
fn until_there(file: &Path) -> String {
    format!("until test -e {}; do sleep 0.05; done", file.display())
}

fn probe(file: &Path) {
    std::fs::write(file, "").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_connections_and_a_killed_broker_neither_lose_nor_repeat_steps() {
    let worker: &[&str] = &["worker", "--concurrency", "4"];
    let mut fleet =
        ProcessCluster::start(&[], "30s", &[&["api"], &["scheduler"], worker, worker]).await;
    a_late_acknowledgement_counts_as_none(&fleet).await;
    if length::is_long() {
        connections_close_all_the_time(&fleet).await;
        the_broker_is_stopped_and_started(&fleet).await;
    }
    the_broker_and_the_workers_are_killed(&mut fleet).await;
    if length::is_long() {
        everything_restarts_over_a_stop(&mut fleet).await;
    }
}

async fn a_late_acknowledgement_counts_as_none(fleet: &ProcessCluster) {
    let gate = fleet.installation.path().join("gate-of-late");
    let plan =
        json!({ "kind": "late", "steps": [fleet.logged_step("s0", &[], &until_there(&gate))] });
    let task = fleet.submit("late", &plan).await;
    fleet.wait_for_start(&task, "s0").await;
    fleet.rabbit().rabbitmqctl(&["close_all_connections", "drill"]).await;
    fleet.wait_for_consumers("default", 2).await;
    let spent = async || {
        let here = fleet.metric(r#"standfast_worker_deliveries_spent_total{reason="runs_here"}"#);
        let there =
            fleet.metric(r#"standfast_worker_deliveries_spent_total{reason="not_claimable"}"#);
        here.await + there.await
    };
    wait::until("the redelivery to be answered from what is stored", async || {
        (spent().await >= 1.0).then_some(())
    })
    .await;
    probe(&gate);
    fleet.assert_completed_once(&[task], 1).await;
    wait::until("the acknowledgement to count as lost", async || {
        (fleet.metric("standfast_rabbitmq_acks_lost_total").await >= 1.0).then_some(())
    })
    .await;
    for process in &fleet.processes {
        let log = process.log();
        assert!(!log.contains("failed to broadcast"), "warned again after the recovery: {log}");
    }
}

async fn connections_close_all_the_time(fleet: &ProcessCluster) {
    let tasks = fleet.submit_all("drill", &fleet.chain_plan(2, "0.2"), 5).await;
    fleet.rabbit().rabbitmqctl(&["eval", CLOSE_CONNECTIONS_SCRIPT]).await;
    let more = fleet.submit_all("drilled", &fleet.chain_plan(2, "0.2"), 25).await;
    fleet.assert_completed_once(&[tasks, more].concat(), 2).await;
    wait::until("the drill to end", async || {
        let ended = fleet.rabbit().rabbitmqctl(&["eval", "whereis(drill) =:= undefined."]).await;
        ended.contains("true").then_some(())
    })
    .await;
    fleet.wait_for_consumers("default", 2).await;
    for number in 0..fleet.processes.len() {
        fleet.wait_until_ready(number).await;
    }
    let log = fleet.rabbit().log();
    assert!(!log.contains("unknown delivery tag"), "{log}");
}

async fn the_broker_is_stopped_and_started(fleet: &ProcessCluster) {
    let tasks = fleet.submit_all("stopped", &fleet.chain_plan(3, "0.5"), 8).await;
    let marks = fleet.usage_baselines();
    fleet.rabbit().rabbitmqctl(&["stop_app"]).await;
    for number in 0..fleet.processes.len() {
        fleet.wait_until_unready(number, "not connected").await;
    }
    let during = fleet.submit("during", &fleet.chain_plan(1, "0")).await;
    fleet.rabbit().rabbitmqctl(&["start_app"]).await;
    for number in 0..fleet.processes.len() {
        fleet.wait_until_ready(number).await;
    }
    fleet.assert_quiet_since(&marks);
    fleet.assert_completed_once(&tasks, 3).await;
    fleet.assert_completed_once(&[during], 1).await;
    fleet.wait_for_consumers("default", 2).await;
}

/// The broker freezes, so that acknowledgements stay on their way; then it and both workers are
/// killed. What was stored is not run again, and a retry that was due meanwhile runs once.
async fn the_broker_and_the_workers_are_killed(fleet: &mut ProcessCluster) {
    let (gate, failed) =
        (fleet.installation.path().join("gate-of-kill"), fleet.installation.path().join("failed"));
    let gated = json!({ "kind": "gated", "steps": [
        fleet.logged_step("s0", &[], &until_there(&gate)), fleet.logged_step("s1", &["s0".to_owned()], "true"),
    ]});
    let script = format!("test -e {0} || {{ touch {0}; exit 1; }}", failed.display());
    let mut once = fleet.logged_step("s0", &[], &script);
    once["retry"] = json!({ "max_attempts": 2, "backoff": "6s" });
    let stored = fleet.submit("stored", &gated).await;
    let retried = fleet.submit("retried", &json!({ "kind": "once", "steps": [once] })).await;
    fleet.wait_for_start(&stored, "s0").await;
    let state = async |task: &str, step: &str| {
        fleet.installation.client().step(task, step).await.ok().map(|view| view.state)
    };
    wait::until("the retry to be stored", async || {
        (state(&retried, "s0").await? == StepState::Retrying).then_some(())
    })
    .await;
    fleet.rabbit().signal("-STOP");
    probe(&gate);
    wait::until("the output to be stored", async || {
        (state(&stored, "s0").await? == StepState::Succeeded).then_some(())
    })
    .await;
    for number in [2, 3] {
        fleet.processes[number].child.kill();
    }
    fleet.rabbit().signal("-9");
    fleet.rabbit().start_and_wait().await;
    wait::until("the retry to be due", async || {
        (state(&retried, "s0").await? == StepState::Ready).then_some(())
    })
    .await;
    for number in [2, 3] {
        fleet.restart_process(number);
    }
    fleet.assert_completed_once(std::slice::from_ref(&stored), 2).await;
    fleet.installation.wait_all_completed(std::slice::from_ref(&retried)).await;
    assert_eq!(fleet.installation.start_counts()[&format!("{retried}/s0")], 2);
}
