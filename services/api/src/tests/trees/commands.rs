//! Undo, pause and hand-over cover all descendants.

use serde_json::{Value, json};
use standfast_domain::ids::TaskId;
use standfast_domain::state::record::Key;

use super::{fan, plan, with};
use crate::tests::{TestApi, chain};

fn undoable(id: &str, needs: &[&str]) -> Value {
    json!({"id": id, "uses": "echo", "needs": needs, "effect": {"class": "idempotent"},
        "undo": {"uses": "echo", "with": {}}})
}

/// Runs `book`, a grandchild's `ship` and `pay`. Returns the open root and its descendants.
async fn finished_grandchild(world: &TestApi) -> [String; 3] {
    let below = fan(1, &plan(&[fan(1, &plan(&[undoable("ship", &[])]))]));
    let wait = json!({"id": "wait", "uses": "timer", "with": {"for": "1h"}});
    let steps = [
        undoable("book", &[]),
        with(below, "needs", json!(["book"])),
        undoable("pay", &["fan"]),
        wait,
    ];
    let root = world.submit(&plan(&steps)).await;
    for _ in 0..3 {
        world.succeed_costing(&world.claim().await, 0).await;
    }
    let child = world.fan_children(&root).await.remove(0);
    let grandchild = world.fan_children(&child).await.remove(0);
    [root, child, grandchild]
}

fn effects(report: &Value, field: &str) -> Vec<Value> {
    let effects = report["items"].as_array().unwrap().iter().filter(|it| it["kind"] == "effect");
    effects.map(|item| item[field].clone()).collect()
}

#[tokio::test]
async fn undo_reaches_finished_descendants_in_the_previewed_order() {
    let world = TestApi::open().await;
    let tasks = finished_grandchild(&world).await;
    let [root, _, grandchild] = &tasks;
    let preview = world.read(root, "/stop-plan?mode=undo").await;
    assert_eq!(effects(&preview, "step"), ["book", "pay", &format!("{grandchild}/ship")]);
    assert_eq!(effects(&preview, "position"), [3, 1, 2]);
    world.command(root, "/stop", json!({"mode": "undo", "digest": preview["digest"]})).await;
    for step in ["pay~undo-2", "ship~undo-1", "book~undo-1"] {
        assert_eq!(world.read(root, "").await["state"], "cancelling");
        let claim = world.claim().await;
        assert_eq!(claim["step"], step);
        world.succeed_costing(&claim, 0).await;
    }
    for task in &tasks {
        world.assert_verified(task, "cancelled").await;
    }
    assert_eq!(effects(&world.read(root, "/settlement").await, "became"), ["undone"; 3]);
}

#[tokio::test]
async fn a_failed_undo_of_a_child_holds_the_stop_and_is_shown_at_the_root() {
    let world = TestApi::open().await;
    let [root, _, grandchild] = finished_grandchild(&world).await;
    world.command(&root, "/stop", json!({"mode": "undo"})).await;
    world.succeed_costing(&world.claim().await, 0).await;
    let failure = json!({"status": "failed", "class": "permanent", "message": "no"});
    world.complete(&world.claim().await, failure).await;
    let report = world.read(&root, "/settlement").await;
    assert_eq!(effects(&report, "became"), ["to_undo", "undone", "undo_held"]);
    assert!(report["text"].to_string().contains(&format!("answer {grandchild}/ship~undo-1 skip")));
    world.command(&grandchild, "/answers", json!({"answer": "skip"})).await;
    world.succeed_costing(&world.claim().await, 0).await;
    world.assert_verified(&root, "cancelled").await;
}

#[tokio::test]
async fn a_halt_lists_the_effects_of_finished_children_and_leaves_them() {
    let world = TestApi::open().await;
    let [root, _, grandchild] = finished_grandchild(&world).await;
    assert_eq!(effects(&world.read(&root, "/stop-plan").await, "fate"), ["stays"; 3]);
    world.command(&root, "/stop", json!({})).await;
    world.assert_verified(&root, "cancelled").await;
    world.assert_verified(&grandchild, "completed").await;
}

#[tokio::test]
async fn a_deadline_stands_still_while_any_ancestor_is_paused() {
    let world = TestApi::open().await;
    let leaf = with(chain(&["a"]), "deadline", json!({"in": "1h", "then": "fail"}));
    let root = world.submit(&plan(&[fan(1, &plan(&[fan(1, &leaf)]))])).await;
    let child = world.fan_children(&root).await.remove(0);
    let leaf = TaskId::parse(&world.fan_children(&child).await[0]).unwrap();
    let commands = [(&root, "/pause"), (&child, "/pause"), (&root, "/resume"), (&child, "/resume")];
    for ((task, command), is_paused) in commands.into_iter().zip([true, true, true, false]) {
        world.command(task, command, json!({})).await;
        world.quiesce().await;
        let view = world.api.engine().view(&leaf, &[Key::Header, Key::Gate]).await.unwrap();
        let (header, gate) = (view.header().unwrap(), view.gate().unwrap());
        assert_eq!(header.paused, is_paused, "after {command} of {task}");
        let allowed = header.deadline_at.unwrap().since(header.created_at);
        assert_eq!(allowed.0, 3_600_000 + gate.paused_ms);
    }
    world.succeed_costing(&world.claim().await, 0).await;
    world.assert_verified(leaf.as_str(), "completed").await;
    world.assert_verified(&root, "completed").await;
}

#[tokio::test]
async fn a_hand_over_reaches_descendants_without_listing_them() {
    let world = TestApi::open().await;
    let [root, _, grandchild] = finished_grandchild(&world).await;
    for to in ["user:ana", "user:ben"] {
        world.command(&root, "/hand-over", json!({"to": to})).await;
        assert_eq!(world.get(&format!("/v1/tasks/{grandchild}")).await.json()["owner"], to);
    }
    let listed = world.get("/v1/tasks?owner=user:ben").await.json();
    assert_eq!(listed["tasks"].as_array().unwrap().len(), 1);
    world.assert_verified(&grandchild, "completed").await;
}

#[tokio::test]
async fn a_child_with_another_owner_is_not_handed_over() {
    let world = TestApi::open().await;
    let root =
        world.submit(&plan(&[fan(1, &with(chain(&["a"]), "owner", json!("user:cem")))])).await;
    world.command(&root, "/hand-over", json!({"to": "user:ana"})).await;
    assert_eq!(world.read(&world.fan_children(&root).await[0], "").await["owner"], "user:cem");
}
