//! Changes that exceed the size limit of a commit are split into several commits.

use serde_json::{Value, json};
use standfast_domain::ids::TaskId;
use standfast_domain::rules::Command;
use standfast_domain::state::record::{StepStatus, StopMode, TaskState};
use standfast_engine::commands::stopping::{PlannedStop, PlannedStopResult};
use standfast_tests::embedded::TestInstallation;
use standfast_tests::wait;

fn step(name: &str, needs: &[&str], queue: &str) -> Value {
    json!({
        "id": name, "uses": "exec", "needs": needs, "queue": queue,
        "with": { "command": ["true"] }
    })
}

/// Steps of which each stands in three indexes once it is ready.
fn timed(number: usize, needs: &[&str]) -> Value {
    let mut step = step(&format!("s{number}"), needs, "away");
    step["timeout"] = json!({ "queue": "1h", "total": "2h" });
    step
}

async fn until_ready(world: &TestInstallation, task: &TaskId, steps: usize) {
    for number in 0..steps {
        wait::until(&format!("step s{number} to be ready"), async || {
            let state = world.step(task, &format!("s{number}")).await?;
            matches!(state.status, StepStatus::Ready { .. }).then_some(())
        })
        .await;
    }
}

/// A task of many steps that are ready and that no worker takes.
async fn waiting(world: &TestInstallation, steps: usize) -> TaskId {
    let steps_given = (0..steps).map(|n| step(&format!("s{n}"), &[], "away")).collect::<Vec<_>>();
    let task = world.submit(json!({ "kind": "wide", "steps": steps_given })).await.unwrap();
    until_ready(world, &task, steps).await;
    task
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_with_more_ready_steps_than_a_commit_has_guards_is_stopped() {
    let directory = tempfile::tempdir().unwrap();
    let world = TestInstallation::open(directory.path()).await;
    let task = waiting(&world, 600).await;
    let stop = Command::Stop { reason: None, mode: StopMode::Halt };
    assert!(world.execute(&task, stop).await.unwrap());
    world.wait_verified(&task, TaskState::Cancelled).await;
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_with_more_ready_steps_than_a_commit_has_guards_is_stopped_by_digest() {
    let directory = tempfile::tempdir().unwrap();
    let world = TestInstallation::open(directory.path()).await;
    let task = waiting(&world, 600).await;
    let mut plans = world.engine.stop_plans(&task, &[StopMode::Halt]).await.unwrap();
    let digest = plans.remove(0).digest().unwrap().to_owned();
    let by = PlannedStop { mode: StopMode::Halt, reason: None, digest };
    let local = standfast_domain::ids::Principal::local();
    let stopped = world.engine.stop_by_plan(&task, &by, &local, &[]).await.unwrap();
    assert!(matches!(stopped, PlannedStopResult::Stopped(_)));
    world.wait_verified(&task, TaskState::Cancelled).await;
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_steps_with_two_timers_each_become_ready_at_creation() {
    let directory = tempfile::tempdir().unwrap();
    let world = TestInstallation::open(directory.path()).await;
    let steps: Vec<Value> = (0..240).map(|number| timed(number, &[])).collect();
    let task = world.submit(json!({ "kind": "timed", "steps": steps })).await.unwrap();
    until_ready(&world, &task, 240).await;
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_steps_with_two_timers_each_become_ready_from_one_success() {
    let directory = tempfile::tempdir().unwrap();
    let mut world = TestInstallation::open(directory.path()).await;
    let first = [step("first", &[], "default")];
    let steps: Vec<Value> =
        first.into_iter().chain((0..198).map(|number| timed(number, &["first"]))).collect();
    let task = world.submit(json!({ "kind": "timed", "steps": steps })).await.unwrap();
    world.start_worker(&["default"], 1);
    until_ready(&world, &task, 198).await;
    world.shut_down().await;
}
