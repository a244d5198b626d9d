//! Only those who could have given an answer can correct it.

use serde_json::{Value, json};

use super::functions::call;
use super::scenario::{Scenario, step};

fn question() -> Value {
    json!({ "id": "ask", "uses": "input", "with": { "says": "Refund?", "by": ["user:ana"] } })
}

fn correction(step: &str) -> Value {
    json!({ "output": { "step": step, "value": true } })
}

async fn may_correct(task: &Scenario, who: &str, step: &str) -> bool {
    task.idle().await;
    let response = task.send(who, "POST", "rewind/plan", correction(step)).await;
    assert!([200, 403].contains(&response.status.as_u16()), "{}", response.json());
    response.status == 200
}

async fn respond(task: &Scenario) {
    task.idle().await;
    let response = json!({ "answer": "respond", "input": false });
    assert_eq!(task.try_answer("ana", "ask", response).await.status, 200);
}

#[tokio::test]
async fn a_named_persons_answer_is_corrected_only_by_that_person_and_leaves_a_trace() {
    let task = Scenario::start(json!([question(), step("pay", &["ask"])])).await;
    respond(&task).await;
    let fork = task.fork(json!({ "from": "ask" })).await;
    for task in [&task, &fork] {
        assert!(!may_correct(task, "own", "ask").await);
    }
    let other_input = json!({ "from": "ask", "input": { "usd": 9000 } });
    assert_eq!(task.send("own", "POST", "forks", other_input).await.status, 409);
    let mut request = correction("ask");
    request["digest"] = task.ok("ana", "rewind/plan", request.clone()).await["digest"].clone();
    assert_eq!(task.send("own", "POST", "rewind", request.clone()).await.status, 403);
    task.ok("ana", "rewind", request).await;
    let text = task.get("explain").await["stands"]["text"].to_string();
    assert!(text.contains("the output of `ask` was corrected: user:ana"), "{text}");
}

#[tokio::test]
async fn an_answer_is_not_corrected_through_the_parent_task() {
    let plan = json!({ "kind": "child", "steps": [question()] });
    let child = json!({ "id": "ask", "uses": "task", "with": { "plan": plan } });
    let task = Scenario::start(json!([child])).await;
    respond(&task).await;
    assert!(!may_correct(&task, "own", "ask").await);
    assert!(may_correct(&task, "ana", "ask").await);
}

#[tokio::test]
async fn a_signal_is_corrected_only_by_an_allowed_sender() {
    let wait = json!({ "name": "paid", "by": ["user:ana"] });
    let task = Scenario::start(json!([{ "id": "ask", "uses": "signal", "with": wait }])).await;
    respond(&task).await;
    assert!(!may_correct(&task, "own", "ask").await);
    assert!(may_correct(&task, "ana", "ask").await);
}

#[tokio::test]
async fn an_accepted_result_is_corrected_only_by_its_reviewer() {
    let task = Scenario::start(json!([{ "id": "main", "uses": "other", "function": true }])).await;
    let main = task.claim("main").await;
    let mut review = call("accept-1", 0, json!({ "result": 1 }));
    (review["step"]["uses"], review["kind"]) = (json!("accept"), json!("inline"));
    review["covers"] = json!({});
    review["step"]["approval"] = json!({ "by": ["user:ana"] });
    task.make(&main, review).await;
    task.answer("ana", "accept-1", "approve").await;
    let started = task.report(&main, "sync", json!({ "start": ["accept-1"] })).await;
    task.complete(&started["claims"][0], json!({})).await;
    task.complete(&main, json!({ "output": 1 })).await;
    for step in ["accept-1", "main"] {
        assert!(!may_correct(&task, "own", step).await, "{step}");
        assert!(may_correct(&task, "ana", step).await, "{step}");
    }
}

#[tokio::test]
async fn a_correction_keeps_a_tools_changes_to_its_context() {
    let stored = |value| json!({ "$python": { "changes": { "price": 80 } }, "$value": value });
    for length in [1, 300_000] {
        let task =
            Scenario::start(json!([step("discount", &[]), step("pay", &["discount"])])).await;
        task.run("discount", json!({ "output": stored(json!("a".repeat(length))) })).await;
        task.rewind(correction("discount")).await;
        assert_eq!(task.get("steps/discount").await["output"], stored(json!(true)));
    }
}
