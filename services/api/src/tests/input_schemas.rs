//! Started, modified and corrected input is converted and validated by its handler's schema.

use serde_json::{Value, json};

use super::functions::call;
use super::policy::installation;
use super::scenario::{Scenario, step, with};

/// A schema as the SDKs announce it.
fn parameters() -> Value {
    json!({ "parameters": { "required": ["cents"], "additionalProperties": false,
        "properties": { "cents": { "type": ["integer"] }, "order": { "type": ["string"] } } } })
}

async fn deployed() -> Scenario {
    let world = installation().await;
    world.deploy(parameters(), parameters()).await;
    world
}

fn start(input: Value) -> Value {
    json!({ "function": "other", "input": input })
}

impl Scenario {
    /// Sends a request that must be invalid, and returns the fields that it names.
    async fn invalid_fields(&self, method: &str, path: &str, body: Value) -> Vec<String> {
        let response = self.send("own", method, path, body).await;
        let problem = response.json();
        assert_eq!(response.status, 422, "{path}: {problem}");
        assert!(!problem.to_string().contains("twenty"), "the value may be sensitive: {problem}");
        let errors = problem["errors"].as_array().unwrap().iter();
        errors.map(|it| it["pointer"].as_str().unwrap().to_owned()).collect()
    }

    async fn modification(&self, step: &str, input: Value) -> Value {
        json!({ "answer": "modify", "input": input, "digest": self.question(step).await["digest"] })
    }
}

#[tokio::test]
async fn a_modified_input_is_converted_or_leaves_the_request_open() {
    let task = deployed().await.submit(start(json!({ "cents": 1 }))).await;
    let mut refund = call("refund", 0, json!({ "cents": 1200 }));
    refund["step"]["approval"] = json!(true);
    task.make(&task.claim("main").await, refund).await;
    for (input, field) in [
        (json!(800), "/input"),
        (json!({ "cents": "twenty" }), "/input/cents"),
        (json!({ "cents": "${{ 1 }}" }), "/input/cents"),
        (json!({}), "/input/cents"),
        (json!({ "cents": 1, "cent": 2 }), "/input/cent"),
    ] {
        let answer = task.modification("refund", input).await;
        assert_eq!(task.invalid_fields("POST", "steps/refund/answers", answer).await, [field]);
        assert_eq!(task.status("refund").await, "approval");
    }
    let answer = task.modification("refund", json!({ "cents": "800", "order": 18 })).await;
    task.ok("own", "steps/refund/answers", answer).await;
    assert_eq!(task.claim("refund").await["input"], json!({ "cents": 800, "order": "18" }));
}

#[tokio::test]
async fn a_call_without_a_schema_keeps_the_fields_and_types_of_its_input() {
    let world = installation().await;
    world.deploy(json!({}), json!({})).await;
    let task = world.submit(start(json!({}))).await;
    let current = json!({ "cents": 1200, "lines": [{ "id": "a" }, { "id": "b" }], "note": null });
    let mut refund = call("refund", 0, current.clone());
    refund["step"]["approval"] = json!(true);
    task.make(&task.claim("main").await, refund).await;
    for (input, field) in [
        (json!(800), "/input"),
        (with(current.clone(), json!({ "cents": "twenty" })), "/input/cents"),
        (with(current.clone(), json!({ "lines": [{}] })), "/input/lines/0/id"),
        (json!({ "cents": 800, "note": null }), "/input/lines"),
    ] {
        let answer = task.modification("refund", input).await;
        assert_eq!(task.invalid_fields("POST", "steps/refund/answers", answer).await, [field]);
    }
    let typed = json!({ "cents": "800", "lines": [{ "id": 7 }], "note": "late", "urgent": true });
    let answer = task.modification("refund", typed.clone()).await;
    task.ok("own", "steps/refund/answers", answer).await;
    let converted = with(typed, json!({ "cents": 800, "lines": [{ "id": "7" }] }));
    assert_eq!(task.claim("refund").await["input"], converted);
}

#[tokio::test]
async fn a_modification_need_not_fit_what_only_a_later_build_requires() {
    let world = installation().await;
    let refund = with(step("refund", &[]), json!({ "args": { "usd": 12 }, "approval": true }));
    let plan = json!({ "kind": "test", "wait_for_handlers": true, "steps": [refund] });
    let task = world.submit(plan).await;
    let order = json!({ "required": ["order"], "properties": { "usd": { "type": "integer" } } });
    world.deploy(json!({}), json!({ "parameters": order })).await;
    let answer = task.modification("refund", json!({ "usd": "8" })).await;
    task.ok("own", "steps/refund/answers", answer).await;
    assert_eq!(task.claim("refund").await["input"], json!({ "usd": 8 }));
}

#[tokio::test]
async fn corrections_forks_and_amendments_are_converted_and_validated() {
    let world = deployed().await;
    let task = world.submit(start(json!({ "cents": 1, "order": "17" }))).await;
    task.run("main", json!({})).await;
    let (bad, good) = (json!({ "cents": "twenty" }), json!({ "order": 18 }));
    for path in ["rewind/plan", "forks"] {
        let request = json!({ "input": bad });
        assert_eq!(task.invalid_fields("POST", path, request).await, ["/input/cents"]);
    }
    let fork = task.fork(json!({ "from": "0", "input": good })).await;
    task.rewind(json!({ "input": good })).await;
    for task in [&fork, &task] {
        assert_eq!(task.get("input").await, json!({ "cents": 1, "order": "18" }));
    }

    let wait = json!({ "id": "wait", "uses": "input", "with": { "says": "?" } });
    let pay = with(step("pay", &["wait"]), json!({ "with": { "cents": 1 } }));
    let task = world.submit(json!({ "kind": "test", "steps": [wait, pay] })).await;
    let amendment = json!({ "inputs": { "pay": bad } });
    assert_eq!(task.invalid_fields("POST", "amend", amendment).await, ["/inputs/pay/cents"]);
    task.ok("own", "amend", json!({ "inputs": { "pay": { "cents": "5" } } })).await;
    task.ok("own", "steps/wait/answers", json!({ "answer": "respond", "input": 1 })).await;
    assert_eq!(task.get("steps/pay").await["input"], json!({ "cents": 5 }));
}

#[tokio::test]
async fn a_correction_or_fork_can_set_a_parameter_that_was_left_at_its_default() {
    let task = deployed().await.submit(start(json!({ "cents": 1 }))).await;
    task.run("main", json!({})).await;
    for path in ["rewind/plan", "forks"] {
        let request = json!({ "input": { "orders": 18 } });
        assert_eq!(task.invalid_fields("POST", path, request).await, ["/input/orders"]);
    }
    let fork = task.fork(json!({ "from": "0", "input": { "order": 18 } })).await;
    task.rewind(json!({ "input": { "order": 18 } })).await;
    for task in [&fork, &task] {
        assert_eq!(task.get("input").await, json!({ "cents": 1, "order": "18" }));
    }
    assert_eq!(task.claim("main").await["input"], json!({ "cents": 1, "order": "18" }));
}

#[tokio::test]
async fn every_form_of_a_start_is_converted_and_validated() {
    let world = deployed().await;
    let plan =
        |step: Value| json!({ "kind": "test", "steps": [with(json!({ "id": "main" }), step)] });
    let forms = |input: Value| {
        [
            (start(input.clone()), "/input"),
            (json!({ "function": "echo", "input": input }), "/input"),
            (with(plan(json!({ "uses": "other" })), json!({ "input": input })), "/input"),
            (plan(json!({ "uses": "other", "args": input })), "/steps/0/args"),
            (plan(json!({ "uses": "echo", "with": input })), "/steps/0/with"),
        ]
    };
    for (body, at) in forms(json!({ "cents": "twenty" })) {
        assert_eq!(world.invalid_fields("POST", "/v1/tasks", body).await, [format!("{at}/cents")]);
    }
    for (body, _) in forms(json!({ "cents": "800", "order": 18 })) {
        let claim = world.submit(body).await.run("main", json!({})).await;
        assert_eq!(claim["input"], json!({ "cents": 800, "order": "18" }));
    }
    let schedule = with(start(json!({ "cents": "twenty" })), json!({ "cron": "0 3 * * *" }));
    assert_eq!(world.invalid_fields("PUT", "/v1/schedules/s", schedule).await, ["/input/cents"]);

    let trigger = json!({ "exchange": "orders", "routing_key": "#", "function": "other",
        "key": "${{ event.body.order }}" });
    let applied = world.send("own", "PUT", "/v1/triggers/t", trigger).await;
    assert_eq!(applied.status, 200, "{}", applied.json());
    let (path, event) =
        ("/v1/triggers/t/events", json!({ "body": { "order": 1, "cents": "twenty" } }));
    assert_eq!(world.invalid_fields("POST", path, event).await, ["/input/cents"]);
    world.ok("own", path, json!({ "body": { "order": 1, "cents": "2" } })).await;
    assert_eq!(world.claim("main").await["input"], json!({ "order": "1", "cents": 2 }));
}

#[tokio::test]
async fn a_message_is_converted_and_validated_even_if_it_waits_for_handlers() {
    let world = installation().await;
    let schema = json!({ "properties": { "message": { "type": "integer" } } });
    world.deploy(json!({ "conversation": {}, "parameters": schema }), json!({})).await;
    let message = |payload| json!({ "message": payload, "options": { "wait_for_handlers": true } });
    let path = "/v1/conversations/other/messages?key=k";
    assert_eq!(world.invalid_fields("POST", path, message("twenty")).await, ["/payload"]);
    world.ok("own", path, message("20")).await;
    assert_eq!(world.claim("main").await["input"], json!({ "message": 20 }));
}

#[tokio::test]
async fn templates_and_marked_values_are_left_alone_but_not_their_neighbours() {
    let world = deployed().await;
    for input in [
        json!({ "cents": "9007", "$types": { "/cents": "BigInt" } }),
        json!({ "cents": { "$python": "Cents", "$value": "5" } }),
    ] {
        assert_eq!(world.submit(start(input.clone())).await.get("input").await, input);
        let body = start(with(input, json!({ "order": [] })));
        assert_eq!(world.invalid_fields("POST", "/v1/tasks", body).await, ["/input/order"]);
    }
    let plan = |field: &str| {
        let pay = with(step("pay", &[]), json!({ field: { "cents": "${{ 1 + 1 }}" } }));
        json!({ "kind": "test", "steps": [pay] })
    };
    world.submit(plan("with")).await;
    let literal = world.invalid_fields("POST", "/v1/tasks", plan("args")).await;
    assert_eq!(literal, ["/steps/0/args/cents"]);
}

#[tokio::test]
async fn a_start_from_another_builds_code_is_not_refused() {
    let world = deployed().await;
    let other = json!({ "cents": "5", "currency": "eur" });
    for (input, stored) in
        [(other.clone(), other), (json!({ "cents": "5" }), json!({ "cents": 5 }))]
    {
        let task = world.submit(with(start(input), json!({ "wait_for_handlers": true }))).await;
        assert_eq!(task.get("input").await, stored);
    }
}

#[tokio::test]
async fn a_resent_start_finds_its_task_after_the_schema_has_changed() {
    let world = deployed().await;
    let keyed =
        |key, cents| with(start(json!({ "cents": cents })), json!({ "idempotency_key": key }));
    let first = world.submit(keyed("k", "5")).await;
    assert_eq!(world.submit(keyed("k", "5")).await.task, first.task);
    world.deploy(json!({ "parameters": { "required": ["order"] } }), json!({})).await;
    assert_eq!(world.submit(keyed("k", "5")).await.task, first.task);
    let reused = world.send("own", "POST", "/v1/tasks", keyed("k", "6")).await;
    assert_eq!(reused.problem(), "key_reused");
    assert_eq!(
        world.invalid_fields("POST", "/v1/tasks", keyed("new", "5")).await,
        ["/input/order"]
    );
}
