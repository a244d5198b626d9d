//! Reads that a process saves with the records of its own commits.

use serde_json::{Value, json};
use standfast_domain::state::record::Key;

use super::functions::call;
use super::scenario::{Scenario, with};
use super::{TestApi, chain, claim_path};
use crate::middleware::extract::task_id;

const CALLS: usize = 40;

fn record_value(seen: usize) -> Value {
    let call = with(call(&format!("value-{seen}"), seen, json!(seen)), json!({ "kind": "value" }));
    json!({ "from": seen, "calls": [call] })
}

#[tokio::test]
async fn a_poll_reads_the_journal_again_only_if_another_process_has_changed_it() {
    let task = Scenario::start(json!([{ "id": "main", "uses": "other", "function": true }])).await;
    let main = task.claim("main").await;
    for seen in 0..CALLS {
        task.report(&main, "sync", record_value(seen)).await;
    }
    let outputs = async || {
        let synced = task.report(&main, "sync", json!({ "from": 0 })).await;
        Vec::from_iter(synced["entries"].as_array().unwrap().iter().map(|it| it["output"].clone()))
    };
    let before = task.world.store.records();
    assert_eq!(outputs().await, Vec::from_iter((0..CALLS).map(Value::from)));
    let read = task.world.store.records() - before;
    assert!(read < CALLS, "read {read} records");

    let holder = json!({ "worker": "w", "attempt": main["attempt"], "epoch": main["epoch"] });
    let (other, request) = (task.world.second_api().await, with(holder, record_value(CALLS)));
    assert_eq!(other.post(&claim_path(&main, "sync"), &request).await.status, 200);
    assert_eq!(outputs().await, Vec::from_iter((0..=CALLS).map(Value::from)));
}

#[tokio::test]
async fn only_a_wait_that_began_before_a_commit_receives_its_records() {
    let world = TestApi::open().await;
    let (engine, success) = (world.api.engine(), json!({ "status": "succeeded" }));
    let first = task_id(&world.submit(&chain(&["a"])).await).unwrap();
    let first_claim = world.claim().await;
    let task = task_id(&world.submit(&chain(&["a"])).await).unwrap();
    let claim = world.claim().await;
    let mut early = engine.watch_results([task.clone()].into());
    early.changed().await; // the subscription has started
    let other = world.second_engine();
    let mut remote = other.watch_results([first].into());
    remote.changed().await;
    // A broadcast would ask for a read. With the clock stopped, none follows the first one.
    let (_running, finished) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || finished.recv());
    tokio::time::pause();
    world.complete(&first_claim, success.clone()).await;
    remote.changed().await;

    let commit = world.store.pause_before("out/a/1".to_owned());
    let begin = async {
        commit.wait().await;
        let late = engine.watch_results([task.clone()].into());
        commit.wait().await;
        late
    };
    let (mut late, _) = tokio::join!(begin, world.complete(&claim, success));
    tokio::join!(early.changed(), late.changed());
    assert!(early.take_records(&task).header().unwrap().state.is_final());
    assert!(!late.take_records(&task).knows(&Key::Header));
}
