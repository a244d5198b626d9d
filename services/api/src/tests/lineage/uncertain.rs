//! An effect whose outcome was unknown belongs to the task that sends it next.

use serde_json::{Value, json};

use super::Scenario;

fn intent() -> Value {
    json!({ "class": "checkable", "window_ms": 1, "request_timeout_ms": 1 })
}

/// Returns a task whose payment is uncertain.
async fn uncertain() -> Scenario {
    let effect = json!({ "class": "checkable", "check": { "uses": "echo", "with": {} } });
    let undo = json!({ "uses": "echo", "with": { "key": "${{ effect.key }}" } });
    let pay = json!({ "id": "pay", "uses": "echo", "effect": effect, "undo": undo, "retry": 1 });
    let task = Scenario::start(json!([pay])).await;
    let claim = task.claim("pay").await;
    task.report(&claim, "effects/main", intent()).await;
    task.complete(&claim, json!({ "status": "failed", "class": "timeout", "message": "slow" }))
        .await;
    task
}

/// Repeats an answer until the earlier request can no longer be in flight.
pub(super) async fn rule_out(task: &Scenario) {
    loop {
        let response = task.try_answer("own", "pay", json!({ "answer": "not_happened" })).await;
        if !response.json()["detail"].to_string().contains("in flight") {
            return assert_eq!(response.status, 200, "{}", response.json());
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_fork_undoes_the_payment_that_its_source_did_not_make() {
    for is_held_first in [true, false] {
        let source = uncertain().await;
        source.ok("own", "stop", json!({})).await;
        let fork = source.fork(json!({})).await;
        if is_held_first {
            assert_eq!(
                fork.report(&fork.claim("pay").await, "effects/main", intent()).await["do"],
                "ended"
            );
            assert_eq!(fork.status("pay").await, "effect_changed");
        }
        rule_out(&source).await;
        if is_held_first {
            fork.answer("own", "pay", "send_also").await;
        }
        let (claim, key) = (fork.claim("pay").await, format!("{}/pay/main/1", fork.task));
        assert_eq!(claim["effect"]["key"], key, "{is_held_first}");
        assert_eq!(fork.report(&claim, "effects/main", intent()).await["key"], key);
        fork.complete(&claim, json!({})).await;
        fork.ok("own", "stop", json!({ "mode": "undo" })).await;
        assert_eq!(fork.run("pay~undo-1", json!({})).await["input"], json!({ "key": key }));
        fork.assert_state("cancelled").await;
    }
}

/// Completes a task whose retried child has confirmed a payment. Returns that child's claim too.
async fn confirmed_by_retry() -> (Scenario, Value) {
    let undo = json!({ "uses": "echo", "with": { "key": "${{ effect.key }}" } });
    let pay =
        json!({ "id": "pay", "uses": "echo", "effect": "idempotent", "undo": undo, "retry": 1 });
    let child = json!({ "kind": "test", "steps": [pay] });
    let task =
        Scenario::start(json!([{ "id": "fan", "uses": "task", "with": { "plan": child } }])).await;
    task.idle().await;
    let lost = json!({ "status": "failed", "class": "retryable", "message": "no answer" });
    let key = task.run("pay", lost).await["effect"]["key"].take();
    task.assert_state("blocked").await;
    task.answer("own", "fan", "retry").await;
    task.idle().await;
    let second = task.run("pay", json!({})).await;
    assert_eq!(second["effect"]["key"], key);
    task.assert_state("completed").await;
    (task, second)
}

#[tokio::test]
async fn a_fork_does_not_reuse_a_retried_childs_payment_that_is_undone_later() {
    let (task, second) = confirmed_by_retry().await;
    let fork = task.fork(json!({})).await;
    task.ok("own", "stop", json!({ "mode": "undo" })).await;
    task.idle().await;
    task.run("pay~undo-1", json!({})).await;
    task.assert_state("cancelled").await;
    fork.rewind(json!({ "to": "fan" })).await;
    fork.idle().await;
    assert_ne!(fork.claim("pay").await["effect"]["key"], second["effect"]["key"]);
}

#[tokio::test]
async fn a_retried_child_undoes_the_payment_that_only_it_has_confirmed() {
    let (task, second) = confirmed_by_retry().await;
    let key = second["effect"]["key"].clone();
    task.ok("own", "stop", json!({ "mode": "undo" })).await;
    task.idle().await;
    assert_eq!(task.run("pay~undo-1", json!({})).await["input"], json!({ "key": key }));
    task.of(&second["task"]).assert_state("cancelled").await;
    task.assert_state("cancelled").await;

    let fork = task.fork(json!({})).await;
    fork.idle().await;
    assert_ne!(fork.claim("pay").await["effect"]["key"], key, "that payment was refunded");
}
