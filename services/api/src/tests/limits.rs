//! Requests reach their documented sizes, and accept the text that people type.

use serde_json::{Value, json};
use standfast_domain::json::VALUE_BYTES_MAX;
use standfast_domain::plan::read::GOAL_BYTES_MAX;

use super::{TestApi, chain, claim_path, holder, request};

/// Returns a string whose JSON encoding has exactly `bytes` bytes.
fn json_of_size(bytes: usize) -> Value {
    json!("x".repeat(bytes - 2))
}

#[tokio::test]
async fn an_amended_goal_can_be_as_long_as_a_submitted_one() {
    let world = TestApi::open().await;
    let task = format!("/v1/tasks/{}", world.submit(&chain(&["a"])).await);
    let (path, goal) = (format!("{task}/amend"), "x".repeat(GOAL_BYTES_MAX));
    let rejected = world.post(&path, &json!({ "goal": format!("{goal}x") })).await;
    assert_eq!(rejected.json()["errors"][0]["pointer"], "/goal");
    assert_eq!(world.post(&path, &json!({ "goal": goal })).await.status, 200);
    assert_eq!(world.get(&task).await.json()["goal"], goal);
}

#[tokio::test]
async fn a_signal_payload_has_the_limit_of_a_result() {
    let world = TestApi::open().await;
    let step = json!({ "id": "a", "uses": "signal", "with": { "name": "paid" } });
    let task = world.submit(&json!({ "kind": "test", "steps": [step] })).await;
    let path = format!("/v1/tasks/{task}/signals");
    let signal = |bytes| json!({ "name": "paid", "payload": json_of_size(bytes) });
    let rejected = world.post(&path, &signal(VALUE_BYTES_MAX + 1)).await;
    assert_eq!(rejected.json()["errors"][0]["pointer"], "/payload");
    assert_eq!(world.post(&path, &signal(300_000)).await.json()["became"], "taken");
}

#[tokio::test]
async fn a_corrected_output_has_the_limit_of_a_result() {
    let world = TestApi::open().await;
    let task = format!("/v1/tasks/{}", world.submit(&chain(&["a", "b"])).await);
    world.complete(&world.claim().await, json!({ "status": "succeeded" })).await;
    let correction = |bytes| json!({ "output": { "step": "a", "value": json_of_size(bytes) } });
    let preview = format!("{task}/rewind/plan");
    let rejected = world.post(&preview, &correction(VALUE_BYTES_MAX + 1)).await;
    assert_eq!(rejected.json()["errors"][0]["pointer"], "/output/value");
    let mut body = correction(300_000);
    body["digest"] = world.post(&preview, &body).await.json()["digest"].take();
    assert_eq!(world.post(&format!("{task}/rewind"), &body).await.status, 200);
    assert!(
        world.get(&format!("{task}/steps/a")).await.json()["output"] == body["output"]["value"]
    );
}

#[tokio::test]
async fn time_filters_accept_a_date() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a"])).await;
    let task = world.get(&format!("/v1/tasks/{task}")).await.json();
    let date = &task["created_at"].as_str().unwrap()[..10];
    for (filter, expected) in [("created_after", 1), ("created_before", 0)] {
        let page = world.get(&format!("/v1/tasks?{filter}={date}")).await.json();
        assert_eq!(page["tasks"].as_array().unwrap().len(), expected, "{filter}");
    }
    assert_eq!(world.get("/v1/tasks?created_after=2026-02-30").await.problem(), "invalid_request");
}

#[tokio::test]
async fn logs_and_failure_messages_keep_zero_width_joiners() {
    let (world, text) = (TestApi::open().await, "👩\u{200d}💻 a\u{200c}b");
    let step = format!("/v1/tasks/{}/steps/a", world.submit(&chain(&["a"])).await);
    let claim = world.claim().await;
    let path = claim_path(&claim, &format!("log?{}&offset=0", holder(&claim)));
    world.send(request("POST", &path, &[("content-type", "text/plain")], text)).await;
    assert_eq!(world.get(&format!("{step}/log")).await.json()["text"], text);
    let failure = json!({ "status": "failed", "class": "permanent", "message": text });
    world.complete(&claim, failure).await;
    assert_eq!(world.get(&step).await.json()["failure"]["message"], text);
}

#[tokio::test]
async fn errors_echo_non_ascii_text_unescaped() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a"])).await;
    for (route, field) in [("stop", "mode"), ("steps/a/escalate", "to"), ("rewind/plan", "to")] {
        let path = format!("/v1/tasks/{task}/{route}");
        let problem = world.post(&path, &json!({ field: "张三" })).await.json();
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains('张') && !detail.contains("\\u"), "{problem}");
    }
}
