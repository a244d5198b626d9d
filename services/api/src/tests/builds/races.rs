//! An open call can finish while another build is replaying its function.

use serde_json::{Value, json};

use super::{Worker, suspended, timer};
use crate::tests::functions::call;
use crate::tests::scenario::Scenario;

fn draft(prompt: &str) -> Value {
    call("draft", 0, json!({ "prompt": prompt }))
}

/// Lets `v1` finish `draft` after `v2` has sent its first request. Returns the claim of `v2`.
async fn overtaken(first: Value) -> (Scenario, Value) {
    let task = suspended("v1", json!({ "calls": [draft("a")] })).await;
    let (old, new) = (Worker(&task, "v1"), Worker(&task, "v2"));
    new.announce().await;
    let main = new.claim("main").await;
    new.send(&main, "sync", first).await;
    let running = old.claim("draft").await;
    // Times are stored in milliseconds.
    let claimed_at = task.world.api.engine().now().await.unwrap();
    while task.world.api.engine().now().await.unwrap() == claimed_at {
        tokio::task::yield_now().await;
    }
    old.finish(&running).await;
    (task, main)
}

#[tokio::test]
async fn a_call_inserted_before_it_leaves_the_task_to_the_old_build() {
    let (task, main) = overtaken(json!({})).await;
    let (old, new) = (Worker(&task, "v1"), Worker(&task, "v2"));
    let inserted = json!({ "calls": [call("check", 0, json!(1))] });
    assert_eq!(new.send(&main, "sync", inserted).await["status"], "ended");
    old.finish(&old.claim("main").await).await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_build_that_makes_it_again_receives_its_result() {
    let changed = json!({ "changed": [{ "step": "draft", "editable": ["prompt"], "args": {} }] });
    for (first, prompt) in [(json!({}), "a"), (changed, "b")] {
        let (task, main) = overtaken(first).await;
        let new = Worker(&task, "v2");
        let response = new.send(&main, "sync", json!({ "calls": [draft(prompt)] })).await;
        assert_eq!(response["entries"][0]["step"], "draft", "{response}");
        new.finish(&main).await;
        task.assert_state("completed").await;
    }
}

#[tokio::test]
async fn a_build_that_returns_without_it_replays_once_more() {
    let (task, main) = overtaken(json!({})).await;
    let new = Worker(&task, "v2");
    new.finish(&main).await;
    assert_ne!(task.status("main").await, "succeeded");
    new.finish(&new.claim("main").await).await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_build_cannot_close_a_wait_that_it_has_not_made() {
    let task = suspended("v1", json!({ "calls": [draft("a"), timer("sleep-1")] })).await;
    let new = Worker(&task, "v2");
    new.announce().await;
    let main = new.claim("main").await;
    assert_eq!(new.send(&main, "sync", json!({ "close": true })).await["status"], "ended");
    assert_eq!(task.status("sleep-1").await, "timer");
}
