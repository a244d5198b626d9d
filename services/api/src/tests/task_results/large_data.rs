//! Data above the size of a record reaches later steps, child tasks, approvers and results.

use serde_json::{Value, json};
use standfast_domain::canonical::approval_digest;
use standfast_domain::commit::Scope;
use standfast_domain::ids::TaskId;
use standfast_engine::ports::{LoadRequest, Store};

use super::{command, fork, output, parent_of, report, result, succeed, with};
use crate::tests::{TestApi, chain};

fn large() -> Value {
    json!({ "id": 7, "text": "x".repeat(300_000) })
}

/// Returns a plan in which `b`, with these fields, follows `a`.
fn reader(fields: Value) -> Value {
    let mut plan = chain(&["a", "b"]);
    plan["steps"][1] = with(plan["steps"][1].take(), fields);
    plan
}

async fn stored_bytes(world: &TestApi, task: &str, field: &str) -> usize {
    let scope = Scope::Task(TaskId::parse(task).unwrap());
    let load = LoadRequest { scope, fields: vec![field.to_owned()] };
    world.store.load(&[load]).await.unwrap().1[0][0].as_ref().unwrap().bytes.len()
}

#[tokio::test]
async fn every_expression_reads_a_large_output_also_in_a_fork() {
    let world = TestApi::open().await;
    let (condition, all) = ("steps.a.output.id == 7", json!({ "all": "${{ steps.a.output }}" }));
    let plan = reader(json!({ "if": condition, "with": all }));
    let task =
        world.submit(&with(plan, json!({ "complete_when": condition, "output": all }))).await;
    succeed(&world, large()).await;
    assert!(succeed(&world, json!(1)).await["input"]["all"] == large());
    assert!(output(&world, &task).await["all"] == large());
    for field in ["with/b/1", "result/1"] {
        assert!(stored_bytes(&world, &task, field).await < 200, "{field}");
    }
    let early = fork(&world, &task, json!({ "from": "a" })).await;
    let late = fork(&world, &task, json!({})).await;
    world.api.blobs().remove_task(&TaskId::parse(&task).unwrap()).await.unwrap();
    assert!(succeed(&world, json!(1)).await["input"]["all"] == large());
    for forked in [early, late] {
        assert!(output(&world, &forked).await["all"] == large());
    }
}

#[tokio::test]
async fn added_steps_with_large_inputs_are_released_over_several_commits() {
    let world = TestApi::open().await;
    let task = world.submit(&chain(&["a"])).await;
    let input = json!({ "all": "${{ steps.a.output }}" });
    let step = |n| json!({ "id": format!("s{n}"), "uses": "echo", "with": input });
    let then: Vec<Value> = (0..16).map(step).collect();
    let outcome = json!({ "status": "succeeded", "output": large(), "then": then });
    report(&world, json!({ "outcome": outcome })).await;
    for _ in then {
        assert!(succeed(&world, json!(1)).await["input"]["all"] == large());
    }
    assert!(output(&world, &task).await == large());
    assert_eq!(world.store.written().iter().filter(|it| it.contains("with/s")).count(), 2);
}

#[tokio::test]
async fn a_fan_in_contains_every_result() {
    let world = TestApi::open().await;
    let mut plan = parent_of(&chain(&["part"]));
    plan["steps"][0]["with"]["each"] = json!(vec![0; 41]);
    plan["output"] = json!("${{ steps.run.output.results.map(r, size(r.output.text)) }}");
    let task = world.submit(&plan).await;
    succeed(&world, large()).await;
    for _ in 0..40 {
        succeed(&world, json!({ "text": "x".repeat(4_000) })).await;
    }
    let sizes: Vec<u64> = serde_json::from_value(output(&world, &task).await).unwrap();
    assert_eq!((sizes.len(), sizes.iter().sum()), (41, 460_000_u64));
}

#[tokio::test]
async fn each_takes_thousands_of_items_from_a_large_output() {
    let world = TestApi::open().await;
    let mut child = chain(&["part"]);
    child["steps"][0]["with"] = json!({ "n": "${{ each.index }}", "item": "${{ each.value }}" });
    let mut plan = chain(&["a", "b"]);
    plan["steps"][1] = json!({ "id": "b", "needs": ["a"], "uses": "task",
                              "with": { "each": "${{ steps.a.output }}", "plan": child } });
    world.submit(&plan).await;
    succeed(&world, (0..6_000).map(|n| format!("{n:060}")).collect()).await;
    let input = world.claim().await["input"].take();
    assert_eq!(input["item"], format!("{:060}", input["n"].as_u64().unwrap()));
}

#[tokio::test]
async fn an_approval_covers_the_whole_of_a_large_input() {
    let world = TestApi::open().await;
    let plan = reader(json!({ "approval": {}, "with": { "all": "${{ steps.a.output }}" } }));
    let task = world.submit(&plan).await;
    succeed(&world, large()).await;
    let question = world.get(&format!("/v1/tasks/{task}/steps/b/question")).await.json();
    assert!(question["asked"]["input"]["all"] == large());
    assert_eq!(question["digest"], approval_digest(&question["asked"]));
    let answer = json!({ "answer": "approve", "digest": question["digest"] });
    command(&world, &task, "steps/b/answers", answer).await;
}

#[tokio::test]
async fn a_lost_blob_fails_only_the_step_that_reads_it() {
    let world = TestApi::open().await;
    let mut plan = chain(&["a", "b", "c"]);
    plan["steps"][2]["with"] = json!({ "id": "${{ steps.a.output.id }}" });
    let task = world.submit(&plan).await;
    succeed(&world, large()).await;
    world.api.blobs().remove_task(&TaskId::parse(&task).unwrap()).await.unwrap();
    succeed(&world, json!(1)).await;
    let error = result(&world, &task).await["error"].take();
    assert!(error["step"] == "c" && error["message"].to_string().contains("--blobs"), "{error}");
}

#[tokio::test]
async fn text_that_looks_like_a_secret_reaches_a_handler_unchanged() {
    let world = TestApi::open().await;
    let text = "${{ secrets.KEY }}";
    world.submit(&reader(json!({ "with": { "a": text, "b": "${{ steps.a.output }}" } }))).await;
    succeed(&world, json!(text)).await;
    assert_eq!(world.claim().await["input"], json!({ "a": text, "b": text }));
}
