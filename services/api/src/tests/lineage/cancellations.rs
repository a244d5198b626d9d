//! A task that a person has cancelled does not run again as a side effect of another command.

use serde_json::json;

use super::{Function, Scenario, call};

impl Function {
    /// Cancels this running function as an operator.
    async fn cancel(&self) {
        self.task.ok("ben", "stop", json!({})).await;
        self.task.complete(&self.claim, json!({})).await;
        self.task.assert_state("cancelled").await;
    }

    async fn assert_starts_cancelled(&mut self, id: &str) {
        self.start_task(id, json!({}), "none", json!({}), json!({})).await;
        self.task.of(&self.started(id).await).assert_state("cancelled").await;
    }

    async fn assert_starts_running(&mut self, id: &str) {
        self.child(id, json!({}), "none").await.finish().await;
    }
}

#[tokio::test]
async fn only_a_rewind_that_names_it_revives_a_cancelled_child() {
    let mut parent = Function::start(json!({})).await;
    let mut child = parent.child("letter", json!({}), "all").await;
    child.suspend().await;
    child.task.ok("ben", "stop", json!({ "reason": "do not send" })).await;
    for _ in 0..2 {
        parent = parent.fail_and_retry().await;
        parent.start_task("letter", json!({}), "all", json!({}), json!({})).await;
        assert!(parent.task.claims_nothing().await);
        assert_eq!(parent.task.status("letter").await, "failed");
    }
    let preview = parent.task.rewind(json!({ "to": "letter" })).await;
    assert_eq!(preview["tasks"][0]["cancelled"], 1);
    let mut parent = Function::claim(&parent.task).await;
    parent.child("letter", json!({}), "all").await.finish().await;
    parent.assert_starts_running("second-letter").await;
}

#[tokio::test]
async fn a_task_that_a_successor_had_started_stays_cancelled_after_a_rewind() {
    let mut first = Function::begin().await;
    let mut second = first.continue_as_new(json!({})).await;
    second.child("notify", json!({}), "none").await.cancel().await;
    second.finish().await;
    let mut second = first.restart().await.continue_as_new(json!({})).await;
    second.assert_starts_cancelled("notify").await;
    second.continue_as_new(json!({})).await.assert_starts_running("notify").await;
}

#[tokio::test]
async fn a_cancellation_follows_its_call_to_a_later_generation_and_another_id() {
    for is_rewound in [true, false] {
        let mut first = Function::begin().await;
        first.child("notify", json!({}), "none").await.cancel().await;
        let mut first = if is_rewound {
            first.restart().await
        } else {
            first.task.make(&first.claim, call("notify", 1, json!("other"))).await;
            first.task.answer("own", "main", "keep").await;
            Function::claim(&first.task).await
        };
        let mut third = first.continue_as_new(json!({})).await.continue_as_new(json!({})).await;
        third.assert_starts_cancelled("moved").await;
        third.assert_starts_running("twin").await;
        third.finish().await;
    }
}

#[tokio::test]
async fn of_two_identical_calls_only_the_cancelled_one_stays_cancelled() {
    let mut parent = Function::begin().await;
    parent.assert_starts_running("first").await;
    parent.child("second", json!({}), "none").await.cancel().await;
    let mut parent = parent.restart().await;
    parent.assert_starts_running("first").await;
    parent.assert_starts_cancelled("second").await;
    parent.assert_starts_running("third").await;
}

#[tokio::test]
async fn a_detached_task_that_was_cancelled_in_a_later_generation_stays_cancelled() {
    let mut parent = Function::begin().await;
    let mut detached = parent.child("watch", json!({}), "none").await;
    detached.continue_as_new(json!({})).await.cancel().await;
    parent.restart().await.assert_starts_cancelled("watch").await;
}

#[tokio::test]
async fn an_outstanding_cancellation_passes_to_a_fork_and_to_an_outer_rewind() {
    let mut first = Function::begin().await;
    let mut second = first.continue_as_new(json!({})).await;
    second.mark("start").await;
    second.child("notify", json!({}), "none").await.cancel().await;
    let mut second = second.restart().await;
    second.suspend().await;
    let fork = second.task.fork(json!({ "from": "0" })).await;
    let mut fork = Function::claim(&fork).await;
    fork.assert_starts_cancelled("notify").await;
    fork.finish().await;
    first.restart().await.assert_starts_cancelled("notify").await;
}

#[tokio::test]
async fn the_latest_start_of_a_call_decides_whether_it_stays_cancelled() {
    let mut parent = Function::begin().await;
    parent.assert_starts_running("notify").await;
    let mut parent = parent.restart().await;
    let mut second = parent.child("notify", json!({}), "none").await;
    second.pay("pay", 5).await;
    second.cancel().await;
    let mut parent = parent.restart().await;
    parent.assert_starts_cancelled("notify").await;

    parent.task.rewind(json!({ "to": "notify" })).await;
    Function::claim(&parent.task).await.assert_starts_running("notify").await;
    parent.restart().await.assert_starts_running("notify").await;
}

#[tokio::test]
async fn an_outer_rewind_finds_one_cancellation_however_often_it_was_repeated() {
    let mut first = Function::begin().await;
    let mut second = first.continue_as_new(json!({})).await;
    second.mark("start").await;
    second.child("notify", json!({}), "none").await.cancel().await;
    for _ in 0..2 {
        second = second.restart().await;
        second.assert_starts_cancelled("notify").await;
    }
    second.finish().await;
    let mut first = first.restart().await;
    first.assert_starts_cancelled("notify").await;
    first.assert_starts_running("twin").await;
}

#[tokio::test]
async fn a_chain_that_a_planned_step_had_detached_stays_cancelled() {
    let main = json!([{ "id": "main", "uses": "other", "function": true }]);
    let watch = json!({ "id": "watch", "uses": "task", "join": "none", "needs": ["a"],
        "with": { "plan": { "kind": "test", "steps": main } } });
    let task = Scenario::start(json!([{ "id": "a", "uses": "echo" }, watch])).await;
    task.run("a", json!({})).await;
    Function::claim(&task).await.continue_as_new(json!({})).await.cancel().await;
    task.rewind(json!({ "to": "a" })).await;
    task.run("a", json!({})).await;
    assert!(task.claims_nothing().await);
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_cancellation_applies_again_when_its_input_returns() {
    let child = json!({ "kind": "test", "steps": [{ "id": "work", "uses": "echo" }] });
    let fan = json!({ "id": "fan", "uses": "task", "on_child_failure": "continue",
        "with": { "plan": child, "input": { "usd": "${{ input.usd }}" } } });
    let task = Scenario::start(json!([fan])).await;
    let claim = task.claim("work").await;
    task.of(&claim["task"]).ok("ben", "stop", json!({})).await;
    task.complete(&claim, json!({})).await;
    task.rewind(json!({ "input": { "usd": 11 } })).await;
    task.run("work", json!({})).await;
    task.rewind(json!({ "input": { "usd": 10 } })).await;
    assert!(task.claims_nothing().await);
}

#[tokio::test]
async fn the_hold_after_a_cancelled_child_suggests_the_rewind_that_runs_it() {
    let child = json!({ "kind": "test", "steps": [{ "id": "work", "uses": "echo" }] });
    let fan = json!({ "id": "fan", "uses": "task", "with": { "plan": child } });
    let task = Scenario::start(json!([fan])).await;
    let work = task.claim("work").await;
    task.of(&work["task"]).ok("ben", "stop", json!({})).await;
    task.complete(&work, json!({})).await;
    task.idle().await;
    let hold = &task.get("steps/fan").await["hold"];
    let command = format!("`standfast rewind {}/fan`", task.task);
    assert!(hold["message"].as_str().unwrap().ends_with(&command), "{hold}");
    assert!(hold["suggested"].is_null(), "{hold}");
    task.rewind(json!({ "to": "fan" })).await;
    task.run("work", json!({})).await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_cancelled_call_that_moves_to_the_id_of_the_rewound_one_stays_cancelled() {
    let mut parent = Function::begin().await;
    parent.child("task-1", json!({ "other": true }), "none").await.finish().await;
    parent.child("task-2", json!({}), "none").await.cancel().await;
    parent.task.rewind(json!({ "to": "task-1" })).await;
    Function::claim(&parent.task).await.assert_starts_cancelled("task-1").await;
}

/// Runs the call `notify` twice, cancels one of its tasks, and forks with the result of one.
async fn fork_after_two_runs(cancelled: usize, kept: usize) -> Function {
    let (mut parent, mut checkpoints) = (Function::begin().await, Vec::new());
    for run in 0..2 {
        if run > 0 {
            parent.task.rewind(json!({ "to": "notify" })).await;
            parent = Function::claim(&parent.task).await;
        }
        let mut child = parent.child("notify", json!({}), "none").await;
        child.pay("pay", 5).await;
        match run == cancelled {
            true => child.cancel().await,
            false => child.finish().await,
        }
        let listed = parent.task.get("checkpoints").await;
        checkpoints.push(listed["checkpoints"].as_array().unwrap().last().unwrap().clone());
    }
    let from = checkpoints[kept]["sequence"].to_string();
    Function::claim(&parent.task.fork(json!({ "from": from })).await).await
}

#[tokio::test]
async fn the_cancellation_of_a_second_run_applies_in_a_fork() {
    for kept in 0..2 {
        let mut fork = fork_after_two_runs(1, kept).await.restart().await;
        fork.assert_starts_cancelled("notify").await;
    }
}

#[tokio::test]
async fn a_reversed_cancellation_does_not_apply_in_a_fork() {
    let mut fork = fork_after_two_runs(0, 1).await.restart().await;
    assert_eq!(fork.child("notify", json!({}), "none").await.pay("pay", 5).await["do"], "kept");
}

#[tokio::test]
async fn a_fork_revives_a_cancelled_task_of_its_source_by_naming_its_call() {
    for run in 0..2 {
        let fork = fork_after_two_runs(run, run).await;
        fork.task.rewind(json!({ "to": "notify" })).await;
        let mut child = Function::claim(&fork.task).await.child("notify", json!({}), "none").await;
        assert_eq!(child.pay("pay", 5).await["do"], "kept");
    }
}
