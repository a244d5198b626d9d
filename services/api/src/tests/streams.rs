//! The chunks that steps emit.

use serde_json::{Value, json};

use super::claim_path;
use super::scenario::{Scenario, step};

async fn emit(task: &Scenario, claim: &Value, offset: usize, chunks: Value) -> Value {
    task.report(claim, "chunks", json!({ "offset": offset, "chunks": chunks })).await
}

/// Reads the stream of a task that has ended.
async fn read(task: &Scenario, after: &Value) -> Vec<Value> {
    let response = task.send("own", "GET", &format!("stream?after={after}"), Value::Null).await;
    let text = String::from_utf8(response.body.to_vec()).unwrap();
    let data = text.lines().filter_map(|line| line.strip_prefix("data: "));
    data.map(|json| serde_json::from_str(json).unwrap()).collect()
}

fn summary(events: &[Value]) -> Value {
    events.iter().map(|event| event.get("data").unwrap_or(&event["type"]).clone()).collect()
}

#[tokio::test]
async fn a_stream_marks_retries_ignores_duplicates_and_resumes_after_any_event() {
    let task = Scenario::start(json!([step("talk", &[])])).await;
    let first = task.claim("talk").await;
    emit(&task, &first, 0, json!(["a", "b"])).await;
    assert_eq!(emit(&task, &first, 1, json!(["b", "c"])).await["next_offset"], 3);
    emit(&task, &first, 0, json!(["a"])).await;
    task.report(&first, "hand-back", json!({})).await;
    let second = task.claim("talk").await;
    let late = json!({ "worker": "w", "attempt": 1, "epoch": 1, "offset": 3, "chunks": ["late"] });
    let late = task.send("worker", "POST", &claim_path(&first, "chunks"), late).await;
    assert_eq!(late.problem(), "fenced");
    emit(&task, &second, 0, json!(["d"])).await;
    emit(&task, &second, 5, json!(["e"])).await;
    task.complete(&second, json!({})).await;
    task.assert_state("completed").await;
    let events = read(&task, &json!(0)).await;
    assert_eq!(summary(&events), json!(["a", "b", "c", "retry", "d", "gap", "e", "end"]));
    for (n, event) in events[..7].iter().enumerate() {
        assert_eq!(read(&task, &event["id"]).await, events[n + 1..]);
    }
    assert_eq!(task.send("own", "GET", "stream?after=99999", Value::Null).await.status, 400);
}

#[tokio::test]
async fn the_oldest_chunks_are_dropped() {
    let task = Scenario::start(json!([step("talk", &[])])).await;
    let claim = task.claim("talk").await;
    for n in 0..22 {
        emit(&task, &claim, n, json!([[n, "x".repeat(200_000)]])).await;
    }
    task.complete(&claim, json!({})).await;
    let events = read(&task, &json!(0)).await;
    assert_eq!(events[0]["type"], "gap");
    let kept = Vec::from_iter(events.iter().filter_map(|event| event["data"][0].as_u64()));
    assert_eq!(kept, Vec::from_iter(3..22));
}
