//! The answers that `explain` offers end their holds, and it says what a step is waiting for.

use serde_json::{Value, json};
use standfast_engine::installation::tokens::Role;

use super::functions::call;
use super::scenario::{Scenario, step, with};
use super::{JSON, claim_path, request};

fn failure(error: Value) -> Value {
    json!({ "outcome": { "status": "failed", "class": "permanent", "message": "m" }, "error": error })
}

/// Starts a function that makes the call `a`.
async fn function() -> (Scenario, Value) {
    let task = Scenario::start(json!([{ "id": "main", "uses": "other", "function": true }])).await;
    let main = task.claim("main").await;
    task.make(&main, call("a", 0, json!(1))).await;
    (task, main)
}

/// Fails the function with an error, retries it, and returns whether the call has to run again.
async fn retry_reruns_call(task: &Scenario, main: &Value, error: &str) -> bool {
    task.report(main, "complete", failure(json!({ "type": error }))).await;
    assert!(task.get("explain").await["why"]["text"].to_string().contains("standfast rewind"));
    task.answer("own", "main", "retry").await;
    let main = task.claim("main").await;
    task.make(&main, call("a", 0, json!(1))).await;
    task.status("a").await == "ready"
}

#[tokio::test]
async fn a_retry_reruns_a_skipped_call_only_if_the_skip_failed_the_function() {
    for (error, reruns) in [("Skipped", true), ("KeyError", false)] {
        let (task, main) = function().await;
        task.ok("own", "steps/a/take", json!({})).await;
        task.answer("own", "a", "skip").await;
        assert_eq!(retry_reruns_call(&task, &main, error).await, reruns, "{error}");
    }
}

#[tokio::test]
async fn a_retry_asks_the_model_again_after_a_malformed_reply() {
    for (error, reruns) in [("ModelBehaviorError", true), ("KeyError", false)] {
        let (task, main) = function().await;
        task.run("a", json!({ "output": "four" })).await;
        assert_eq!(retry_reruns_call(&task, &main, error).await, reruns, "{error}");
    }
}

/// Fails a step that has recorded an irreversible effect.
async fn uncertain(request_timeout_ms: u64, error: Value) -> (Scenario, Value) {
    let task = Scenario::start(json!([step("pay", &[])])).await;
    let worker = json!({ "worker": "w", "queues": ["default"], "handlers": [{ "name": "echo" }] });
    task.ok("worker", "/v1/workers", worker).await;
    let claim = task.claim("pay").await;
    let intent =
        json!({ "class": "irreversible", "request": 1, "request_timeout_ms": request_timeout_ms });
    task.report(&claim, "effects/main.handler", intent).await;
    task.report(&claim, "complete", failure(error)).await;
    assert_eq!(task.status("pay").await, "uncertain_effect");
    (task, claim)
}

async fn not_happened(task: &Scenario) -> Value {
    task.try_answer("own", "pay", json!({ "answer": "not_happened" })).await.json()
}

#[tokio::test]
async fn an_effect_is_resolved_at_once_if_its_handler_has_raised() {
    let (task, _) = uncertain(1_800_000, json!({ "type": "ConnectionError" })).await;
    assert_eq!(not_happened(&task).await["step_state"], "ready");
    let (task, _) = uncertain(1_800_000, Value::Null).await;
    assert!(not_happened(&task).await.to_string().contains("may still be in flight"));
}

#[tokio::test]
async fn not_happened_is_refused_until_an_abandoned_handler_has_returned() {
    let running = json!({ "cause": "StillRunning: the handler has not returned" });
    let (task, claim) = uncertain(1_000, running).await;
    assert!(not_happened(&task).await.to_string().contains("worker w is still running"));
    let ended = json!({ "worker": "w", "attempt": 1, "epoch": claim["epoch"],
        "outcome": { "status": "failed", "class": "cancelled", "message": "it has returned" } });
    task.send("ana", "POST", &claim_path(&claim, "complete"), ended.clone()).await;
    assert!(not_happened(&task).await.to_string().contains("worker w is still running"));
    task.send("worker", "POST", &claim_path(&claim, "complete"), ended).await;
    assert_eq!(not_happened(&task).await["step_state"], "ready");
    task.assert_state("running").await;
}

#[tokio::test]
async fn a_completion_check_does_not_offer_to_skip_an_uncertain_effect() {
    let task = Scenario::start(json!([step("pay", &[])])).await;
    let claim = task.claim("pay").await;
    task.report(&claim, "effects/main", json!({ "class": "irreversible", "request": 1 })).await;
    task.complete(&claim, json!({})).await;
    task.assert_state("blocked").await;
    let hold = &task.get("").await["holds"][0];
    assert_eq!((&hold["reason"], &hold["suggested"]), (&json!("verification"), &Value::Null));
    assert!(!hold["answers"].to_string().contains("skip"), "{hold}");
}

#[tokio::test]
async fn a_limit_names_only_the_holders_that_the_caller_may_see() {
    let limited = |id| with(step(id, &[]), json!({ "concurrency": { "key": "k", "max": 1 } }));
    let hers = Scenario::start(json!([limited("private")])).await;
    hers.claim("private").await;
    let token = format!("Bearer {}", hers.world.token(Role::Publisher, "user:max").await);
    let send = async |method, path: &str, body: Value| {
        let headers = [JSON, ("authorization", token.as_str())];
        hers.world.send(request(method, path, &headers, body.to_string())).await.json()
    };
    let plan = json!({ "kind": "test", "wait_for_handlers": true, "steps": [limited("a")] });
    let his = hers.of(&send("POST", "/v1/tasks", plan).await["id"]);
    assert!(his.claims_nothing().await);
    assert_eq!(his.get("steps/a").await["waiting_for"], "concurrency");
    assert!(his.get("explain").await.to_string().contains(&hers.task));
    let seen = send("GET", &format!("/v1/tasks/{}/explain", his.task), Value::Null).await;
    let seen = seen.to_string();
    assert!(seen.contains("held by 1 step of other tasks"), "{seen}");
    assert!(!seen.contains(&hers.task) && !seen.contains("private"), "{seen}");
}

#[tokio::test]
async fn a_step_in_a_paused_queue_says_so() {
    let task = Scenario::start(json!([step("a", &[])])).await;
    task.ok("own", "/v1/queues/default", json!({ "paused": true })).await;
    assert_eq!(task.get("steps/a").await["waiting_for"], "queue_paused");
    assert_eq!(task.get("").await["waiting_for"], "queue_paused");
}
