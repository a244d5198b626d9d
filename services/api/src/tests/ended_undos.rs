//! Undoing tasks that have ended, and effects that are running at a cancellation.

use serde_json::{Value, json};

use super::scenario::{Scenario, step, with};

fn booking(id: &str, needs: &[&str]) -> Value {
    let undo =
        json!({ "effect": { "class": "idempotent" }, "undo": { "uses": "other", "with": {} } });
    with(step(id, needs), undo)
}

/// Previews an undo and confirms it. Returns the steps whose effects the preview undoes.
async fn undo(task: &Scenario) -> Vec<String> {
    task.idle().await;
    let preview = task.get("stop-plan?mode=undo").await;
    task.ok("own", "stop", json!({ "mode": "undo", "digest": preview["digest"] })).await;
    let items = preview["items"].as_array().unwrap().iter();
    let undone = items.filter(|item| item["fate"] == "undone");
    undone.map(|item| item["step"].as_str().unwrap().to_owned()).collect()
}

async fn assert_undone_once(task: &Scenario) {
    task.assert_state("cancelled").await;
    task.ok("own", "stop", json!({ "mode": "undo" })).await;
    assert!(task.claims_nothing().await);
    task.assert_state("cancelled").await;
}

#[tokio::test]
async fn a_task_is_undone_once_however_it_ended() {
    for ending in ["completed", "failed", "cancelled"] {
        let last = with(step("last", &["b"]), json!({ "on_failure": "fail" }));
        let steps = json!([booking("a", &[]), booking("b", &["a"]), last]);
        let task = Scenario::start_with(steps, json!({ "finally": [step("tidy", &[])] })).await;
        task.run("a", json!({})).await;
        task.run("b", json!({})).await;
        let failure = json!({ "status": "failed", "class": "permanent", "message": "m" });
        match ending {
            "completed" => task.run("last", json!({})).await,
            "failed" => task.run("last", failure).await,
            _ => task.ok("own", "stop", json!({})).await,
        };
        task.run("tidy", json!({})).await;
        task.assert_state(ending).await;
        assert_eq!(undo(&task).await, ["a", "b"], "{ending}");
        task.run("b~undo-2", json!({})).await;
        task.run("a~undo-1", json!({})).await;
        assert_undone_once(&task).await;
    }
}

#[tokio::test]
async fn child_tasks_are_undone_with_their_parent_and_not_behind_its_back() {
    let plan = json!({ "kind": "child", "steps": [booking("book", &[])] });
    let child = json!({ "id": "child", "uses": "task", "with": { "plan": plan } });
    let task = Scenario::start(json!([child, booking("b", &["child"])])).await;
    let child = task.of(&task.run("book", json!({})).await["task"]);
    let claim = task.claim("b").await;
    let refused = child.send("own", "POST", "stop", json!({ "mode": "undo" })).await;
    assert_eq!(refused.status, 409, "{}", refused.json());
    task.complete(&claim, json!({})).await;
    task.assert_state("completed").await;
    assert_eq!(undo(&task).await, ["b".to_owned(), format!("{}/book", child.task)]);
    task.run("b~undo-1", json!({})).await;
    task.run("book~undo-1", json!({})).await;
    assert_undone_once(&task).await;
    assert_undone_once(&child).await;
}

#[tokio::test]
async fn a_task_with_nothing_to_undo_keeps_its_outcome() {
    let task = Scenario::start(json!([step("a", &[])])).await;
    task.run("a", json!({})).await;
    assert_eq!(task.send("own", "POST", "stop", json!({ "mode": "undo" })).await.status, 409);
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_running_effect_finishes_and_is_then_undone() {
    let task = Scenario::start(json!([booking("a", &[])])).await;
    let claim = task.claim("a").await;
    let text = async |mode| task.get(&format!("stop-plan?mode={mode}")).await["text"].to_string();
    assert!(text("undo").await.contains("allowed to finish, and is then undone"));
    assert!(!text("halt").await.contains("allowed to finish"));
    task.ok("own", "stop", json!({ "mode": "undo" })).await;
    assert_eq!(task.report(&claim, "heartbeat", json!({})).await["stop"], false);
    task.complete(&claim, json!({})).await;
    task.run("a~undo-1", json!({})).await;
    assert_undone_once(&task).await;
}

#[tokio::test]
async fn an_interrupted_effect_is_undone_once_it_is_known_to_have_happened() {
    let task = Scenario::start(json!([booking("a", &[])])).await;
    task.claim("a").await;
    task.ok("own", "stop", json!({ "mode": "undo" })).await;
    task.ok("own", "steps/a/attempts/1/stop", json!({})).await;
    task.assert_state("cancelled").await;
    assert!(task.get("settlement").await["text"].to_string().contains("answer `happened`"));
    task.answer("own", "a", "happened").await;
    assert_eq!(undo(&task).await, ["a"]);
    task.run("a~undo-1", json!({})).await;
    assert_undone_once(&task).await;
}

#[tokio::test]
async fn an_undo_that_a_halt_broke_off_is_continued() {
    let task = Scenario::start(json!([booking("a", &[]), step("b", &["a"])])).await;
    task.run("a", json!({})).await;
    task.rewind(json!({ "to": "a", "undo_all": true })).await;
    task.ok("own", "stop", json!({})).await;
    task.assert_state("cancelled").await;
    assert!(task.claims_nothing().await);
    assert_eq!(undo(&task).await, ["a"]);
    task.run("a~undo-1", json!({})).await;
    assert_undone_once(&task).await;
}

#[tokio::test]
async fn a_parents_undo_covers_an_effect_that_was_confirmed_after_its_childs_undo() {
    let parent_of = |inner: Value| {
        let plan = json!({ "kind": "child", "steps": [inner] });
        json!({ "id": "child", "uses": "task", "with": { "plan": plan } })
    };
    for is_nested in [false, true] {
        let inner = parent_of(booking("a", &[]));
        let task = Scenario::start(json!([if is_nested { parent_of(inner) } else { inner }])).await;
        let sender = task.of(&task.claim("a").await["task"]);
        let parent = sender.get("").await["parent"].take();
        let child = task.of(&if is_nested { parent["id"].clone() } else { json!(sender.task) });
        child.ok("own", "stop", json!({ "mode": "undo" })).await;
        task.idle().await;
        sender.ok("own", "steps/a/attempts/1/stop", json!({})).await;
        child.assert_state("cancelled").await;
        sender.answer("own", "a", "happened").await;
        assert_eq!(undo(&task).await, [format!("{}/a", sender.task)]);
        task.run("a~undo-1", json!({})).await;
        assert_undone_once(&task).await;
    }
}
