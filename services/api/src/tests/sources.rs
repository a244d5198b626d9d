//! Data sources: outdated ones block side effects.

use serde_json::{Value, json};

use super::claim_path;
use super::scenario::{Scenario, step, with};

impl Scenario {
    /// Runs a step that reads a version of `prices`.
    async fn read(&self, step: &str, version: &str) {
        let claim = self.claim(step).await;
        self.report(&claim, "sources", json!({ "name": "prices", "version": version })).await;
        self.complete(&claim, json!({})).await;
    }

    async fn announce(&self, version: &str) {
        self.ok("own", "/v1/sources", json!({ "name": "prices", "version": version })).await;
    }

    async fn task_hold(&self) -> Value {
        self.get("").await["holds"][0].clone()
    }

    async fn answer_task(&self, answer: &str) {
        self.ok("own", "answers", json!({ "answer": answer })).await;
    }
}

fn read_and_pay() -> Value {
    json!([step("read", &[]), step("pay", &["read"]), step("again", &["pay"])])
}

#[tokio::test]
async fn retry_reruns_the_reader_and_keep_lasts_until_the_next_version() {
    let task = Scenario::start(read_and_pay()).await;
    task.read("read", "1").await;
    task.announce("2").await;
    assert_eq!(task.pay("pay", 10).await["do"], "ended");
    let hold = task.task_hold().await;
    assert_eq!(hold["reason"], "stale_data");
    assert!(hold["message"].to_string().contains("step `read` read version `1` of `prices`"));
    task.answer_task("retry").await;
    task.read("read", "2").await;
    task.announce("3").await;
    assert_eq!(task.pay("pay", 10).await["do"], "ended");
    task.answer_task("keep").await;
    assert_eq!(task.pay("pay", 10).await["do"], "send");
    task.announce("4").await;
    assert_eq!(task.pay("again", 20).await["do"], "ended");
    let retry = task.send("own", "POST", "answers", json!({ "answer": "retry" })).await.json();
    assert!(retry["detail"].to_string().contains(&format!("rewind {}/read", task.task)), "{retry}");
    task.assert_state("blocked").await;
}

#[tokio::test]
async fn a_declared_effect_does_not_start_and_a_fork_inherits_the_version() {
    let pay = with(step("pay", &["read"]), json!({ "effect": "idempotent" }));
    let task = Scenario::start(json!([step("read", &[]), pay])).await;
    task.read("read", "1").await;
    let fork = task.fork(json!({})).await;
    task.announce("2").await;
    assert!(task.claims_nothing().await);
    for task in [&task, &fork] {
        assert_eq!(task.task_hold().await["reason"], "stale_data");
        task.assert_state("blocked").await;
    }
    task.rewind(json!({ "to": "read" })).await;
    task.read("read", "2").await;
    task.run("pay", json!({})).await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_child_task_is_blocked_by_the_data_of_its_parent() {
    let plan = json!({ "kind": "child", "steps": [step("pay", &[])] });
    let tasks = json!({ "id": "tasks", "uses": "task", "needs": "read", "with": { "plan": plan } });
    let task = Scenario::start(json!([step("read", &[]), tasks])).await;
    task.read("read", "1").await;
    task.announce("2").await;
    let child = task.child("tasks").await;
    assert_eq!(child.pay("pay", 10).await["do"], "ended");
    child.answer_task("keep").await;
    assert_eq!(child.pay("pay", 10).await["do"], "send");
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_source_outside_the_lease_waits_for_a_grant() {
    let task = Scenario::start_with(read_and_pay(), json!({ "lease": { "data": "crm/*" } })).await;
    let claim = task.claim("read").await;
    task.report(&claim, "sources", json!({ "name": "crm/7", "version": "1" })).await;
    let body = json!({ "worker": "w", "attempt": 1, "epoch": 1, "name": "prices", "version": "1" });
    let refused = task.send("worker", "POST", &claim_path(&claim, "sources"), body).await;
    assert_eq!(refused.problem(), "limit_reached");
    assert_eq!(task.task_hold().await["reason"], "lease_data");
    task.answer_task("grant").await;
    task.report(&claim, "sources", json!({ "name": "prices", "version": "1" })).await;
    assert_eq!(task.get("lease").await["data"], json!(["crm/*", "prices"]));
    task.assert_state("running").await;
}
