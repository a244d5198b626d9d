//! Work that depends on a function's build: its child tasks, and its calls on other queues.

use std::time::Duration;

use serde_json::{Value, json};
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::{Command, TimerKind};

use super::{Scenario, Worker, call, payment, suspended, with};

fn child_call() -> Value {
    let steps = json!([{ "id": "job", "uses": "other", "function": true }]);
    let plan = json!({ "kind": "test", "steps": steps });
    let step = json!({ "id": "child", "uses": "task", "with": { "plan": plan } });
    with(call("child", 0, Value::Null), json!({ "step": step }))
}

/// Fires the child's retry timer once it is due, as a scheduler would.
async fn end_delay(child: &Scenario) {
    let (engine, step) = (child.world.api.engine(), StepId::new("job").ok());
    let mut ticks = tokio::time::interval(Duration::from_millis(200));
    while child.status("job").await == "retrying" {
        ticks.tick().await;
        let fire = Command::FireTimer { step: step.clone(), kind: TimerKind::Retry, why: None };
        engine.execute(&child.id(), fire, Principal::system(), Vec::new()).await.unwrap();
    }
}

/// Returns a parent on `v1` that waits for its child, which `v2` is about to run.
async fn parent_and_child() -> (Scenario, Value) {
    let task = suspended("v1", json!({ "calls": [child_call()] })).await;
    Worker(&task, "v1").leave().await;
    let new = Worker(&task, "v2");
    new.announce().await;
    let job = new.claim("job").await;
    assert_eq!(new.send(&job, "sync", json!({ "calls": [payment()] })).await["status"], "ended");
    assert_eq!(task.of(&job["task"]).status("job").await, "retrying");
    (task, job["task"].clone())
}

#[tokio::test]
async fn a_child_moves_to_a_build_only_after_its_parent() {
    let (task, child) = parent_and_child().await;
    let new = Worker(&task, "v2");
    let main = new.claim("main").await;
    new.send(&main, "sync", json!({ "calls": [child_call()] })).await;
    new.send(&main, "sync", json!({ "suspend": true })).await;
    end_delay(&task.of(&child)).await;
    let job = new.claim("job").await;
    assert_eq!(new.send(&job, "sync", json!({ "calls": [payment()] })).await["status"], "running");
}

#[tokio::test]
async fn a_child_is_blocked_with_a_parent_that_has_not_passed_an_inserted_check() {
    let (task, child) = parent_and_child().await;
    let (child, new) = (task.of(&child), Worker(&task, "v2"));
    let check = json!({ "calls": [call("check", 0, json!(1))] });
    new.send(&new.claim("main").await, "sync", check).await;
    task.assert_state("blocked").await;
    end_delay(&child).await;
    let job = new.claim("job").await;
    assert_eq!(new.send(&job, "sync", json!({ "calls": [payment()] })).await["status"], "ended");
    child.assert_state("blocked").await;
    let why = child.get("explain").await["why"].take();
    assert!(why["text"].to_string().contains("It continues with its parent"), "{why}");
    assert_eq!(new.poll(&["echo", "other"]).await, None);
}

#[tokio::test]
async fn a_worker_for_a_steps_queue_waits_until_the_function_has_been_replayed() {
    for (next, pays) in [(payment(), true), (call("check", 0, json!(1)), false)] {
        let on_bank = |mut call: Value| {
            call["step"]["queue"] = json!("bank");
            json!({ "calls": [call] })
        };
        let task = suspended("v1", on_bank(payment())).await;
        Worker(&task, "v1").leave().await;
        let poll = async || {
            task.idle().await;
            let body = json!({ "worker": "teller", "build": "v2", "queue": "bank",
                "handlers": ["echo", "other"], "wait_ms": 0 });
            task.send("worker", "POST", "/v1/claims", body).await.status == 200
        };
        assert!(!poll().await && !poll().await);
        assert_eq!(task.status("main").await, "ready");
        let new = Worker(&task, "v2");
        new.announce().await;
        new.send(&new.claim("main").await, "sync", on_bank(next)).await;
        assert_eq!(poll().await, pays);
    }
}
