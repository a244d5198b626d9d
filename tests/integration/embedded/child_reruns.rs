//! Rerunning child tasks does not repeat their side effects.

use std::path::Path;

use serde_json::{Value, json};
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, StepId, TaskId};
use standfast_domain::rules::{Command, RewindRequest, RewindTarget};
use standfast_domain::state::hold::Answer;
use standfast_domain::state::record::TaskState;
use standfast_engine::EngineError;
use standfast_tests::embedded::TestInstallation;

use super::children::{sh, tasks};

/// Tells a file about each item, as it would tell people: once.
fn mail(folder: &Path) -> Value {
    let mut step = sh("mail", &format!("echo ${{{{ each.value }}}} >> {}/sent", folder.display()));
    step["effect"] = json!({ "class": "idempotent" });
    step
}

fn sent(folder: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(folder.join("sent")).unwrap_or_default();
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

pub async fn rewind(world: &TestInstallation, task: &TaskId, step: &str) {
    let to = RewindTarget::Step(StepId::new(step).unwrap());
    let ask = async |digest| {
        let wanted = RewindRequest { to: to.clone(), digest, ..RewindRequest::default() };
        let command = Command::Rewind(Box::new(wanted));
        world.engine.execute(task, command, Principal::local(), Vec::new()).await
    };
    let digest = loop {
        match ask(None).await {
            Err(EngineError::Refused(CommandRejection::RewindNotConfirmed(plan))) => {
                break plan.digest;
            }
            Err(EngineError::Refused(CommandRejection::RewindRefused(_))) => {} // it has just ended
            other => panic!("a plan is the answer: {other:?}"),
        }
    };
    assert!(ask(Some(digest)).await.unwrap().changed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_is_started_again_for_a_step_does_not_send_twice() {
    let (directory, world) = TestInstallation::start(16).await;
    let folder = directory.path();
    let mut check = sh("check", &format!("test -e {}/repaired", folder.display()));
    check["needs"] = json!(["mail"]);
    check["retry"] = json!({ "max_attempts": 1 });
    // Both have failed before somebody repairs what they check.
    let more = json!({ "on_child_failure": "continue" });
    let each = tasks("each", &json!(["a", "b"]), &[mail(folder), check], &more);
    let task = world.submit(json!({ "kind": "family", "steps": [each] })).await.unwrap();
    world.wait_for_state(&task, &[TaskState::Blocked]).await;
    std::fs::write(folder.join("repaired"), "").unwrap();
    let (step, answer) = (Some(StepId::new("each").unwrap()), Answer::Retry);
    let retry =
        Command::Answer { step, answer, note: None, effect: None, receipt: None, digest: None };
    world.engine.execute(&task, retry, Principal::local(), Vec::new()).await.unwrap();
    world.wait_verified(&task, TaskState::Completed).await;
    assert_eq!(sent(folder), ["a", "b"]);
    world.shut_down().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewound_step_sends_only_for_new_items() {
    let (directory, world) = TestInstallation::start(16).await;
    let folder = directory.path();
    let list = |items: Value| std::fs::write(folder.join("list"), items.to_string()).unwrap();
    list(json!(["a", "b"]));
    let mut find = sh("find", &format!("cat {}/list", folder.display()));
    find["with"]["output"] = json!("json");
    let more = json!({ "needs": ["find"] });
    let each = tasks("each", &json!("${{ steps.find.output.stdout }}"), &[mail(folder)], &more);
    let task = world.submit(json!({ "kind": "family", "steps": [find, each] })).await.unwrap();
    world.wait_verified(&task, TaskState::Completed).await;
    for (items, total) in [(json!(["new", "a", "b"]), 3), (json!(["b"]), 1), (json!(["a", "b"]), 2)]
    {
        list(items);
        rewind(&world, &task, "find").await;
        world.wait_verified(&task, TaskState::Completed).await;
        assert_eq!(world.output(&task, "each").await.unwrap()["completed"], total);
        assert_eq!(sent(folder), ["a", "b", "new"]);
    }
    world.shut_down().await;
}
