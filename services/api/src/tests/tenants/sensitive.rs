//! Sensitive values appear in no response, unless the reader asks for them and may.

use serde_json::{Value, json};
use standfast_engine::installation::tokens::Role;
use standfast_protocol::headers::REVEAL;

use super::Client;
use crate::tests::functions::call;
use crate::tests::rights::rows;
use crate::tests::scenario::{Scenario, step, with};
use crate::tests::{claim_path, holder, request};

const CARD: &str = "4242-4242-4242-4242";
const SSN: &str = "078-05-1120";
const ENCODED: &str = "078%2D05%2D1120";

/// Reads every route for these steps, and fails if a response has a sensitive value.
async fn assert_masked(reader: &Client, task: &Scenario, steps: &[&str]) {
    let has_ended = task.get("").await["ended_at"].is_string();
    let mut masked = 0;
    for row in rows().iter().filter(|row| row.method == "GET" && row.column("ten") != "*") {
        if row.path.ends_with("/stream") && !(has_ended && row.path.contains("{id}")) {
            continue;
        }
        for step in steps {
            let path = row.path.replace("{id}", &task.task).replace("{step}", step);
            let path =
                path.replace("/rewind", &format!("/rewind?to={step}")).replace(['{', '}'], "");
            let response = reader.header(REVEAL, "false").send("GET", &path, Value::Null).await;
            let text = str::from_utf8(&response.body).unwrap();
            let is_unindexed = path == "/v1/functions" && response.status == 503;
            assert!(!response.status.is_server_error() || is_unindexed, "{path}: {text}");
            assert!(![CARD, SSN, ENCODED].iter().any(|it| text.contains(it)), "{path}: {text}");
            masked += usize::from(text.contains("[masked]"));
        }
    }
    assert!(masked > 2);
}

#[tokio::test]
async fn values_are_masked_wherever_code_passes_them_except_for_their_approver() {
    let shop = Client::back_end().await;
    let (task, main) = shop.function(json!({ "input": { "copy": CARD } })).await;
    let mut charge = call("charge", 0, json!({ "card": CARD, "usd": 30 }));
    charge["step"]["sensitive"] = json!(["card", "ssn"]);
    charge["step"]["approval"] = json!({ "by": "user:ana" });
    task.make(&main, with(charge, json!({ "fingerprint": "f" }))).await;
    assert_masked(&shop, &task, &["main", "charge"]).await;
    assert_eq!(
        task.question("charge").await["asked"]["input"],
        json!({ "card": "[masked]", "usd": 30 })
    );
    let seen = task.send("ana", "GET", "steps/charge/question", Value::Null).await.json();
    assert_eq!(seen["asked"]["input"]["card"], CARD);
    task.answer("ana", "charge", "approve").await;
    let claim = task.claim("charge").await;
    assert_eq!(claim["input"]["card"], CARD);
    task.report(&claim, "chunks", json!({ "offset": 0, "chunks": [CARD] })).await;
    task.complete(&claim, json!({ "output": { "holder": { "ssn": SSN } } })).await;
    task.make(&main, with(call("note", 1, json!([SSN])), json!({ "fingerprint": "f" }))).await;
    let failure =
        json!({ "status": "failed", "class": "permanent", "message": format!("bad {SSN}") });
    task.run("note", failure).await;
    task.complete(&main, json!({ "output": format!("paid with {CARD}") })).await;
    task.assert_state("completed").await;
    let steps = ["main", "charge", "note"];
    assert_masked(&shop, &task, &steps).await;
    let fork = task.fork(json!({})).await;
    fork.idle().await;
    assert_masked(&shop.with_roles(&[Role::Admin]).await, &fork, &steps).await;

    let result = format!("/v1/tasks/{}/result", task.task);
    assert_eq!(shop.send("GET", &result, Value::Null).await.status, 403);
    let line = shop.ok("POST", "/v1/results", json!({ "tasks": [task.task] })).await;
    assert_eq!(line["problem"]["status"], 403);
    let auditor = shop.with_roles(&[Role::Publisher, Role::Auditor]).await;
    assert_eq!(auditor.get(&result).await["output"], format!("paid with {CARD}"));

    let correction = json!({ "input": { "copy": "[masked]" } });
    let refused = task.send("own", "POST", "rewind/plan", correction).await.json();
    assert!(refused.to_string().contains("real value"), "{refused}");
    task.rewind(json!({ "to": "charge" })).await;
    task.make(&task.claim("main").await, call("charge", 0, json!(1))).await;
    assert_masked(&shop, &task, &steps).await;
}

#[tokio::test]
async fn an_input_is_masked_whatever_its_fields_are_called() {
    let shop = Client::back_end().await;
    let input = json!({ "name": CARD, "url": SSN, "pin": 73_914_682, "usd": 30 });
    let (task, main) = shop.function(json!({ "input": input })).await;
    let mut charge = call("charge", 0, input);
    charge["step"]["sensitive"] = json!(["name", "url", "pin"]);
    task.make(&main, with(charge, json!({ "fingerprint": "f" }))).await;
    assert_masked(&shop, &task, &["main", "charge"]).await;
    let masked = json!({ "name": "[masked]", "url": "[masked]", "pin": "[masked]", "usd": 30 });
    assert_eq!(task.get("input").await, masked);
}

#[tokio::test]
async fn a_parent_masks_the_values_of_its_child_task() {
    let shop = Client::back_end().await;
    let child =
        json!({ "kind": "child", "steps": [{ "id": "main", "uses": "other", "function": true }] });
    let steps = json!([{ "id": "start", "uses": "task", "with": { "plan": child } }]);
    let task = shop.submit(steps, json!({})).await;
    let main = task.claim("main").await;
    let marked = with(step("read", &[]), json!({ "sensitive": "result" }));
    task.make(&main, json!({ "step": marked, "seen": 0, "fingerprint": "f" })).await;
    task.run("read", json!({ "output": SSN })).await;
    task.complete(&main, json!({ "output": [SSN] })).await;
    task.assert_state("completed").await;
    assert_masked(&shop, &task, &["start"]).await;
}

#[tokio::test]
async fn a_fork_masks_the_requests_of_its_source() {
    let shop = Client::back_end().await.with_roles(&[Role::Admin]).await;
    let charge = |card: &str| {
        let mut charge = call("charge", 0, json!({ "card": card }));
        charge["step"]["sensitive"] = json!(["card"]);
        with(charge, json!({ "fingerprint": card.len().to_string() }))
    };
    let (task, main) = shop.function(json!({})).await;
    task.make(&main, charge(CARD)).await;
    task.request_effect("charge", &json!({ "card": CARD })).await;
    task.complete(&main, json!({})).await;
    let fork = task.fork(json!({ "from": "0" })).await;
    let main = fork.claim("main").await;
    fork.make(&main, charge(SSN)).await;
    fork.request_effect("charge", &json!({ "card": SSN })).await;
    assert_eq!(fork.status("charge").await, "effect_changed");
    assert_masked(&shop, &fork, &["main", "charge"]).await;
    assert_eq!(task.send("own", "DELETE", "", Value::Null).await.status, 409, "the fork needs it");
    fork.ok("own", "stop", json!({})).await;
    fork.complete(&main, json!({})).await;
    fork.assert_state("cancelled").await;
    assert_eq!(task.send("own", "DELETE", "", Value::Null).await.status, 200);
    assert_masked(&shop, &fork, &["main", "charge"]).await;
}

/// A failure that quotes `SSN` in a form that no masker of values recognises.
fn encoded_failure(attempt: u32, class: &str) -> Value {
    let url = format!("http://crm/?attempt={attempt}&ssn={ENCODED}");
    json!({
        "outcome": { "status": "failed", "class": class,
            "message": format!("HttpError: 404\nfor {url} {}", "and so on ".repeat(500)) },
        "error": { "type": "HttpError", "stack": format!("get({url})"), "cause": url,
            "data": { "url": url } },
    })
}

async fn write_log(task: &Scenario, claim: &Value) {
    let path = claim_path(claim, &format!("log?{}&offset=0", holder(claim)));
    let token = format!("Bearer {}", task.world.token(Role::Admin, "user:worker").await);
    let headers = [("content-type", "text/plain"), ("authorization", token.as_str())];
    let response = task.world.send(request("POST", &path, &headers, ENCODED.to_owned())).await;
    assert!(response.status.is_success(), "{}", response.json());
}

#[tokio::test]
async fn a_sensitive_steps_errors_and_logs_are_hidden_wherever_they_propagate() {
    let shop = Client::back_end().await;
    let function = json!({ "id": "main", "uses": "other", "function": true });
    let (parent, outer) = shop.function(json!({})).await;
    let start = json!({ "id": "start", "uses": "task",
        "with": { "plan": { "kind": "child", "steps": [function] } } });
    parent.make(&outer, json!({ "step": start, "seen": 0, "fingerprint": "f" })).await;
    let main = parent.claim("main").await;
    let child = parent.of(&main["task"]);
    let mut read = with(call("read", 0, json!({ "ssn": SSN })), json!({ "fingerprint": "f" }));
    read["step"]["sensitive"] = json!("ssn");
    child.make(&main, read).await;
    let claim = child.claim("read").await;
    write_log(&child, &claim).await;
    child.report(&claim, "complete", encoded_failure(1, "permanent")).await;
    let journal = child.report(&main, "sync", json!({ "from": 0 })).await;
    assert!(journal.to_string().contains(ENCODED), "code gets the real error: {journal}");
    assert_masked(&shop, &child, &["main", "read"]).await;

    // Each function rewords the error, and the first attempt's is then only in the history.
    write_log(&child, &main).await;
    child.report(&main, "complete", encoded_failure(2, "permanent")).await;
    child.idle().await;
    parent.report(&outer, "complete", encoded_failure(3, "permanent")).await;
    assert_masked(&shop, &child, &["main", "read"]).await;
    assert_masked(&shop, &parent, &["main", "start"]).await;
    parent.answer("own", "main", "retry").await;
    let outer = parent.claim("main").await;
    parent.report(&outer, "complete", encoded_failure(4, "permanent")).await;
    assert_masked(&shop, &parent, &["main", "start"]).await;

    let failure = child.get("steps/read").await["failure"].take();
    assert_eq!([&failure["class"], &failure["error"]["type"]], ["permanent", "HttpError"]);
    assert_eq!(failure["message"], "[masked]");
    let auditor = shop.with_roles(&[Role::Publisher, Role::Auditor]).await.header(REVEAL, "true");
    for path in ["steps/read", "steps/read/log", "events"] {
        let shown = auditor.get(&format!("/v1/tasks/{}/{path}", child.task)).await;
        assert!(shown.to_string().contains(ENCODED), "{path}: {shown}");
    }
}

#[tokio::test]
async fn the_errors_of_other_steps_stay_readable() {
    let secret = with(step("a", &[]), json!({ "sensitive": true }));
    let task = Scenario::start(json!([secret, step("b", &["a"])])).await;
    task.run("a", json!({})).await;
    task.run("b", json!({ "status": "failed", "class": "permanent", "message": "no stock" })).await;
    assert_eq!(task.get("steps/b").await["failure"]["message"], "no stock");
}

#[tokio::test]
async fn an_input_is_masked_as_soon_as_a_step_of_its_app_declares_its_fields() {
    let all = json!({ "sensitive": true, "parameters": { "properties": { "card": {} } } });
    for definition in [json!({ "sensitive": ["card"] }), all] {
        let shop = Client::back_end().await;
        let input = json!({ "input": { "order": { "card": CARD }, "usd": 30 }, "goal": CARD });
        let function = json!([{ "id": "main", "uses": "other", "function": true }]);
        let task = shop.submit(function, input).await;
        assert_eq!(task.get("input").await["order"]["card"], CARD);
        task.deploy(json!({}), definition).await;
        assert_eq!(task.get("input").await, json!({ "order": { "card": "[masked]" }, "usd": 30 }));
        assert_masked(&shop, &task, &["main"]).await;

        // It never calls that step, so its back end can still read the result.
        let claim = task.run("main", json!({ "output": CARD })).await;
        assert_eq!(claim["input"]["order"]["card"], CARD);
        assert_eq!(shop.get(&format!("/v1/tasks/{}/result", task.task)).await["output"], CARD);
        task.rewind(json!({ "input": { "order": { "card": SSN } } })).await;
        assert_masked(&shop, &task, &["main"]).await;
    }
}

#[tokio::test]
async fn a_step_is_sensitive_even_if_it_was_submitted_before_its_definition() {
    let shop = Client::back_end().await;
    let read = with(step("read", &[]), json!({ "args": { "ssn": SSN } }));
    let task = shop.submit(json!([read]), json!({})).await;
    task.deploy(json!({}), json!({ "sensitive": "ssn" })).await;
    task.report(&task.claim("read").await, "complete", encoded_failure(1, "permanent")).await;
    assert_masked(&shop, &task, &["read"]).await;
}

#[tokio::test]
async fn a_worker_learns_of_sensitive_input_before_any_step_is_called() {
    let world = crate::tests::policy::installation().await;
    world.deploy(json!({}), json!({ "sensitive": "ssn" })).await;
    for (field, expected) in [("ssn", json!(["args"])), ("order", json!(null))] {
        let task = world.submit(json!({ "function": "other", "input": { field: SSN } })).await;
        assert_eq!(task.claim("main").await["sensitive"], expected);
    }
}
