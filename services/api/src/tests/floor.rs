//! A caller can add terms to a definition, but never remove one.

use serde_json::{Value, json};

use super::functions::call;
use super::policy::{installation, payment, start_early};
use super::scenario::{Scenario, step, with};

fn finance() -> Value {
    json!({ "approval": { "by": ["user:ana", "user:ben"], "quorum": 2 } })
}

fn weakenings() -> [Value; 5] {
    let escalation = json!({ "expires": "1h", "on_expiry": { "escalate": "user:own" } });
    [
        json!({ "approval": false }),
        json!({ "approval": { "expires": "1h" }, "effect": "none" }),
        json!({ "approval": { "by": ["user:own", "user:ana", "user:ben"], "quorum": 1 } }),
        json!({ "approval": { "if": "false", "unattended": true } }),
        json!({ "approval": escalation }),
    ]
}

impl Scenario {
    async fn assert_needs_finance(&self, step: &str, context: &Value) {
        assert!(self.claims_nothing().await, "{context}");
        let question = self.question(step).await;
        assert_eq!(question["by"], json!(["user:ana", "user:ben"]), "{context}");
        assert!(!question.to_string().contains("escalate"), "{question}");
        let approve = json!({ "answer": "approve" });
        assert_eq!(self.try_answer("own", step, approve).await.status, 403, "{context}");
        self.answer("ana", step, "approve").await;
        assert!(self.claims_nothing().await, "{context}");
        self.answer("ben", step, "approve").await;
        assert_eq!(self.claim(step).await["effect"]["class"], "irreversible", "{context}");
    }
}

#[tokio::test]
async fn a_submission_cannot_weaken_an_approval() {
    for options in weakenings() {
        let world = installation().await;
        world.deploy(json!({}), finance()).await;
        let plan = json!({ "kind": "k", "steps": [with(step("main", &[]), options.clone())] });
        for body in [plan, with(json!({ "function": "echo" }), options.clone())] {
            world.submit(body.clone()).await.assert_needs_finance("main", &body).await;
        }
    }
}

#[tokio::test]
async fn an_approval_from_before_the_definition_was_known_is_raised_at_the_claim() {
    for options in weakenings() {
        let task = Scenario::start(json!([with(step("pay", &[]), options.clone())])).await;
        if task.status("pay").await == "approval" {
            task.answer("own", "pay", "approve").await;
        }
        task.deploy(json!({}), finance()).await;
        task.assert_needs_finance("pay", &options).await;
        task.assert_state("running").await;
    }
}

#[tokio::test]
async fn a_call_or_an_added_step_cannot_weaken_an_approval() {
    for options in weakenings() {
        let task = start_early().await;
        task.deploy(json!({}), finance()).await;
        let main = task.claim("main").await;
        task.make(&main, payment("pay", options.clone())).await;
        task.assert_needs_finance("pay", &options).await;

        let first = json!({ "id": "first", "uses": "other", "function": false });
        let viewers = json!({ "viewers": ["user:ana", "user:ben"] });
        let task = Scenario::start_with(json!([first]), viewers).await;
        task.deploy(json!({}), finance()).await;
        task.add("first", json!([with(step("pay", &[]), options.clone())])).await;
        task.assert_needs_finance("pay", &options).await;
    }
}

#[tokio::test]
async fn terms_that_cannot_be_combined_are_refused_at_submission() {
    let world = installation().await;
    let limited = with(finance(), json!({ "concurrency": 1 }));
    world.deploy(json!({ "approvers": ["user:ben"] }), limited).await;
    for (start, pointer) in [
        (json!({ "function": "echo", "approval": { "by": "user:own" } }), "/approval/by"),
        (json!({ "function": "echo", "concurrency": { "key": "own", "max": 1 } }), "/concurrency"),
        (json!({ "function": "other", "approvers": ["user:own"] }), "/approvers"),
    ] {
        let response = world.send("own", "POST", "/v1/tasks", start).await;
        assert_eq!(response.status, 422);
        assert!(response.json().to_string().contains(pointer), "{}", response.json());
    }
}

#[tokio::test]
async fn a_submitter_cannot_raise_a_concurrency_limit() {
    let world = installation().await;
    world.deploy(json!({}), json!({ "concurrency": 1 })).await;
    for _ in 0..2 {
        world.submit(json!({ "function": "echo", "concurrency": 100 })).await;
    }
    world.claim("main").await;
    assert!(world.claims_nothing().await);
}

#[tokio::test]
async fn a_submitter_can_only_lower_a_budget() {
    for (is_early, wanted, expected) in [(false, 100, 2), (true, 100, 2), (false, 1, 1)] {
        let (world, lease) = (installation().await, json!({ "lease": { "limits": { "usd": 2 } } }));
        if !is_early {
            world.deploy(lease.clone(), json!({})).await;
        }
        let start = json!({ "function": "other", "wait_for_handlers": true,
            "lease": { "limits": { "usd": wanted } } });
        let task = world.submit(start).await;
        world.deploy(lease, json!({})).await;
        task.claim("main").await;
        assert_eq!(task.usd_limit().await, json!(expected * 1_000_000));
        task.assert_state("running").await;
    }
}

#[tokio::test]
async fn a_functions_approvers_replace_those_that_its_submitter_named() {
    let main = json!([{ "id": "main", "uses": "other", "function": true }]);
    let task = Scenario::start_with(main, json!({ "approvers": ["user:own"] })).await;
    task.deploy(json!({ "approvers": ["user:ben"] }), json!({})).await;
    let main = task.claim("main").await;
    task.make(&main, payment("pay", json!({ "approval": true }))).await;
    assert_eq!(task.question("pay").await["by"], json!(["user:ben"]));

    let plan =
        json!({ "kind": "k", "steps": [with(step("pay", &[]), json!({ "approval": true }))] });
    let start = json!({ "id": "child", "uses": "task", "with": { "plan": plan } });
    task.make(&main, with(call("child", 0, json!({})), json!({ "step": start }))).await;
    task.idle().await;
    let child = task.of(&task.get("steps/child/children").await["children"][0]["id"]);
    assert_eq!(child.question("pay").await["by"], json!(["user:ben"]));
}

#[tokio::test]
async fn a_guarded_handler_does_not_run_as_an_undo() {
    let first = json!({ "id": "first", "uses": "other", "function": false,
        "effect": "idempotent", "undo": { "uses": "echo", "with": {} } });
    let wait = json!({ "id": "wait", "uses": "timer", "with": { "for": "1h" } });
    let task = Scenario::start(json!([first, wait])).await;
    task.deploy(json!({}), finance()).await;
    task.run("first", json!({})).await;
    task.ok("own", "stop", json!({ "mode": "undo" })).await;
    assert!(task.claims_nothing().await);
    let steps = task.get("steps").await.to_string();
    assert!(steps.contains("cannot be an undo"), "{steps}");
}

#[tokio::test]
async fn an_approved_step_runs_once() {
    let task = Scenario::start(json!([with(step("pay", &[]), json!({ "approval": true }))])).await;
    task.answer("own", "pay", "approve").await;
    let claim = task.claim("pay").await;
    task.report(&claim, "effects/main.handler", json!({ "class": claim["effect"]["class"] })).await;
    let timeout = json!({ "status": "failed", "class": "retryable", "message": "no response" });
    task.complete(&claim, timeout).await;
    assert_eq!(task.status("pay").await, "uncertain_effect");
}

#[tokio::test]
async fn a_conditional_approval_asks_unless_its_condition_is_false() {
    let world = installation().await;
    let options = json!({ "approval": { "if": "args.usd > 5" }, "defaults": { "usd": 1 } });
    world.deploy(json!({}), options).await;
    for (input, more, status) in [
        (json!({ "usd": 6 }), json!({}), "approval"),
        (json!({ "usd": "1" }), json!({}), "approval"),
        (json!({ "usd": 6 }), json!({ "approval": { "if": "false" } }), "approval"),
        (json!({ "usd": 1 }), json!({ "approval": true }), "approval"),
        (json!({ "usd": 1 }), json!({ "lease": { "approve": ["irreversible"] } }), "approval"),
        (json!({ "usd": 5 }), json!({}), "ready"),
        (json!({}), json!({}), "ready"),
    ] {
        let start = with(json!({ "function": "echo", "input": input }), more);
        let task = world.submit(start.clone()).await;
        assert_eq!(task.status("main").await, status, "{start}");
        if status == "ready" {
            task.run("main", json!({})).await;
            task.assert_state("completed").await;
        }
    }
}

#[tokio::test]
async fn a_conditional_approval_is_evaluated_again_when_its_values_change() {
    let options = |usd| json!({ "approval": { "if": "args.usd > 5" }, "defaults": { "usd": usd } });
    let world = installation().await;
    world.deploy(json!({}), options(1)).await;
    let task = world.submit(json!({ "function": "echo" })).await;
    world.deploy(json!({}), options(900)).await;
    assert!(task.claims_nothing().await);
    assert_eq!(task.status("main").await, "approval");

    let pay =
        json!({ "with": { "usd": "${{ input.usd }}" }, "approval": { "if": "args.usd > 10" } });
    let task = Scenario::start(json!([with(step("pay", &[]), pay)])).await;
    task.run("pay", json!({})).await;
    task.rewind(json!({ "input": { "usd": 11 } })).await;
    assert_eq!(task.status("pay").await, "approval");
    task.assert_state("waiting").await;
}

#[tokio::test]
async fn a_condition_reads_only_the_arguments() {
    let world = installation().await;
    for condition in ["input.usd > 5", "args.usd >"] {
        let pay = with(step("pay", &[]), json!({ "approval": { "if": condition } }));
        let plan = json!({ "kind": "k", "wait_for_handlers": true, "steps": [pay] });
        let problem = world.send("own", "POST", "/v1/tasks", plan).await.json().to_string();
        assert!(problem.contains("/steps/0/approval/if"), "{problem}");
    }
}
