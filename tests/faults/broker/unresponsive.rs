//! The broker is running but unusable: frozen, in a memory alarm, or misconfigured. Each process
//! reports the cause and recovers automatically.

use lapin::options::{QueueDeclareOptions, QueueDeleteOptions};
use lapin::types::FieldTable;
use serde_json::json;
use standfast_protocol::steps::StepState;
use standfast_tests::cluster::ProcessCluster;
use standfast_tests::{length, wait};

#[tokio::test(flavor = "multi_thread")]
async fn an_unresponsive_broker_fails_readiness_but_does_not_block_submissions() {
    let worker: &[&str] = &["worker", "--concurrency", "4"];
    let fleet =
        ProcessCluster::start(&[], "30s", &[&["api"], &["scheduler"], worker, worker]).await;
    the_broker_freezes(&fleet).await;
    if length::is_long() {
        permissions_are_revoked_and_restored(&fleet).await;
        a_worker_freezes(&fleet).await;
    }
    an_alarm_blocks_publishers(&fleet).await;
    the_queue_is_replaced_by_an_incompatible_one(&fleet).await;
}

async fn wait_until_all_ready(fleet: &ProcessCluster) {
    for number in 0..fleet.processes.len() {
        fleet.wait_until_ready(number).await;
    }
}

async fn permissions_are_revoked_and_restored(fleet: &ProcessCluster) {
    let marks = fleet.usage_baselines();
    fleet.rabbit().rabbitmqctl(&["clear_permissions", "guest"]).await;
    for number in 0..fleet.processes.len() {
        fleet.wait_until_unready(number, "may not publish").await;
    }
    fleet.rabbit().rabbitmqctl(&["set_permissions", "guest", ".*", ".*", ".*"]).await;
    wait_until_all_ready(fleet).await;
    fleet.assert_quiet_since(&marks);
}

async fn an_alarm_blocks_publishers(fleet: &ProcessCluster) {
    let gate = fleet.installation.path().join("gate-of-alarm");
    let script = format!("until test -e {}; do sleep 0.05; done", gate.display());
    let plan = json!({ "kind": "gated", "steps": [
        fleet.logged_step("s0", &[], &script), fleet.logged_step("s1", &["s0".to_owned()], "true"),
    ]});
    let running = fleet.submit_all("running", &plan, 4).await;
    for task in &running {
        fleet.wait_for_start(task, "s0").await;
    }
    let marks = fleet.usage_baselines();
    fleet.rabbit().rabbitmqctl(&["set_vm_memory_high_watermark", "0.00001"]).await;
    for number in 0..fleet.processes.len() {
        fleet.wait_until_unready(number, "blocking publishers").await;
    }
    wait::until("the metric to count all four", async || {
        (fleet.metric("standfast_rabbitmq_blocked").await == 4.0).then_some(())
    })
    .await;
    let mut during = Vec::new();
    for number in 0..3 {
        // The fault lasts until this returns, so submitting must not depend on the broker.
        let task = fleet.submit(&format!("alarm-{number}"), &fleet.chain_plan(1, "0")).await;
        during.push(task);
    }
    std::fs::write(&gate, "").unwrap();
    for task in &running {
        wait::until("the running steps to be stored", async || {
            let step = fleet.installation.client().step(task, "s0").await.ok()?;
            (step.state == StepState::Succeeded).then_some(())
        })
        .await;
    }
    // They were acknowledged meanwhile: on a connection that does not publish.
    let columns = ["list_queues", "--no-table-headers", "name", "messages_unacknowledged"];
    let line = format!("{}\t0", fleet.steps_queue("default"));
    wait::until("nothing to be unacknowledged", async || {
        let listed = fleet.rabbit().rabbitmqctl(&columns).await;
        listed.lines().any(|found| found == line).then_some(())
    })
    .await;
    fleet.rabbit().rabbitmqctl(&["set_vm_memory_high_watermark", "0.4"]).await;
    wait_until_all_ready(fleet).await;
    fleet.assert_quiet_since(&marks);
    fleet.assert_completed_once(&running, 2).await;
    fleet.assert_completed_once(&during, 1).await;
}

async fn the_broker_freezes(fleet: &ProcessCluster) {
    let marks = fleet.usage_baselines();
    fleet.rabbit().signal("-STOP");
    let mut first = Vec::new();
    for number in 0..5 {
        // The fault lasts until this returns, so submitting must not depend on the broker.
        let task = fleet.submit(&format!("frozen-{number}"), &fleet.chain_plan(1, "0")).await;
        first.push(task);
    }
    for number in 0..fleet.processes.len() {
        fleet.wait_until_unready(number, "broker").await;
    }
    fleet.rabbit().signal("-CONT");
    wait_until_all_ready(fleet).await;
    fleet.assert_quiet_since(&marks);
    let again = fleet.submit_all("frozen", &fleet.chain_plan(1, "0"), 5).await;
    assert_eq!(again, first, "the same keys lead to the same tasks");
    fleet.assert_completed_once(&first, 1).await;
    fleet.wait_for_consumers("default", 2).await;
}

async fn the_queue_is_replaced_by_an_incompatible_one(fleet: &ProcessCluster) {
    let marks = fleet.usage_baselines();
    let name = fleet.steps_queue("default");
    let (_connection, channel) = fleet.channel().await;
    let delete = || channel.queue_delete(name.as_str().into(), QueueDeleteOptions::default());
    delete().await.unwrap();
    let durable = QueueDeclareOptions { durable: true, ..Default::default() };
    let foreign = channel.queue_declare(name.as_str().into(), durable, FieldTable::default());
    foreign.await.unwrap();
    for number in [2, 3] {
        let text = fleet.wait_until_unready(number, "exists with a different `x-").await;
        assert!(text.contains(&name) && text.contains("expected"), "{text}");
    }
    let tasks = fleet.submit_all("deleted", &fleet.chain_plan(2, "0"), 4).await;
    delete().await.unwrap();
    wait_until_all_ready(fleet).await;
    fleet.assert_quiet_since(&marks);
    fleet.wait_for_consumers("default", 2).await;
    fleet.assert_completed_once(&tasks, 2).await;
}

async fn a_worker_freezes(fleet: &ProcessCluster) {
    let frozen = fleet.processes[3].child.0.id().to_string();
    let signal = |signal: &str| {
        let sent = std::process::Command::new("kill").args([signal, &frozen]).status();
        assert!(sent.unwrap().success());
    };
    signal("-STOP");
    fleet.wait_until_unready(3, "").await;
    let tasks = fleet.submit_all("one-of-two", &fleet.chain_plan(1, "0"), 2).await;
    signal("-CONT");
    fleet.wait_until_ready(3).await;
    fleet.assert_completed_once(&tasks, 1).await;
}
