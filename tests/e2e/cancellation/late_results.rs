//! A result that arrives after its task was cancelled changes nothing.

use std::path::PathBuf;

use serde_json::{Value, json};
use standfast_protocol::events::EventView;
use standfast_protocol::steps::{StepState, StepView};
use standfast_protocol::tasks::{StopMode, StopRequest, TaskState};
use standfast_tests::cluster::ProcessCluster;
use standfast_tests::wait;

/// Number of the worker in the fleet.
const WORKER: usize = 2;

/// Three steps in a row, of which the second does not hear that it is to end. Behind its gate it
/// goes on to say that all is well.
fn deaf(fleet: &ProcessCluster, gate: &str) -> (Value, PathBuf) {
    let gate = fleet.installation.path().join(gate);
    let script = format!("trap '' TERM; until test -e {}; do sleep 0.05; done", gate.display());
    let steps = [
        fleet.logged_step("s0", &[], "true"),
        fleet.logged_step("s1", &["s0".to_owned()], &format!("{script}; echo all is well")),
        fleet.logged_step("s2", &["s1".to_owned()], "true"),
    ];
    (json!({ "kind": "deaf", "steps": steps }), gate)
}

async fn halt(fleet: &ProcessCluster, task: &str) {
    let request = StopRequest { mode: StopMode::Halt, reason: None, digest: None };
    fleet.installation.client().stop(task, &request).await.unwrap();
}

/// Gives the events of a kind.
async fn of_kind(fleet: &ProcessCluster, task: &str, kind: &str) -> Vec<EventView> {
    let events = fleet.installation.events(task).await;
    events.into_iter().filter(|event| event.kind == kind).collect()
}

/// Checks that the task is cancelled, that nothing has followed on what was said late, and that
/// its log is whole. Gives the step that said it.
async fn nothing_followed(fleet: &ProcessCluster, task: &str) -> StepView {
    let client = fleet.installation.client();
    let view = client.get(task).await.unwrap();
    assert_eq!((view.state, view.steps.succeeded), (TaskState::Cancelled, 1));
    let step = client.step(task, "s1").await.unwrap();
    assert_eq!((step.state, step.attempt), (StepState::Cancelled, 1), "{step:?}");
    let starts = fleet.installation.start_counts();
    assert_eq!(starts[&format!("{task}/s1")], 1);
    assert!(!starts.contains_key(&format!("{task}/s2")), "a step started after the stop");
    for kind in ["step_succeeded", "task_ended"] {
        assert_eq!(of_kind(fleet, task, kind).await.len(), 1, "{kind}: s0, and the end");
    }
    let report = client.verify(task).await.unwrap();
    assert!(report.ok, "{:?}", report.faults);
    step
}

/// The worker is there and tells it to end in vain; the result comes within its grace.
async fn a_deaf_handler_says_that_all_is_well(fleet: &ProcessCluster) {
    let (plan, gate) = deaf(fleet, "gate-of-deaf");
    let task = fleet.submit("deaf", &plan).await;
    fleet.wait_for_start(&task, "s1").await;
    halt(fleet, &task).await;
    assert_eq!(fleet.installation.client().get(&task).await.unwrap().state, TaskState::Cancelling);
    std::fs::write(&gate, "").unwrap();
    assert_eq!(fleet.installation.wait_for_end(&task).await.state, TaskState::Cancelled);
    let step = nothing_followed(fleet, &task).await;
    let failed = &of_kind(fleet, &task, "attempt_failed").await[0];
    assert_eq!((failed.step.as_deref(), &failed.data["class"]), (Some("s1"), &json!("cancelled")));
    assert_eq!(failed.data["charged"], false);
    assert!(step.output.is_none(), "what it said is no output: {step:?}");
}

/// The worker stands still over the stop, so that the attempt is taken from it and the task ends;
/// the handler goes on to its end. Thawed, the worker finds its result.
async fn a_worker_that_stood_still_finds_a_result(fleet: &ProcessCluster) {
    let (plan, gate) = deaf(fleet, "gate-of-frozen");
    let task = fleet.submit("frozen", &plan).await;
    fleet.wait_for_start(&task, "s1").await;
    let worker = &fleet.processes[WORKER];
    worker.signal("STOP");
    halt(fleet, &task).await;
    assert_eq!(fleet.installation.wait_for_end(&task).await.state, TaskState::Cancelled);
    let taken = &of_kind(fleet, &task, "attempt_failed").await[0];
    assert_eq!((taken.step.as_deref(), &taken.data["class"]), (Some("s1"), &json!("cancelled")));
    std::fs::write(&gate, "").unwrap();
    worker.signal("CONT");
    // It is logged even if a heartbeat has learned first that the attempt is another's.
    wait::until("the late result to be refused", async || {
        (worker.count_log_lines("result rejected") > 0).then_some(())
    })
    .await;
    nothing_followed(fleet, &task).await;
    let late = of_kind(fleet, &task, "late_result_refused").await;
    assert_eq!(late.len(), 1, "recorded once: {late:?}");
    let events = fleet.installation.events(&task).await;
    let end = events.iter().position(|event| event.kind == "task_ended").unwrap();
    let after = events[end + 1..].iter().map(|event| event.kind.as_str());
    let strange: Vec<&str> =
        after.filter(|kind| !["late_result_refused", "entries_cleared"].contains(kind)).collect();
    assert_eq!(strange, [""; 0], "followed on the end");
    fleet.wait_until_ready(WORKER).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_result_does_not_overwrite_a_stop() {
    let words: [&[&str]; 3] = [&["api"], &["scheduler"], &["worker"]];
    let fleet = ProcessCluster::start_on_shared_broker("3s", &words).await;
    a_deaf_handler_says_that_all_is_well(&fleet).await;
    a_worker_that_stood_still_finds_a_result(&fleet).await;
    let after = fleet.submit("after", &fleet.chain_plan(2, "0")).await;
    fleet.assert_completed_once(&[after], 2).await;
}
