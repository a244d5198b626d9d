//! The lease, approval and effect class of a definition apply however its handler is started.

use serde_json::{Value, json};
use standfast_domain::ids::Principal;
use standfast_engine::installation::tokens::{Role, TokenGrant};

use super::functions::call;
use super::scenario::{Scenario, step, with};
use super::{JSON, TestResponse, request};

/// Submits the function `other` before any worker has announced it.
pub(super) async fn start_early() -> Scenario {
    Scenario::start(json!([{ "id": "main", "uses": "other", "function": true }])).await
}

/// Opens an installation whose only task needs no worker.
pub(super) async fn installation() -> Scenario {
    Scenario::start(json!([{ "id": "wait", "uses": "timer", "with": { "for": "1h" } }])).await
}

pub(super) fn payment(id: &str, options: Value) -> Value {
    let mut call = call(id, 0, json!({ "usd": 10 }));
    call["step"] = with(call["step"].take(), with(json!({ "effect": "irreversible" }), options));
    call
}

impl Scenario {
    /// Announces the function `other` and the step `echo` with these options.
    pub(super) async fn deploy(&self, function: Value, step: Value) {
        let worker = json!({ "worker": "w", "queues": ["default"],
            "handlers": [{ "name": "other" }, { "name": "echo" }],
            "functions": { "other": function }, "steps": { "echo": step } });
        self.ok("worker", "/v1/workers", worker).await;
    }

    /// Announces the function `other` with a token that has a ceiling.
    async fn deploy_on(&self, queue: &str, ceiling: Value, function: Value) -> TestResponse {
        let grant =
            TokenGrant::new(Principal::new(format!("worker:{queue}")).unwrap(), Role::Worker);
        let grant = TokenGrant { ceiling: serde_json::from_value(ceiling).unwrap(), ..grant };
        let token =
            format!("Bearer {}", self.world.api.tokens().issue(grant).await.unwrap().secret);
        let worker = json!({ "worker": queue, "queues": [queue], "handlers": [{ "name": "other" }],
            "functions": { "other": function } });
        let headers = [JSON, ("authorization", token.as_str())];
        self.world.send(request("POST", "/v1/workers", &headers, worker.to_string())).await
    }

    pub(super) async fn submit(&self, body: Value) -> Self {
        self.of(&self.ok("own", "/v1/tasks", body).await["id"])
    }

    /// Submits a plan with a token that has a ceiling.
    async fn submit_within(&self, ceiling: Value, plan: Value) -> Self {
        let grant = TokenGrant::new(Principal::new("service:shop").unwrap(), Role::Publisher);
        let grant = TokenGrant { ceiling: serde_json::from_value(ceiling).unwrap(), ..grant };
        let token =
            format!("Bearer {}", self.world.api.tokens().issue(grant).await.unwrap().secret);
        let headers = [JSON, ("authorization", token.as_str())];
        let response =
            self.world.send(request("POST", "/v1/tasks", &headers, plan.to_string())).await;
        assert!(response.status.is_success(), "{}", response.json());
        self.of(&response.json()["id"])
    }

    /// Makes a call and asks to run it here. Returns true if it started.
    pub(super) async fn starts(&self, main: &Value, call: &Value) -> bool {
        let body = json!({ "calls": [call], "start": [call["step"]["id"]] });
        self.report(main, "sync", body).await["claims"][0].is_object()
    }

    pub(super) async fn usd_limit(&self) -> Value {
        self.get("lease").await["limits"][0]["limit_micros"].clone()
    }

    pub(super) async fn card(&self, step: &str) -> Value {
        self.question(step).await["asked"]["card"].clone()
    }
}

#[tokio::test]
async fn the_lease_of_a_function_applies_through_every_entry_point() {
    let lease = json!({ "lease": { "approve": ["irreversible"], "limits": { "usd": 2 } } });
    let main = json!({ "id": "main", "uses": "other" });
    let wait = json!({ "id": "wait", "uses": "timer", "with": { "for": "1h" } });
    for body in [
        None,
        Some(json!({ "function": "other" })),
        Some(json!({ "function": "other", "lease": { "for": "1h", "approve": [] } })),
        Some(json!({ "kind": "k", "steps": [main] })),
        Some(json!({ "kind": "k", "steps": [main, wait] })),
    ] {
        let mut task = if body.is_some() { installation().await } else { start_early().await };
        task.deploy(lease.clone(), json!({})).await;
        if let Some(body) = &body {
            task = task.submit(body.clone()).await;
        }
        let main = task.claim("main").await;
        assert_eq!(task.usd_limit().await, json!(2_000_000), "{body:?}");
        assert!(!task.starts(&main, &payment("pay", json!({ "approval": false }))).await);
        assert_eq!(task.status("pay").await, "approval", "{body:?}");
        task.assert_state("running").await;
    }
}

#[tokio::test]
async fn a_later_claim_keeps_usage_and_the_changes_of_an_operator() {
    let task = start_early().await;
    task.deploy(json!({ "lease": { "limits": { "usd": 2 } } }), json!({})).await;
    let main = task.claim("main").await;
    task.make(&main, call("a", 0, Value::Null)).await;
    task.report(&main, "sync", json!({ "suspend": true })).await;
    task.run("a", json!({ "cost_usd_micros": 1_000_000 })).await;
    let terms = json!({ "action": "renew", "lease": { "limits": { "usd": 5 } } });
    task.ok("own", "lease", terms).await;
    let before = task.get("lease").await;
    task.claim("main").await;
    assert_eq!((task.usd_limit().await, task.get("lease").await), (json!(5_000_000), before));
    task.assert_state("running").await;
}

#[tokio::test]
async fn the_tools_of_a_function_restrict_its_calls_but_not_other_steps() {
    let main = json!({ "id": "main", "uses": "other", "function": true });
    let task = Scenario::start(json!([main, step("next", &["main"])])).await;
    task.deploy(json!({ "lease": { "tools": ["search"] } }), json!({})).await;
    let main = task.claim("main").await;
    assert!(!task.starts(&main, &call("a", 0, Value::Null)).await);
    assert_eq!(task.status("a").await, "failed");
    task.complete(&main, json!({})).await;
    task.run("next", json!({})).await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_definition_has_no_effect_on_another_queue() {
    let world = installation().await;
    for (queue, options) in [
        ("billing", json!({ "queue": "billing", "approval": true })),
        ("reports", json!({ "queue": "billing" })),
    ] {
        assert_eq!(world.deploy_on(queue, json!({ "queues": [queue] }), options).await.status, 200);
    }
    for (start, queue, status) in [
        (json!({}), "billing", "approval"),
        (json!({ "queue": "billing" }), "billing", "approval"),
        (json!({ "queue": "reports" }), "reports", "ready"),
    ] {
        let task = world.submit(with(json!({ "function": "other" }), start)).await;
        assert_eq!(task.get("steps/main").await["queue"], queue);
        assert_eq!(task.status("main").await, status);
    }
}

#[tokio::test]
async fn starts_follow_a_function_that_has_moved() {
    let world = installation().await;
    world.deploy(json!({}), json!({})).await;
    let leaving = json!({ "worker": "w", "queues": [], "handlers": [], "leaving": true });
    world.ok("worker", "/v1/workers", leaving).await;
    for (queue, ceiling, expected) in
        [("limited", json!({ "queues": ["limited"] }), "default"), ("new", json!({}), "new")]
    {
        world.deploy_on(queue, ceiling, json!({ "queue": queue })).await;
        let task = world.submit(json!({ "function": "other" })).await;
        assert_eq!(task.get("steps/main").await["queue"], expected);
    }
}

#[tokio::test]
async fn a_worker_announces_only_an_owner_that_its_ceiling_allows() {
    let world = installation().await;
    for (owner, status) in [("user:ben", 403), ("user:ana", 200)] {
        let ceiling = json!({ "owners": ["user:ana"] });
        assert_eq!(world.deploy_on("q", ceiling, json!({ "owner": owner })).await.status, status);
    }
    assert_eq!(
        world.submit(json!({ "function": "other" })).await.get("").await["owner"],
        "user:ana"
    );
}

#[tokio::test]
async fn completion_conditions_read_the_result_and_calls_of_a_function() {
    let world = installation().await;
    for (condition, state) in [
        (json!({ "complete_when": "steps.main.output.ok" }), "completed"),
        (json!({ "complete_when": "steps.check.output.ok" }), "blocked"),
        (json!({ "artifacts": ["render/report.pdf"] }), "blocked"),
    ] {
        world.deploy(condition, json!({})).await;
        let task = world.submit(json!({ "function": "other" })).await;
        task.run("main", json!({ "output": { "ok": true } })).await;
        task.assert_state(state).await;
    }
}

#[tokio::test]
async fn a_step_that_was_submitted_earlier_gets_its_policy_at_the_claim() {
    let pay = json!({ "id": "pay", "uses": "echo", "with": { "usd": "${{ input.usd }}" } });
    let task = Scenario::start(json!([pay])).await;
    let approval = json!({ "by": ["user:ben"], "says": "Pay ${{ args.usd }}" });
    task.deploy(json!({}), json!({ "approval": approval, "effect": "idempotent" })).await;
    assert!(task.claims_nothing().await);
    assert_eq!(task.card("pay").await["says"], "Pay 10");
    task.answer("ben", "pay", "approve").await;
    assert_eq!(task.run("pay", json!({})).await["effect"]["class"], "idempotent");
    task.assert_state("completed").await;
    task.fork(json!({ "from": "pay" })).await.assert_state("completed").await;
}

#[tokio::test]
async fn a_stronger_effect_without_approval_runs_in_the_same_claim() {
    let task = Scenario::start(json!([step("a", &[])])).await;
    task.deploy(json!({}), json!({ "effect": "idempotent" })).await;
    let claim = task.run("a", json!({})).await;
    assert_eq!((&claim["attempt"], &claim["effect"]["class"]), (&json!(1), &json!("idempotent")));
    task.assert_state("completed").await;
}

#[tokio::test]
async fn open_calls_ask_once_a_deployment_requires_approval() {
    let approve = json!({ "lease": { "approve": ["irreversible"] } });
    for (function, step) in
        [(json!({}), json!({ "approval": true })), (approve, json!({ "effect": "irreversible" }))]
    {
        let task = start_early().await;
        let main = task.claim("main").await;
        for id in ["local", "queued"] {
            task.make(&main, call(id, 0, json!({}))).await;
        }
        task.deploy(function, step).await;
        let synced = task.report(&main, "sync", json!({ "start": ["local"] })).await;
        assert!(synced["claims"][0].is_null(), "{synced}");
        assert!(task.claims_nothing().await);
        assert_eq!([task.status("local").await, task.status("queued").await], ["approval"; 2]);
        task.assert_state("running").await;
    }
}

#[tokio::test]
async fn a_changed_default_argument_needs_a_new_approval() {
    let task = start_early().await;
    let main = task.claim("main").await;
    let options = |usd, fee| json!({ "approval": true, "defaults": { "usd": usd, "fee": fee } });
    task.deploy(json!({}), options(1, 1)).await;
    task.make(&main, payment("pay", json!({}))).await;
    assert_eq!(task.card("pay").await["evidence"], json!(["default: fee = 1"]));
    task.answer("own", "pay", "approve").await;
    task.deploy(json!({}), options(1, 900)).await;
    assert!(task.claims_nothing().await);
    assert_eq!(task.card("pay").await["evidence"], json!(["default: fee = 900"]));
    task.answer("own", "pay", "approve").await;
    task.deploy(json!({}), options(2, 900)).await; // the call overrides this default
    task.claim("pay").await;
    task.assert_state("running").await;
}

#[tokio::test]
async fn a_plan_that_only_runs_a_function_gets_its_options() {
    let world = installation().await;
    world
        .deploy(json!({ "owner": "user:ana", "goal": "Sync", "singleton": true }), json!({}))
        .await;
    let plan =
        json!({ "kind": "other", "goal": "Own", "steps": [{ "id": "main", "uses": "other" }] });
    let view = world.submit(plan.clone()).await.get("").await;
    assert_eq!((&view["owner"], &view["goal"]), (&json!("user:ana"), &json!("Own")));
    for again in [plan, json!({ "function": "other" })] {
        assert_eq!(world.send("own", "POST", "/v1/tasks", again).await.status, 409);
    }
}

/// Returns a step that starts the function `other` in another task.
fn start_other(join: &str) -> Value {
    let plan = json!({ "function": "other", "wait_for_handlers": true });
    json!({ "id": "child", "uses": "task", "join": join, "with": { "plan": plan } })
}

#[tokio::test]
async fn an_awaited_child_task_competes_for_the_singleton_key() {
    let world = installation().await;
    world.deploy(json!({ "singleton": true }), json!({})).await;
    let start = with(start_other("all"), json!({ "on_failure": "fail" }));
    let plan = json!({ "kind": "k", "steps": [start] });
    let first = world.submit(plan.clone()).await;
    let child = world.claim("main").await;
    let start = world.send("own", "POST", "/v1/tasks", json!({ "function": "other" })).await;
    assert_eq!(start.status, 409);
    world.submit(plan.clone()).await.assert_state("failed").await;
    world.complete(&child, json!({})).await;
    first.assert_state("completed").await;
    let later = world.submit(plan).await;
    world.run("main", json!({})).await;
    later.assert_state("completed").await;
}

#[tokio::test]
async fn a_singleton_function_can_call_itself() {
    for mode in ["skip", "join", "replace"] {
        let world = installation().await;
        world.deploy(json!({ "singleton": mode }), json!({})).await;
        let task = world.submit(json!({ "function": "other" })).await;
        let main = task.claim("main").await;
        task.make(&main, with(call("child", 0, json!({})), json!({ "step": start_other("all") })))
            .await;
        task.run("main", json!({})).await;
        task.idle().await;
        assert_eq!(task.status("child").await, "succeeded", "{mode}");
        task.complete(&main, json!({})).await;
        task.assert_state("completed").await;
    }
}

#[tokio::test]
async fn the_lease_of_a_called_function_stays_within_the_ceiling() {
    let (own, most) = (json!({ "limits": { "usd": 100 } }), json!({ "limits": { "usd": 1 } }));
    for (join, is_deployed) in [("all", true), ("all", false), ("none", true), ("none", false)] {
        let world = installation().await;
        if is_deployed {
            world.deploy(json!({ "lease": own }), json!({})).await;
        }
        let plan = json!({ "kind": "k", "lease": most, "steps": [start_other(join)] });
        world.submit_within(json!({ "lease": most }), plan).await.idle().await;
        world.deploy(json!({ "lease": own }), json!({})).await;
        let child = world.of(&world.claim("main").await["task"]);
        let limit = child.usd_limit().await;
        assert!(limit.as_u64().is_none_or(|it| it <= 1_000_000), "{join} {is_deployed}: {limit}");
    }
}

#[tokio::test]
async fn a_definition_cannot_add_an_undo_that_the_ceiling_forbids() {
    let plan = json!({ "kind": "k", "wait_for_handlers": true,
        "steps": [with(step("pay", &[]), json!({ "on_failure": "fail" }))] });
    let task = installation().await.submit_within(json!({ "handlers": ["echo"] }), plan).await;
    task.deploy(
        json!({}),
        json!({ "effect": "idempotent", "undo": { "uses": "other", "with": {} } }),
    )
    .await;
    assert!(task.claims_nothing().await);
    task.assert_state("failed").await;
}

#[tokio::test]
async fn a_child_task_whose_key_cannot_be_evaluated_does_not_run() {
    let world = installation().await;
    world.deploy(json!({ "singleton": { "key": "${{ input.account }}" } }), json!({})).await;
    let start = with(start_other("all"), json!({ "on_failure": "fail" }));
    let task = world.submit(json!({ "kind": "k", "steps": [start] })).await;
    task.assert_state("failed").await;
    let step = task.get("steps/child").await.to_string();
    assert!(step.contains("cannot evaluate `/singleton"), "{step}");
}
