//! Which value is a task's result, and which error is reported when it has none.

mod large_data;

use std::time::Duration;

use serde_json::{Value, json};
use standfast_domain::ids::TaskId;
use standfast_domain::json::OUTPUT_INLINE_BYTES_MAX;
use standfast_domain::queries::results::may_have_result;
use standfast_domain::state::outcome::STACK_BYTES_MAX;
use standfast_engine::queries::records::find_task;
use standfast_engine::queries::verify::verify;

use super::{TestApi, chain, claim_path};

/// Bounds a wait, so that a broken test fails instead of hanging.
const PATIENCE: Duration = Duration::from_secs(60);

/// Returns `object` with additional fields.
pub(super) fn with(mut object: Value, fields: Value) -> Value {
    let Value::Object(fields) = fields else { panic!("not an object") };
    object.as_object_mut().unwrap().extend(fields);
    object
}

/// Claims the next step and completes it with these fields of a completion.
async fn report(world: &TestApi, fields: Value) -> Value {
    let claim = world.claim().await;
    let holder = json!({ "worker": "w", "attempt": claim["attempt"], "epoch": claim["epoch"] });
    let response = world.post(&claim_path(&claim, "complete"), &with(holder, fields)).await;
    assert_eq!(response.status, 200, "{}", response.json());
    claim
}

pub(super) async fn succeed(world: &TestApi, output: Value) -> Value {
    report(world, json!({ "outcome": { "status": "succeeded", "output": output } })).await
}

async fn set_result(world: &TestApi, result: Value) {
    report(world, json!({ "outcome": { "status": "succeeded" }, "result": result })).await;
}

async fn raise(world: &TestApi, error: Value) -> Value {
    let outcome = json!({ "status": "failed", "class": "retryable", "message": "KeyError: 'a'" });
    report(world, json!({ "outcome": outcome, "error": error })).await
}

async fn current(world: &TestApi, task: &str) -> Value {
    let result = world.get(&format!("/v1/tasks/{task}/result")).await.json();
    let records =
        find_task(world.api.engine(), &TaskId::parse(task).unwrap()).await.unwrap().unwrap();
    assert!(may_have_result(&records.header) || result["status"] == "pending");
    result
}

/// Waits for the result, checking again only when the task itself changes. Also verifies the task.
async fn result(world: &TestApi, task: &str) -> Value {
    let (engine, id) = (world.api.engine(), TaskId::parse(task).unwrap());
    let mut changes = engine.subscribe_changes();
    loop {
        let result = current(world, task).await;
        if result["status"] != "pending" {
            engine.finish_follow_ups(PATIENCE).await;
            assert_eq!(verify(engine, &id).await.unwrap().faults, []);
            return result;
        }
        let changed = async { while changes.recv().await.is_ok_and(|changed| changed != id) {} };
        tokio::time::timeout(PATIENCE, changed).await.expect("the task stays pending");
    }
}

async fn output(world: &TestApi, task: &str) -> Value {
    let result = result(world, task).await;
    assert_eq!(result["status"], "completed", "{result}");
    result["output"].clone()
}

pub(super) async fn command(world: &TestApi, task: &str, path: &str, body: Value) -> Value {
    let response = world.post(&format!("/v1/tasks/{task}/{path}"), &body).await;
    assert!(response.status.is_success(), "{path}: {}", response.json());
    response.json()
}

pub(super) async fn rewind(world: &TestApi, task: &str, request: Value) {
    let preview = command(world, task, "rewind/plan", request.clone()).await;
    command(world, task, "rewind", with(request, json!({ "digest": preview["digest"] }))).await;
}

async fn fork(world: &TestApi, task: &str, request: Value) -> String {
    command(world, task, "forks", request).await["id"].as_str().unwrap().to_owned()
}

fn parent_of(plan: &Value) -> Value {
    json!({ "kind": "parent", "steps": [{ "id": "run", "uses": "task", "with": { "plan": plan } }] })
}

#[tokio::test]
async fn the_result_of_a_handler_call_takes_one_read() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["main"])).await;
    assert_eq!(current(&world, &task).await["status"], "pending");
    succeed(&world, json!("HI")).await;
    assert_eq!(output(&world, &task).await, "HI");
    world.api.engine().close_outbox(PATIENCE).await;
    let before = world.store.reads();
    world.api.engine().task_result(&TaskId::parse(&task).unwrap()).await.unwrap();
    assert_eq!(world.store.reads() - before, 1);
}

#[tokio::test]
async fn the_default_ignores_added_and_finally_steps_at_any_plan_size() {
    let world = TestApi::open().await;
    // Step names are stored in chunks of 400.
    for skipped in [0, 398, 399, 400] {
        let skip = |n| json!({ "id": format!("s{n}"), "uses": "echo", "if": "false" });
        let last = json!({ "id": "last", "uses": "echo" });
        let steps: Vec<Value> = (0..skipped).map(skip).chain([last]).collect();
        let finally = json!([{ "id": "tidy", "uses": "echo" }]);
        let task = world.submit(&json!({ "kind": "k", "steps": steps, "finally": finally })).await;
        let then = json!([{ "id": "added", "uses": "echo" }]);
        let outcome = json!({ "status": "succeeded", "output": "last", "then": then });
        report(&world, json!({ "outcome": outcome })).await;
        succeed(&world, json!("added")).await;
        set_result(&world, json!("tidy")).await;
        assert_eq!(output(&world, &task).await, "last", "{skipped}");
    }
}

#[tokio::test]
async fn the_last_result_that_was_set_applies_until_its_step_is_rewound() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a", "b", "c"])).await;
    set_result(&world, json!("from a")).await;
    set_result(&world, json!(null)).await;
    succeed(&world, json!("c")).await;
    assert_eq!(output(&world, &task).await, json!(null));
    assert_eq!(output(&world, &fork(&world, &task, json!({})).await).await, json!(null));
    for (to, steps, expected) in [("b", 2, "from a"), ("a", 3, "default")] {
        rewind(&world, &task, json!({ "to": to })).await;
        assert_eq!(current(&world, &task).await["status"], "pending");
        for _ in 0..steps {
            succeed(&world, json!("default")).await;
        }
        assert_eq!(output(&world, &task).await, expected);
    }
    rewind(&world, &task, json!({ "output": { "step": "c", "value": "corrected" } })).await;
    assert_eq!(output(&world, &task).await, "corrected");
}

#[tokio::test]
async fn the_output_template_wins_and_follows_corrections() {
    let world = TestApi::open().await;
    let template = json!({ "for": "${{ input.name }}", "text": "${{ steps.a.output }}" });
    let fields = json!({ "input": { "name": "ana" }, "output": template });
    let task = world.submit(&with(chain(&["a", "b"]), fields)).await;
    let text = "${{ secrets.TOKEN }} ${{ 1 + 1 }}";
    succeed(&world, json!(text)).await;
    set_result(&world, json!("overridden")).await;
    assert_eq!(output(&world, &task).await, json!({ "for": "ana", "text": text }));
    rewind(&world, &task, json!({ "input": { "name": "ben" } })).await;
    assert_eq!(output(&world, &task).await["for"], "ben");
    let forked = fork(&world, &task, json!({ "input": { "name": "cem" } })).await;
    assert_eq!(output(&world, &forked).await["for"], "cem");
}

#[tokio::test]
async fn a_faulty_output_is_rejected_or_holds_the_task() {
    let world = TestApi::open().await;
    for expression in ["1 +", "steps.x.output", "secrets.KEY", "effect.key", "each.value"] {
        let plan = with(chain(&["a"]), json!({ "output": format!("${{{{ {expression} }}}}") }));
        let problem = world.post("/v1/tasks", &plan).await.json();
        assert_eq!(problem["errors"][0]["pointer"], "/output", "{problem}");
    }
    let plan = with(chain(&["a"]), json!({ "output": { "n": "${{ steps.a.output.n }}" } }));
    let task = world.submit(&plan).await;
    succeed(&world, json!({})).await;
    let error = result(&world, &task).await["error"].clone();
    assert_eq!(error["reason"], "verification");
    assert!(error["message"].as_str().unwrap().starts_with("`output/n`: "), "{error}");
    command(&world, &task, "answers", json!({ "answer": "skip" })).await;
    assert_eq!(output(&world, &task).await, json!(null));

    let task = world.submit(&with(plan, json!({ "complete_when": "false" }))).await;
    succeed(&world, json!({ "n": 1 })).await;
    command(&world, &task, "answers", json!({ "answer": "skip" })).await;
    assert_eq!(output(&world, &task).await, json!({ "n": 1 }));
}

#[tokio::test]
async fn results_in_blobs_are_returned_and_survive_in_a_fork() {
    let world = TestApi::open().await;
    let large = json!("x".repeat(OUTPUT_INLINE_BYTES_MAX));
    let passed_on = with(chain(&["a"]), json!({ "output": "${{ steps.a.output }}" }));
    for (plan, sets) in [(chain(&["a"]), false), (chain(&["a"]), true), (passed_on, false)] {
        let task = world.submit(&plan).await;
        if sets {
            set_result(&world, large.clone()).await;
        } else {
            succeed(&world, large.clone()).await;
        }
        assert!(output(&world, &task).await == large);
        let forked = fork(&world, &task, json!({})).await;
        world.api.blobs().remove_task(&TaskId::parse(&task).unwrap()).await.unwrap();
        assert!(output(&world, &forked).await == large);
    }
}

#[tokio::test]
async fn a_parent_receives_the_result_of_its_child() {
    let world = TestApi::open().await;
    for (fields, expected) in [(json!({}), "set"), (json!({ "output": "planned" }), "planned")] {
        let task = world.submit(&parent_of(&with(chain(&["a"]), fields))).await;
        set_result(&world, json!("set")).await;
        assert_eq!(output(&world, &task).await["results"][0]["output"], expected);
    }
}

#[tokio::test]
async fn an_exception_appears_in_the_result_the_step_and_the_events() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a"])).await;
    let details = json!({ "type": "KeyError", "stack": "one\n\ttwo", "cause": "OSError: gone" });
    raise(&world, details.clone()).await;
    let origin = json!({ "task": task, "step": "a", "reason": "retryable" });
    let error = with(with(origin, details.clone()), json!({ "message": "KeyError: 'a'" }));
    let expected = json!({ "task": task, "state": "blocked", "status": "blocked", "error": error });
    assert_eq!(result(&world, &task).await, expected);
    let step = world.get(&format!("/v1/tasks/{task}/steps/a")).await.json();
    assert_eq!(step["failure"]["error"], details);
    let events = world.get(&format!("/v1/tasks/{task}/events")).await.json();
    assert!(events["events"].as_array().unwrap().iter().any(|it| it["data"]["error"] == details));

    command(&world, &task, "steps/a/answers", json!({ "answer": "retry" })).await;
    command(&world, &task, "pause", json!({})).await;
    assert_eq!(current(&world, &task).await["status"], "pending");
    command(&world, &task, "stop", json!({ "reason": "obsolete" })).await;
    let stopped = result(&world, &task).await;
    assert_eq!(stopped["status"], "cancelled");
    assert!(stopped["error"]["message"].as_str().unwrap().ends_with(": obsolete"), "{stopped}");
}

#[tokio::test]
async fn a_long_stack_keeps_both_ends_and_cannot_control_a_terminal() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a"])).await;
    let stack = format!("first\u{1b}\0\r\n{}\nlast", "😀".repeat(STACK_BYTES_MAX));
    raise(&world, json!({ "stack": stack, "type": "", "cause": [1] })).await;
    let error = result(&world, &task).await["error"].clone();
    let stack = error["stack"].as_str().unwrap();
    assert!(stack.starts_with("first\\u{1b}\\u{0}\n") && stack.ends_with("😀\nlast"));
    assert!(stack.len() <= STACK_BYTES_MAX);
    assert_eq!(error["cause"], "[1]");
    assert_eq!((error.get("type"), &error["reason"]), (None, &json!("retryable")));
}

#[tokio::test]
async fn the_root_reports_the_exception_of_a_grandchild() {
    let world = TestApi::open().await;
    let task = world.submit(&parent_of(&parent_of(&chain(&["leaf"])))).await;
    let claim = raise(&world, json!({ "stack": "trace" })).await;
    let of_root = result(&world, &task).await;
    let of_leaf = result(&world, claim["task"].as_str().unwrap()).await;
    assert_eq!((&of_root["status"], &of_leaf["status"]), (&json!("blocked"), &json!("failed")));
    assert_eq!(of_root["error"], of_leaf["error"]);
    assert_eq!(of_root["error"]["stack"], "trace");
}

#[tokio::test]
async fn an_approval_is_pending_and_a_rejection_blocks() {
    let world = TestApi::open().await;
    let steps = json!([{ "id": "a", "uses": "echo", "approval": {} }]);
    let task = world.submit(&json!({ "kind": "k", "steps": steps })).await;
    assert_eq!(current(&world, &task).await["status"], "pending");
    command(&world, &task, "steps/a/answers", json!({ "answer": "reject" })).await;
    assert_eq!(result(&world, &task).await["error"]["reason"], "rejected");
}

fn pausing_plan() -> Value {
    let mut plan = chain(&["leaf"]);
    plan["steps"][0]["on_failure"] = json!("pause");
    plan
}

#[tokio::test]
async fn a_held_grandchild_blocks_the_root_until_it_is_retried() {
    let world = TestApi::open().await;
    let task = world.submit(&parent_of(&parent_of(&pausing_plan()))).await;
    for stack in ["first", "second"] {
        let (blocked, claim) =
            tokio::join!(result(&world, &task), raise(&world, json!({ "stack": stack })));
        assert_eq!(blocked["status"], "blocked");
        assert_eq!(blocked["error"]["stack"], stack);
        let leaf = claim["task"].as_str().unwrap();
        assert_eq!(blocked["error"]["task"], leaf);
        command(&world, leaf, "steps/leaf/answers", json!({ "answer": "retry" })).await;
        assert_eq!(current(&world, &task).await["status"], "pending");
    }
    succeed(&world, json!(null)).await;
    assert_eq!(output(&world, &task).await["completed"], 1);
}

#[tokio::test]
async fn a_race_is_only_blocked_when_no_child_can_win() {
    let world = TestApi::open().await;
    let mut plan = parent_of(&pausing_plan());
    plan["steps"][0]["join"] = json!("any");
    plan["steps"][0]["with"]["each"] = json!([1, 2]);
    let task = world.submit(&plan).await;
    raise(&world, json!({})).await;
    world.api.engine().close_outbox(PATIENCE).await;
    assert_eq!(current(&world, &task).await["status"], "pending");
    raise(&world, json!({})).await;
    assert_eq!(result(&world, &task).await["status"], "blocked");
}
