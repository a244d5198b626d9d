//! Questions of descendants are shown and answered at the root.

use serde_json::{Value, json};

use super::{fan, plan, with};
use crate::tests::{TestApi, chain};

fn asking(input: &str) -> Value {
    plan(&[json!({"id": "pay", "uses": "echo", "with": {"to": input}, "approval": {}})])
}

#[tokio::test]
async fn an_approval_of_a_grandchild_is_shown_and_answered_at_the_root() {
    let world = TestApi::open().await;
    let root = world.submit(&plan(&[fan(1, &plan(&[fan(1, &asking("ana"))]))])).await;
    assert_eq!(world.hold_reasons(&root).await, ["task", "approval"]);
    assert_eq!(world.read(&root, "").await["holds"][0]["class"], "blocked");
    let why = world.read(&root, "/explain").await["why"]["text"].to_string();
    assert!(why.contains("will run: echo") && why.contains("/pay approve"), "{why}");
    let question = world.read(&root, "/steps/fan/question").await;
    let approve = |digest: &Value| json!({"answer": "approve", "digest": digest});
    assert_eq!(world.try_command(&root, "/answers", approve(&json!("00000000"))).await.status, 409);
    world.command(&root, "/answers", approve(&question["digest"])).await;
    let step = world.read(question["task"].as_str().unwrap(), "/steps/pay").await;
    assert_eq!(step["state"], "ready");
    assert_eq!(world.hold_reasons(&root).await, ["task"]);
}

#[tokio::test]
async fn among_several_children_the_digest_selects_one() {
    let world = TestApi::open().await;
    let root = world.submit(&plan(&[fan(2, &asking("${{ each.value }}"))])).await;
    let children = world.fan_children(&root).await;
    let ambiguous = world.try_command(&root, "/answers", json!({"answer": "reject"})).await.json();
    assert!(ambiguous["detail"].to_string().contains(&children[1]), "{ambiguous}");
    let digest = &world.read(&children[1], "/steps/pay/question").await["digest"];
    let approve = json!({"answer": "approve", "digest": digest});
    world.command(&root, "/steps/fan/answers", approve.clone()).await;
    assert_eq!(world.try_command(&root, "/steps/fan/answers", approve).await.status, 409);
    assert_eq!(world.hold_reasons(&children[0]).await, ["approval"]);
}

#[tokio::test]
async fn more_waiting_children_than_one_page_still_block_the_root() {
    let world = TestApi::open().await;
    let root = world.submit(&plan(&[fan(201, &asking("ana"))])).await;
    assert_eq!(world.read(&root, "").await["holds"][0]["class"], "blocked");
}

#[tokio::test]
async fn child_plans_of_added_steps_inherit_required_approvals() {
    let world = TestApi::open().await;
    let root =
        world.submit(&with(chain(&["a"]), "lease", json!({"approve": ["idempotent"]}))).await;
    let child = plan(&[json!({"id": "pay", "uses": "echo", "effect": {"class": "idempotent"}})]);
    let outcome = json!({"status": "succeeded", "output": {}, "then": [fan(1, &child)]});
    world.complete(&world.claim().await, outcome).await;
    assert_eq!(world.hold_reasons(&root).await, ["task", "approval"]);
}

#[tokio::test]
async fn a_changed_effect_blocks_the_result() {
    let world = TestApi::open().await;
    let pay = json!({"id": "pay", "uses": "echo", "with": {"n": "${{ input.n }}"},
        "effect": {"class": "idempotent"}});
    let task = world.submit(&with(plan(&[pay]), "input", json!({"n": 1}))).await;
    world.succeed_costing(&world.claim().await, 0).await;
    let correction = json!({"input": {"n": 2}});
    let preview = world.try_command(&task, "/rewind/plan", correction.clone()).await.json();
    world.command(&task, "/rewind", with(correction, "digest", preview["digest"].clone())).await;
    let result = world.read(&task, "/result").await;
    assert_eq!([&result["status"], &result["error"]["reason"]], ["blocked", "effect_changed"]);
}
