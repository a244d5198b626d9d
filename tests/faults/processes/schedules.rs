//! Schedulers that are killed around the due times of a schedule.

use serde_json::json;
use standfast_domain::time::Time;
use standfast_tests::cluster::{ManagedProcess, ProcessCluster};
use standfast_tests::{length, wait};

#[tokio::test(flavor = "multi_thread")]
async fn two_schedulers_start_each_run_exactly_once() {
    let mut cluster = ProcessCluster::start_on_shared_broker("2s", &[&["api"], &["worker"]]).await;
    let (client, ledger) = (cluster.installation.client(), cluster.installation.start_log_path());
    let with = json!({ "command": ["sh", "-c", "echo $SLOT >> $LEDGER"],
        "env": { "LEDGER": ledger, "SLOT": "${{ input.slot }}" } });
    let schedule = json!({ "every": "1s", "catch_up": "all", "overlap": "allow",
        "plan": { "kind": "tick", "steps": [{ "id": "log", "uses": "exec", "with": with }] },
        "input": { "slot": "${{ schedule.time }}" } });
    client.apply_schedule("tick", &schedule).await.unwrap();

    // It dies after it has submitted a run, and before the schedule records that.
    let armed = [("STANDFAST_CRASH", "schedule.submitted:2")];
    let mut first = ManagedProcess::start(&cluster.installation, "armed", &["scheduler"], &armed);
    assert_eq!(first.wait_for_exit().await, None);
    let schedulers = [cluster.add_process(&["scheduler"]), cluster.add_process(&["scheduler"])];
    for round in 0..length::default_or_long(3, 12) {
        let runs = || cluster.installation.start_counts().len();
        let before = runs();
        wait::until("further runs", async || (runs() > before + 1).then_some(())).await;
        cluster.processes[schedulers[round % 2]].child.kill();
        cluster.restart_process(schedulers[round % 2]);
    }
    client.set_schedule_paused("tick", true).await.unwrap();

    let runs = wait::until("every slot to have run", async || {
        let runs = cluster.installation.start_counts();
        let slots: Vec<i64> = runs.keys().map(|slot| Time::parse(slot).unwrap().0).collect();
        slots.windows(2).all(|pair| pair[1] - pair[0] == 1_000).then_some(runs)
    });
    let runs = runs.await;
    assert!(runs.values().all(|count| *count == 1), "{runs:?}");
}
