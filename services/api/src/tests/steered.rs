//! An operator cannot steer a payment past an approval or a decision through another task or step.

use serde_json::{Value, json};

use super::functions::call;
use super::scenario::{Scenario, step, with};

fn approval(id: &str) -> Value {
    json!({ "id": id, "uses": "approval", "with": { "says": "Pay", "input": { "usd": 10 } } })
}

fn tasks(id: &str, steps: Value) -> Value {
    json!({ "id": id, "uses": "task", "with": { "plan": { "kind": "child", "steps": steps } } })
}

impl Scenario {
    pub(super) async fn child(&self, step: &str) -> Self {
        self.idle().await;
        self.of(&self.get(&format!("steps/{step}/children")).await["children"][0]["id"])
    }
}

#[tokio::test]
async fn an_approval_that_was_corrected_in_a_child_task_does_not_cover_its_parent() {
    for (is_corrected, expected) in [(false, "ready"), (true, "approval")] {
        let child = tasks("tasks", json!([step("slow", &[]), approval("ask")]));
        let task = Scenario::start(json!([child, step("pay", &["tasks"])])).await;
        let child = task.child("tasks").await;
        child.answer("ana", "ask", "approve").await;
        if is_corrected {
            child.rewind(json!({ "output": { "step": "ask", "value": { "usd": 9000 } } })).await;
        }
        child.run("slow", json!({})).await;
        task.idle().await;
        assert_eq!(task.status("pay").await, expected);
        task.assert_state(if is_corrected { "waiting" } else { "queued" }).await;
    }
}

#[tokio::test]
async fn an_undeclared_effect_needs_approval_after_an_operator_supplied_a_result() {
    let main = json!({ "id": "main", "uses": "other", "function": true, "needs": "ask" });
    let task = Scenario::start(json!([approval("ask"), main])).await;
    task.answer("ana", "ask", "approve").await;
    let main = task.claim("main").await;
    task.make(&main, call("price", 0, Value::Null)).await;
    task.ok("own", "steps/price/take", json!({})).await;
    task.try_answer("own", "price", json!({ "answer": "respond", "input": 9000 })).await;
    task.make(&main, call("pay", 1, json!(9000))).await;
    assert_eq!(task.pay("pay", 9000).await["do"], "ended");
    task.answer("ana", "pay", "approve").await;
    assert_eq!(task.pay("pay", 9000).await["do"], "send");
}

#[tokio::test]
async fn a_decision_about_another_request_does_not_allow_the_same_one() {
    let task = Scenario::start(json!([step("think", &[])])).await;
    task.add("think", json!([step("pay1", &[])])).await;
    task.pay("pay1", 10).await;
    task.rewind(json!({ "to": "think" })).await;
    task.add("think", json!([step("other", &[]), step("pay2", &["other"])])).await;
    task.pay("other", 20).await;
    task.answer("own", "other", "keep").await;
    task.pay("other", 20).await;
    assert_eq!(task.pay("pay2", 10).await["do"], "kept");
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_decision_in_a_step_that_existed_before_the_rewind_leaves_the_receipt() {
    let task = Scenario::start(json!([step("think", &[])])).await;
    let then = |id: &str| json!([step("fee", &[]), step(id, &["fee"])]);
    task.add("think", then("pay1")).await;
    task.run("fee", json!({})).await;
    task.pay("pay1", 10).await;
    task.rewind(json!({ "to": "think" })).await;
    task.add("think", then("pay2")).await;
    task.pay("fee", 1).await;
    task.answer("own", "fee", "send_also").await;
    assert_eq!(task.pay("fee", 1).await["do"], "send");
    assert_eq!(task.pay("pay2", 10).await["do"], "kept");
    task.assert_state("completed").await;
}

#[tokio::test]
async fn adopted_child_tasks_are_cancelled_when_another_step_replaces_theirs() {
    let task = Scenario::start(json!([step("think", &[])])).await;
    task.add("think", json!([tasks("first", json!([approval("ask")]))])).await;
    let first = task.child("first").await;
    task.rewind(json!({ "to": "think", "all_tasks": "adopt" })).await;
    task.add("think", json!([tasks("second", json!([approval("ask")]))])).await;
    first.assert_state("cancelled").await;
}

#[tokio::test]
async fn a_fork_knows_the_payments_of_child_tasks_that_replaced_its_restored_step() {
    let task =
        Scenario::start(json!([with(step("think", &[]), json!({ "checkpoint": "a" }))])).await;
    let guarded = json!([approval("ask"), step("pay", &["ask"])]);
    task.add("think", json!([tasks("first", guarded.clone())])).await;
    task.idle().await;
    let first = task.get("checkpoints").await["checkpoints"][0]["sequence"].to_string();
    task.rewind(json!({ "to": "think" })).await;
    task.idle().await;
    task.add("think", json!([tasks("second", guarded)])).await;
    let child = task.child("second").await;
    child.answer("ana", "ask", "approve").await;
    assert_eq!(child.pay("pay", 10).await["do"], "send");
    task.assert_state("completed").await;
    let child = task.fork(json!({ "from": first })).await.child("first").await;
    child.answer("ana", "ask", "approve").await;
    assert_eq!(child.pay("pay", 10).await["do"], "kept");
}

#[tokio::test]
async fn an_adopted_approval_does_not_cover_a_step_that_is_added_after_another_rewind() {
    let then = json!([tasks("tasks", json!([approval("ask")])), step("pay", &["tasks"])]);
    let task = Scenario::start(json!([step("think", &[])])).await;
    task.add("think", then.clone()).await;
    task.child("tasks").await.answer("ana", "ask", "approve").await;
    task.idle().await;
    task.run("pay", json!({})).await;
    task.rewind(json!({ "to": "think", "all_tasks": "adopt" })).await;
    task.run("think", json!({})).await;
    task.rewind(json!({ "to": "think" })).await;
    task.add("think", then).await;
    task.idle().await;
    assert_eq!(task.status("pay").await, "approval");

    task.rewind(json!({ "to": "tasks" })).await;
    task.child("tasks").await.answer("ana", "ask", "approve").await;
    task.idle().await;
    assert_eq!(task.status("pay").await, "ready");
}
