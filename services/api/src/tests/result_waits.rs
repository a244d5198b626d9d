//! Batch submission, and waiting for results.

use std::time::Duration;

use futures::StreamExt;
use serde_json::{Value, json};
use standfast_engine::installation::tokens::Role;

use super::{JSON, TestApi, chain, request};

#[tokio::test]
async fn the_items_of_a_batch_are_independent_and_idempotent() {
    let world = TestApi::open().await;
    let keyed = json!({"plan": chain(&["a"]), "idempotency_key": "müller-1"});
    let changed = json!({"plan": chain(&["b"]), "idempotency_key": "müller-1"});
    let batch = async |items: String| {
        let body = format!(r#"{{"tasks": [{items}]}}"#);
        world.send(request("POST", "/v1/tasks/batch", &[JSON], body)).await.json()
    };
    let first = batch(format!(r#"{keyed}, {{"plan": {{}}}}, {{"plan": "\ud83d"}}, {keyed}"#)).await;
    let (results, id) = (&first["results"], &first["results"][0]["submitted"]["id"]);
    assert_eq!([1, 2].map(|n| results[n]["problem"]["status"].clone()), [422, 400], "{first}");
    assert_eq!(&results[3]["submitted"]["id"], id);
    assert_eq!(batch(changed.to_string()).await["results"][0]["problem"]["status"], 409);
    let headers = [JSON, ("idempotency-key", "müller-1")];
    let single =
        world.send(request("POST", "/v1/tasks", &headers, chain(&["a"]).to_string())).await;
    assert_eq!((single.status.as_u16(), &single.json()["id"]), (200, id));
    let mut in_plan = chain(&["a"]);
    in_plan["idempotency_key"] = json!("müller-2");
    world.submit(&in_plan).await;
    assert_eq!(batch(["{}"; 1_001].join(",")).await["errors"][0]["pointer"], "/tasks");
}

#[tokio::test]
async fn a_stream_sends_each_result_when_it_is_available() {
    let world = TestApi::open().await;
    let tasks = [world.submit(&chain(&["a"])).await, world.submit(&chain(&["a"])).await];
    let body = json!({"tasks": [tasks[0], tasks[1], tasks[0], "nonsense"], "wait_ms": 30_000});
    let response = world.stream(request("POST", "/v1/results", &[JSON], body.to_string())).await;
    let chunks = response.into_body().into_data_stream();
    let mut lines = chunks.map(|line| serde_json::from_slice::<Value>(&line.unwrap()).unwrap());
    assert_eq!(lines.next().await.unwrap()["problem"]["status"], 404);
    for (outcome, status) in [
        (json!({"status": "succeeded", "output": 7}), "completed"),
        (json!({"status": "failed", "class": "retryable", "message": "no"}), "blocked"),
    ] {
        let claim = world.claim().await;
        let (line, _) = tokio::join!(lines.next(), world.complete(&claim, outcome));
        let line = line.unwrap();
        assert_eq!((&line["task"], &line["result"]["status"]), (&claim["task"], &json!(status)));
    }
    assert_eq!(lines.next().await, None);
}

#[tokio::test]
async fn a_stream_hides_the_tasks_of_others() {
    let world = TestApi::open().await;
    let body = json!({"tasks": [world.submit(&chain(&["a"])).await]}).to_string();
    let bearer = format!("Bearer {}", world.token(Role::Publisher, "user:other").await);
    let headers = [JSON, ("authorization", &bearer)];
    let response = world.send(request("POST", "/v1/results", &headers, body)).await;
    assert_eq!(response.json()["problem"]["status"], 404);
}

#[tokio::test]
async fn ten_thousand_waits_are_all_notified() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a"])).await;
    let path = format!("/v1/tasks/{task}/result?wait_ms=");
    assert_eq!(world.get(&format!("{path}1")).await.json()["status"], "pending");
    let (path, claim) = (format!("{path}30000"), world.claim().await);
    // With the clock stopped, no timeout or periodic recheck can stand in for the notification.
    // Tokio does not advance a paused clock while a blocking task runs.
    let (_running, finished) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || finished.recv());
    tokio::time::pause();
    let wait = async || world.get(&path).await.json();
    let waits = futures::future::join_all((0..10_000).map(|_| wait()));
    let complete = async {
        while world.api.result_waits.available_permits() > crate::RESULT_WAITS_MAX - 10_000 {
            tokio::task::yield_now().await;
        }
        world.complete(&claim, json!({"status": "succeeded", "output": 7})).await;
    };
    let (results, ()) = tokio::join!(waits, complete);
    assert!(results.iter().all(|result| result["output"] == 7));
}

#[tokio::test]
async fn a_result_is_announced_to_other_processes() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a"])).await;
    let claim = world.claim().await;
    let pending = world.submit(&chain(&["a"])).await;
    let ids = [&task, &pending].map(|id| crate::middleware::extract::task_id(id).unwrap());
    let other = world.second_engine();
    let mut watch = other.watch_results(ids.clone().into());
    watch.changed().await; // the subscription has started
    world.complete(&claim, json!({"status": "succeeded"})).await;
    // A periodic recheck would name both tasks.
    let notified = async { while watch.changed().await != [ids[0].clone()].into() {} };
    tokio::time::timeout(Duration::from_secs(60), notified).await.unwrap();
}
