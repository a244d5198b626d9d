//! Child tasks whose parent is cancelled or does not wait for them.

use std::path::Path;

use serde_json::{Value, json};
use standfast_domain::ids::TaskId;
use standfast_domain::rules::Command;
use standfast_domain::state::record::{StopMode, TaskState};
use standfast_tests::embedded::TestInstallation;
use standfast_tests::wait;

use super::children::{children, sh, tasks};

async fn file(folder: &Path, name: &str) {
    let path = folder.join(name);
    wait::until(name, async || path.exists().then_some(())).await;
}

async fn stop(world: &TestInstallation, task: &TaskId, mode: StopMode) {
    assert!(world.execute(task, Command::Stop { reason: None, mode }).await.unwrap());
}

/// Runs until a file is there, and says before and after that it does.
fn patient(id: &str) -> Value {
    sh(id, "cd ${{ plan.dir }}; touch begun; until test -e go; do sleep 0.02; done; touch done")
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_includes_the_side_effects_of_child_tasks() {
    let (directory, world) = TestInstallation::start(16).await;
    let mut paid = sh("pay", "touch ${{ plan.dir }}/paid");
    paid["effect"] = json!({ "class": "idempotent" });
    paid["undo"] = json!({ "uses": "exec", "with": { "command": ["rm", "${{ plan.dir }}/paid"] } });
    let mut rest = sh("rest", "touch ${{ plan.dir }}/rests; sleep 60");
    rest["needs"] = json!(["pay"]);
    let mut step = tasks("all", &json!([0]), &[paid, rest], &json!({}));
    step["with"]["plan"]["finally"] = json!([sh("tidy", "touch ${{ plan.dir }}/tidied")]);
    let task = world.submit(json!({ "kind": "family", "steps": [step] })).await.unwrap();
    file(directory.path(), "rests").await;
    stop(&world, &task, StopMode::Undo).await;
    world.wait_verified(&task, TaskState::Cancelled).await;
    assert!(!directory.path().join("paid").exists());
    assert!(directory.path().join("tidied").exists());
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_task_can_wait_for_its_children() {
    let (directory, world) = TestInstallation::start(16).await;
    let mut later = sh("later", "touch ${{ plan.dir }}/later");
    later["needs"] = json!(["work"]);
    let parts = [patient("work"), later];
    let step = tasks("all", &json!([0]), &parts, &json!({ "on_stop": "wait" }));
    let task = world.submit(json!({ "kind": "family", "steps": [step] })).await.unwrap();
    file(directory.path(), "begun").await;
    stop(&world, &task, StopMode::Halt).await;
    std::fs::write(directory.path().join("go"), "").unwrap();
    let header = world.wait_verified(&task, TaskState::Cancelled).await;
    assert_eq!(header.children_open, 0);
    assert!(directory.path().join("later").exists(), "its steps go on too");
    let below = children(&world, &task, "all", 1).await;
    assert_eq!(world.header(&below[0]).await.unwrap().state, TaskState::Completed);
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_task_can_leave_its_children_running() {
    let (directory, world) = TestInstallation::start(16).await;
    let step = tasks("all", &json!([0]), &[patient("work")], &json!({ "on_stop": "detach" }));
    let task = world.submit(json!({ "kind": "family", "steps": [step] })).await.unwrap();
    file(directory.path(), "begun").await;
    stop(&world, &task, StopMode::Halt).await;
    world.wait_verified(&task, TaskState::Cancelled).await;
    let below = children(&world, &task, "all", 1).await;
    let listed = world.index_entries(&below[0], &["tasks", "state:running"]).await;
    assert_eq!(listed, 3, "both are listed, and one runs");
    std::fs::write(directory.path().join("go"), "").unwrap();
    world.wait_verified(&below[0], TaskState::Completed).await;
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_can_start_tasks_and_go_on() {
    let (directory, world) = TestInstallation::start(16).await;
    let step = tasks("all", &json!([0, 1]), &[patient("work")], &json!({ "join": "none" }));
    let task = world.submit(json!({ "kind": "family", "steps": [step] })).await.unwrap();
    world.wait_verified(&task, TaskState::Completed).await;
    let below = children(&world, &task, "all", 2).await;
    let output = world.output(&task, "all").await.unwrap();
    let started = json!({ "task": below[1], "status": "started" });
    assert_eq!((&output["total"], &output["results"][1]), (&json!(2), &started));
    assert!(!directory.path().join("done").exists());
    std::fs::write(directory.path().join("go"), "").unwrap();
    for child in &below {
        world.wait_verified(child, TaskState::Completed).await;
    }
    assert_eq!(world.index_entries(&task, &["tasks", "state:completed"]).await, 6);
    world.shut_down().await;
}
