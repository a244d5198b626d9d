//! Standing approvals.

use serde_json::{Value, json};

use super::scenario::{Scenario, step, with};

/// Starts a chain of steps with these approvals, named `s0`, `s1` and so on.
async fn start(approvals: &[Value], standing: &str) -> Scenario {
    let steps = approvals.iter().enumerate().map(|(n, approval)| {
        let needs = Vec::from_iter(n.checked_sub(1).map(|n| format!("s{n}")));
        with(step(&format!("s{n}"), &[]), json!({ "needs": needs, "approval": approval }))
    });
    Scenario::start_with(steps.collect(), json!({ "lease": { "standing": standing } })).await
}

async fn allow(task: &Scenario, who: &str, step: &str) -> (u16, Value) {
    let response = task.try_answer(who, step, json!({ "answer": "approve", "always": true })).await;
    (response.status.as_u16(), response.json())
}

#[tokio::test]
async fn later_calls_run_until_the_approval_is_revoked() {
    let task = start(&[json!(true), json!(true), json!(true)], "ec*").await;
    assert_eq!(allow(&task, "ana", "s0").await.0, 200);
    let item = &task.get("standing-approvals").await["items"][0];
    assert_eq!([&item["tool"], &item["by"]], ["echo", "user:ana"]);
    task.run("s0", json!({})).await;
    task.run("s1", json!({})).await;
    assert_eq!(task.status("s2").await, "ready");
    for _ in 0..2 {
        let left = task.send("own", "DELETE", "standing-approvals/echo", Value::Null).await;
        assert_eq!(left.json(), json!({ "items": [] }));
    }
    assert!(task.claims_nothing().await);
    assert_eq!(task.status("s2").await, "approval");
    task.answer("ana", "s2", "approve").await;
    task.run("s2", json!({})).await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn the_lease_must_permit_it() {
    let task = start(&[json!(true), json!(true)], "other").await;
    let (status, problem) = allow(&task, "ana", "s0").await;
    assert_eq!(status, 409);
    assert!(problem["detail"].to_string().contains("`lease.standing`"), "{problem}");
    assert_eq!(task.status("s0").await, "approval");
    task.ok("own", "lease", json!({ "action": "renew", "lease": { "standing": "echo" } })).await;
    assert_eq!(allow(&task, "ana", "s0").await.0, 200);
    task.ok("own", "lease", json!({ "action": "narrow", "lease": { "standing": [] } })).await;
    task.run("s0", json!({})).await;
    assert_eq!(task.status("s1").await, "approval");
}

#[tokio::test]
async fn it_needs_the_quorum_and_covers_only_requests_to_the_same_approvers() {
    let both = json!({ "by": ["user:ana", "user:ben"], "quorum": 2 });
    let ben = json!({ "by": "user:ben" });
    let task = start(&[both.clone(), both.clone(), both, ben], "echo").await;
    allow(&task, "ana", "s0").await;
    task.answer("ben", "s0", "approve").await;
    task.run("s0", json!({})).await;
    task.answer("ana", "s1", "approve").await;
    allow(&task, "ben", "s1").await;
    task.run("s1", json!({})).await;
    task.run("s2", json!({})).await;
    assert_eq!(task.status("s3").await, "approval");
    task.assert_state("waiting").await;
}

#[tokio::test]
async fn it_covers_neither_an_amended_input_nor_a_fork() {
    let task = start(&[json!(true), json!(true)], "echo").await;
    allow(&task, "ana", "s0").await;
    let fork = task.fork(json!({ "from": "0" })).await;
    assert_eq!(fork.status("s0").await, "approval");
    task.ok("own", "amend", json!({ "inputs": { "s1": { "usd": 9000 } } })).await;
    task.run("s0", json!({})).await;
    assert_eq!(task.status("s1").await, "approval");
}
