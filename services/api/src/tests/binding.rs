//! An answer covers one request, and is refused if it arrives again for a later one.

use serde_json::{Value, json};

use super::scenario::{Scenario, step, with};

fn guarded(id: &str, needs: &[&str]) -> Value {
    with(step(id, needs), json!({ "approval": { "by": ["user:ana"] } }))
}

/// Builds an answer to a step's current request.
async fn answer_to(task: &Scenario, step: &str, answer: Value) -> Value {
    task.idle().await;
    with(answer, json!({ "digest": task.question(step).await["digest"] }))
}

async fn is_accepted(task: &Scenario, path: &str, answer: &Value) -> bool {
    task.idle().await;
    let response = task.send("ana", "POST", path, answer.clone()).await;
    assert!([200, 409].contains(&response.status.as_u16()), "{}", response.json());
    response.status == 200
}

#[tokio::test]
async fn a_decision_that_is_resent_after_a_rewind_is_refused() {
    let task = Scenario::start(json!([guarded("pay", &[])])).await;
    let approval = answer_to(&task, "pay", json!({ "answer": "approve" })).await;
    let rejection = answer_to(&task, "pay", json!({ "answer": "reject" })).await;
    assert!(is_accepted(&task, "steps/pay/answers", &approval).await);
    task.run("pay", json!({})).await;
    task.rewind(json!({ "to": "pay" })).await;
    for stale in [&approval, &rejection] {
        assert!(!is_accepted(&task, "steps/pay/answers", stale).await, "{stale}");
    }
    task.answer("ana", "pay", "approve").await;
    task.run("pay", json!({})).await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn an_approval_does_not_cover_the_next_identical_step() {
    let task = Scenario::start(json!([guarded("a", &[]), guarded("b", &["a"])])).await;
    let approval = answer_to(&task, "a", json!({ "answer": "approve" })).await;
    assert!(is_accepted(&task, "answers", &approval).await);
    task.run("a", json!({})).await;
    assert!(!is_accepted(&task, "answers", &approval).await);
}

#[tokio::test]
async fn a_response_that_is_resent_after_a_rewind_is_refused() {
    let task =
        Scenario::start(json!([{ "id": "a", "uses": "input", "with": { "says": "?" } }])).await;
    let response = answer_to(&task, "a", json!({ "answer": "respond", "input": 1 })).await;
    assert!(is_accepted(&task, "steps/a/answers", &response).await);
    task.rewind(json!({ "to": "a" })).await;
    assert!(!is_accepted(&task, "steps/a/answers", &response).await);
    let unbound = json!({ "answer": "respond", "input": 2 });
    assert!(is_accepted(&task, "steps/a/answers", &unbound).await);
}

#[tokio::test]
async fn an_answer_to_a_hold_that_was_replaced_is_refused() {
    let task = Scenario::start(json!([step("a", &[])])).await;
    let failure = json!({ "status": "failed", "class": "permanent", "message": "m" });
    task.run("a", failure.clone()).await;
    let digest = task.get("steps/a").await["hold"]["digest"].clone();
    let answer = |answer| json!({ "answer": answer, "digest": digest });
    assert!(is_accepted(&task, "steps/a/answers", &answer("retry")).await);
    task.run("a", failure).await;
    for stale in ["retry", "skip", "stop"] {
        assert!(!is_accepted(&task, "steps/a/answers", &answer(stale)).await, "{stale}");
    }
    task.assert_state("blocked").await;
}

#[tokio::test]
async fn a_suggested_command_answers_only_the_hold_that_it_was_shown_for() {
    let task = Scenario::start(json!([guarded("pay", &[])])).await;
    let failure = json!({ "status": "failed", "class": "permanent", "message": "m" });
    for word in ["approve", "retry"] {
        task.idle().await;
        let text = task.get("explain").await["why"]["text"].to_string();
        let (_, rest) = text.split_once(&format!("/pay {word} --digest ")).expect(&text);
        let answer = json!({ "answer": word, "digest": rest.split(' ').next() });
        assert!(is_accepted(&task, "steps/pay/answers", &answer).await, "{answer}");
        task.run("pay", failure.clone()).await;
        assert!(!is_accepted(&task, "steps/pay/answers", &answer).await, "{answer}");
    }
}
