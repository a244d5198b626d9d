//! The `correction` example reruns only the steps that used the wrong price.

use serde_json::json;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::{Command, RewindRequest, RewindTarget};
use standfast_domain::state::record::{Payload, TaskState};
use standfast_engine::EngineError;
use standfast_tests::embedded::TestInstallation;
use standfast_tests::processes::examples_directory;

use super::support;

#[tokio::test(flavor = "multi_thread")]
async fn two_of_seven_steps_run_again_and_the_mail_is_not_sent_twice() {
    let plan = support::read_plan(&examples_directory().join("correction/plan.yaml"));
    let (directory, world) = TestInstallation::start(8).await;
    let folder = directory.path().join("report");
    std::fs::create_dir(&folder).unwrap();
    let task = support::submit(&world, &folder, plan).await;
    let before = support::ended(&world, &task, TaskState::Completed).await;
    assert!(support::artifact(&world, &task, "report", "REPORT.md").await.contains("Birch: 144 €"));

    let right = Payload::Inline(json!({ "stdout": "12 € a month" }));
    let to = RewindTarget::Output(StepId::new("birch").unwrap(), right);
    let mut wanted = RewindRequest { to, ..RewindRequest::default() };
    let ask = |wanted: &RewindRequest| {
        let command = Command::Rewind(Box::new(wanted.clone()));
        world.engine.execute(&task, command, Principal::local(), Vec::new())
    };
    let shown = match ask(&wanted).await {
        Err(EngineError::Refused(CommandRejection::RewindNotConfirmed(plan))) => plan,
        other => panic!("{other:?}"),
    };
    let again: Vec<&str> = shown.steps.iter().map(StepId::as_str).collect();
    assert_eq!(again, ["report", "mail"]);
    wanted.digest = Some(shown.digest);
    assert!(ask(&wanted).await.unwrap().changed);

    let after = support::ended(&world, &task, TaskState::Completed).await;
    assert!(after.attempts > before.attempts);
    assert!(support::artifact(&world, &task, "report", "REPORT.md").await.contains("Birch: 12 €"));
    let outbox = std::fs::read_to_string(folder.join("outbox.txt")).unwrap();
    assert_eq!(outbox, "To ana@example.com: the report is ready\n");
    world.shut_down().await;
}
