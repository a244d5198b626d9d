//! The `research` example produces a partial report when one child task fails.

use standfast_domain::ids::StepId;
use standfast_domain::state::record::TaskState;
use standfast_tests::embedded::TestInstallation;
use standfast_tests::processes::examples_directory;

use super::support;

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_page_leaves_a_partial_report() {
    let example = examples_directory().join("research");
    let plan = support::read_plan(&example.join("plan.yaml"));
    let (_directory, world) = TestInstallation::start(8).await;
    let task = support::submit(&world, &example, plan).await;
    let header = support::ended(&world, &task, TaskState::Completed).await;
    assert_eq!((header.children, header.children_open), (3, 0));
    let report = support::artifact(&world, &task, "report", "REPORT.md").await;
    let step = StepId::new("competitors").unwrap();
    let children = world.engine.child_tasks(&task, &step, 0..3).await.unwrap();
    world.shut_down().await;
    let report = report.replace(children[2].as_str(), "CEDAR");
    insta::assert_snapshot!(report, @r"
    # What competitors charge

    - Alder: 8 € a month
    - Birch: 12 € a month
    - no page could be read: see task CEDAR

    2 of 3 pages read.
    ");
}
