//! Steps, tools and closures that run in their function's process.

use serde_json::{Value, json};

use super::functions::call;
use super::policy::{payment, start_early};
use super::scenario::{Scenario, with};

fn local(id: &str, options: Value) -> Value {
    with(payment(id, with(json!({ "uses": "pay" }), options)), json!({ "kind": "local" }))
}

impl Scenario {
    async fn suspend(&self, main: &Value, from: u32) -> Value {
        self.report(main, "sync", json!({ "suspend": true, "from": from })).await["status"].take()
    }
}

#[tokio::test]
async fn an_approval_wakes_the_function_instead_of_queueing_its_step() {
    let task = start_early().await;
    let (main, pay) = (task.claim("main").await, local("pay", json!({ "approval": true })));
    assert!(!task.starts(&main, &pay).await);
    assert_eq!(task.suspend(&main, 0).await, "suspended");
    task.answer("own", "pay", "approve").await;
    let main = task.claim("main").await;
    assert!(task.claims_nothing().await);
    // Whatever the code sends under the same fingerprint, the approved input runs.
    let mut changed = pay;
    changed["step"]["args"]["fee"] = json!(900);
    let synced = task.report(&main, "sync", json!({ "calls": [changed], "start": ["pay"] })).await;
    assert_eq!(synced["claims"][0]["input"], json!({ "usd": 10 }));
    task.assert_state("running").await;
}

#[tokio::test]
async fn a_function_waits_for_the_limit_of_its_step_without_a_worker() {
    let task = start_early().await;
    let limited = json!({ "concurrency": 1, "effect": "none" });
    let plan = json!({ "kind": "k", "wait_for_handlers": true,
        "steps": [{ "id": "holder", "uses": "echo", "concurrency": { "key": "pay", "max": 1 } }] });
    let main = task.claim("main").await;
    let holder = task.submit(plan).await.claim("holder").await;
    assert!(!task.starts(&main, &local("a", limited.clone())).await);
    assert_eq!(task.suspend(&main, 0).await, "suspended");
    assert!(task.claims_nothing().await);
    task.complete(&holder, json!({})).await;
    let main = task.claim("main").await;
    assert!(task.starts(&main, &local("a", limited)).await);
    task.assert_state("running").await;
}

#[tokio::test]
async fn a_paused_queue_stops_a_function_at_its_next_step() {
    let task = start_early().await;
    let main = task.claim("main").await;
    task.ok("own", "/v1/queues/default", json!({ "paused": true })).await;
    assert!(!task.starts(&main, &local("a", json!({}))).await);
    assert_ne!(task.suspend(&main, 0).await, "running");
    assert_eq!(task.status("main").await, "ready");
    assert!(task.claims_nothing().await);
}

#[tokio::test]
async fn a_closure_that_requires_approval_fails_with_the_rewrite() {
    let by_lease = json!({ "lease": { "approve": ["irreversible"] } });
    for (function, options) in [(json!({}), json!({ "approval": true })), (by_lease, json!({}))] {
        let task = start_early().await;
        task.deploy(function, json!({})).await;
        let main = task.claim("main").await;
        let closure = payment("pay", with(json!({ "uses": "pay" }), options));
        assert!(!task.starts(&main, &with(closure, json!({ "kind": "inline" }))).await);
        let step = task.get("steps/pay").await;
        assert_eq!(step["state"], "failed");
        assert!(step.to_string().contains("define a step named `pay`"), "{step}");
    }
}

#[tokio::test]
async fn an_approved_tool_asks_again_if_anything_that_it_covers_changes() {
    let tool = |says: &str, account: &str, fee: u32| {
        let call = payment("pay", json!({ "uses": "pay", "approval": { "says": says } }));
        let covers = json!({ "context": { "account": account }, "defaults": { "fee": fee } });
        with(call, json!({ "kind": "inline", "covers": covers }))
    };
    let task = start_early().await;
    let main = task.claim("main").await;
    for (says, account, fee) in [
        ("Refund", "a", 1),
        ("Refund", "b", 1),
        ("Refund", "b", 900),
        ("Pay ${{ args.usd }}", "b", 900),
    ] {
        assert!(!task.starts(&main, &tool(says, account, fee)).await);
        let evidence = [format!("default: fee = {fee}"), format!("context: account = {account:?}")];
        let says = says.replace("${{ args.usd }}", "10");
        let card = task.card("pay").await;
        assert_eq!((&card["says"], &card["evidence"]), (&json!(says), &json!(evidence)));
        task.answer("own", "pay", "approve").await;
    }
    assert!(task.starts(&main, &tool("Pay ${{ args.usd }}", "b", 900)).await);
    task.assert_state("running").await;
}

#[tokio::test]
async fn a_step_in_the_functions_process_has_no_other_queue() {
    let task = start_early().await;
    let main = task.claim("main").await;
    let covers = with(call("a", 0, json!({})), json!({ "covers": {} }));
    for made in [local("a", json!({ "queue": "other" })), covers] {
        let body = json!({ "worker": "w", "attempt": main["attempt"], "epoch": main["epoch"],
            "calls": [made] });
        let response = task.send("worker", "POST", &super::claim_path(&main, "sync"), body).await;
        assert_eq!(response.status, 422);
    }
}
