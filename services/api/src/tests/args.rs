//! Literal input, and plans whose handlers are not deployed yet.

use serde_json::{Value, json};
use standfast_domain::canonical::digest_hex;

use super::questions::PeopleFixture;
use super::task_results::{command, rewind, succeed, with};
use super::{TestApi, chain};

/// Would be evaluated, or rejected, anywhere in `with`.
const DATA: &str = "${{ input.n }} ${{ secrets.KEY }} ${{";

fn plan(step: Value) -> Value {
    let step = with(json!({ "id": "a", "uses": "echo" }), step);
    json!({ "kind": "k", "input": { "n": 1, "m": 1 }, "steps": [step] })
}

#[tokio::test]
async fn any_value_reaches_the_handler_unchanged() {
    let world = TestApi::open().await;
    for args in [json!(null), json!(DATA), json!([DATA]), json!({ DATA: u64::MAX }), json!({})] {
        for condition in [json!({}), json!({ "if": "input.n == 1" })] {
            world.submit(&plan(with(condition, json!({ "args": args })))).await;
            assert_eq!(succeed(&world, json!(null)).await["input"], args);
        }
    }
}

#[tokio::test]
async fn merged_args_stay_literal_after_a_correction_and_in_a_fork() {
    let world = TestApi::open().await;
    let step = json!({ "args": { "text": "${{ input.m }}" }, "with": { "n": "${{ input.n }}" } });
    let task = world.submit(&plan(step)).await;
    let expected = |n| json!({ "text": "${{ input.m }}", "n": n });
    assert_eq!(succeed(&world, json!(null)).await["input"], expected(1));
    let preview = command(&world, &task, "rewind/plan", json!({ "input": { "m": 2 } })).await;
    assert_eq!(preview["steps"], json!([]));
    rewind(&world, &task, json!({ "input": { "n": 2 } })).await;
    assert_eq!(succeed(&world, json!(null)).await["input"], expected(2));
    command(&world, &task, "forks", json!({ "from": "0", "input": { "n": 3 } })).await;
    assert_eq!(succeed(&world, json!(null)).await["input"], expected(3));
}

#[tokio::test]
async fn added_steps_and_child_tasks_take_args() {
    let world = TestApi::open().await;
    world.submit(&chain(&["a"])).await;
    let child = plan(json!({ "args": { "own": DATA }, "with": { "item": "${{ each.value }}" } }));
    let then = json!([
        { "id": "b", "uses": "echo", "args": DATA },
        { "id": "c", "needs": ["b"], "uses": "task",
          "args": { "each": ["${{ 1 }}"] }, "with": { "plan": child } },
    ]);
    world.complete(&world.claim().await, json!({ "status": "succeeded", "then": then })).await;
    assert_eq!(succeed(&world, json!(null)).await["input"], DATA);
    assert_eq!(world.claim().await["input"], json!({ "own": DATA, "item": "${{ 1 }}" }));
}

#[tokio::test]
async fn invalid_args_are_reported_once_at_their_path() {
    let world = TestApi::open().await;
    let tasks = json!({ "uses": "task", "with": { "plan": chain(&["a"]) } });
    for (step, path) in [
        (json!({ "args": [1], "with": {} }), "args"),
        (json!({ "args": { "a/b": 1 }, "with": { "a/b": 2 } }), "args/a~1b"),
        (json!({ "uses": "timer", "with": { "for": "1s" }, "args": {} }), "args"),
        (with(tasks.clone(), json!({ "args": { "each": "${{ [1] }}" } })), "args/each"),
        (with(tasks, json!({ "args": { "n": 1 } })), "args/n"),
    ] {
        let errors = world.post("/v1/tasks", &plan(step)).await.json()["errors"].clone();
        assert_eq!(errors[0]["pointer"], format!("/steps/0/{path}"), "{errors}");
        assert_eq!(errors.get(1), None);
    }
}

#[tokio::test]
async fn wait_for_handlers_covers_child_plans_and_added_steps() {
    let world = TestApi::open().await;
    let unknown = plan(json!({ "uses": "later" }));
    let problem = world.post("/v1/tasks", &unknown).await.json();
    assert!(problem.to_string().contains("`wait_for_handlers: true`"), "{problem}");
    let waits = json!({ "wait_for_handlers": true });
    world.submit(&with(unknown, waits.clone())).await;

    let parent = plan(json!({ "uses": "task", "with": { "plan": chain(&["a"]) } }));
    world.submit(&with(parent, waits)).await;
    let claim = world.claim().await;
    let then = json!([{ "id": "b", "uses": "later" }]);
    world.complete(&claim, json!({ "status": "succeeded", "then": then })).await;
    let path = format!("/v1/tasks/{}/steps/b", claim["task"].as_str().unwrap());
    assert_eq!(world.get(&path).await.json()["state"], "ready");
}

#[tokio::test]
async fn an_approval_covers_args_and_may_replace_them_with_any_value() {
    let people = PeopleFixture::start().await;
    let step =
        json!({ "id": "pay", "uses": "echo", "args": DATA, "approval": { "by": "user:ana" } });
    let task = people.submit(step, &json!({})).await;
    let question = people.question(&task).await;
    assert_eq!(question["asked"]["input"], DATA);
    assert_eq!(question["digest"], digest_hex(&question["asked"]));
    let modify = json!({ "answer": "modify", "digest": question["digest"], "input": [DATA] });
    let response = people.answer("ana", &task, &modify).await;
    assert_eq!(response.status, 200, "{}", response.json());
    assert_eq!(people.claim().await, Some(json!([DATA])));
}

#[tokio::test]
async fn an_amendment_replaces_args() {
    let world = TestApi::open().await;
    let mut plan = chain(&["a", "b"]);
    plan["steps"][1]["args"] = json!({ "old": true });
    let task = world.submit(&plan).await;
    command(&world, &task, "amend", json!({ "inputs": { "b": DATA } })).await;
    succeed(&world, json!(null)).await;
    assert_eq!(world.claim().await["input"], DATA);
}
