//! Added steps are ordinary steps for rewinds, corrections, forks and checkpoints.

use serde_json::{Value, json};
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::{ChildrenCommand, Command};
use standfast_domain::state::record::ChildPosition;

use super::scenario::{Scenario, step, with};

fn turn(number: u32, text: &str) -> Value {
    json!([with(step(&format!("t{number}"), &[]), json!({ "args": { "text": text } }))])
}

/// Runs turns `t0` to `t{last - 1}`, each of which adds the next. `end` needs `t0`.
async fn agent(last: u32) -> Scenario {
    let task = Scenario::start(json!([step("t0", &[]), step("end", &["t0"])])).await;
    for number in 0..last {
        let outcome =
            json!({ "then": turn(number + 1, "old"), "checkpoint": format!("c{number}") });
        task.run(&format!("t{number}"), outcome).await;
    }
    task
}

async fn finish(task: &Scenario, last: &str) -> Value {
    assert_eq!(task.status("end").await, "pending");
    let claim = task.run(last, json!({})).await;
    task.run("end", json!({})).await;
    task.assert_state("completed").await;
    claim["input"].clone()
}

#[tokio::test]
async fn a_loop_longer_than_one_commit_ends_forks_and_rewinds() {
    let task = agent(520).await;
    finish(&task, "t520").await;
    let fork = task.fork(json!({ "from": "c519" })).await;
    finish(&fork, "t520").await;
    let preview = task.rewind(json!({ "to": "t2" })).await;
    assert_eq!(preview["withdrawn"].as_array().unwrap().len(), 518);
    finish(&task, "t2").await;
}

#[tokio::test]
async fn a_rewind_to_an_added_step_replaces_what_it_added() {
    for (to, is_open) in [("t2", false), ("c1", false), ("t2", true)] {
        let task = agent(4).await;
        if !is_open {
            finish(&task, "t4").await;
        }
        let preview = task.rewind(json!({ "to": to })).await;
        let shown = json!([preview["steps"], preview["withdrawn"], preview["kept"]]);
        assert_eq!(shown, json!([["end", "t2"], ["t3", "t4"], 2]));
        task.add("t2", turn(3, "new")).await;
        assert_eq!(finish(&task, "t3").await, json!({ "text": "new" }));
        assert_eq!(task.get("steps/t4").await["skip_reason"], "withdrawn");
    }
}

#[tokio::test]
async fn a_fork_sees_the_definitions_of_its_checkpoint() {
    let task = agent(2).await;
    for text in ["newer", "newest"] {
        task.rewind(json!({ "to": "t1" })).await;
        task.run("t1", json!({ "then": turn(2, text), "checkpoint": text })).await;
    }
    finish(&task, "t2").await;
    for (from, text) in [("c1", "old"), ("newer", "newer"), ("newest", "newest")] {
        let fork = task.fork(json!({ "from": from })).await;
        assert_eq!(finish(&fork, "t2").await, json!({ "text": text }));
    }
}

#[tokio::test]
async fn a_correction_reruns_the_added_steps_that_read_it() {
    let task = agent(1).await;
    let reads = json!({ "with": { "values": "${{ [steps.t1.output, input.usd] }}" } });
    task.run("t1", json!({ "output": 1, "then": [with(step("x", &[]), reads)] })).await;
    task.rewind(json!({ "output": { "step": "t1", "value": 2 } })).await;
    assert_eq!(finish(&task, "x").await["values"], json!([2, 10]));
    assert_eq!(task.rewind(json!({ "input": { "usd": 7 } })).await["steps"], json!(["end", "x"]));
    assert_eq!(finish(&task, "x").await["values"], json!([2, 7]));
}

#[tokio::test]
async fn an_added_step_waits_for_a_rewound_need_in_another_branch() {
    let task = Scenario::start(json!([step("a", &[]), step("b", &[]), step("end", &["b"])])).await;
    task.run("a", json!({ "output": 1 })).await;
    let reads = json!({ "with": { "a": "${{ steps.a.output }}" } });
    task.add("b", json!([with(step("x", &["a"]), reads)])).await;
    finish(&task, "x").await;
    for to in ["a", "x", "a"] {
        task.rewind(json!({ "to": to })).await;
        assert_eq!(task.status("x").await, "pending");
    }
    task.run("a", json!({ "output": 2 })).await;
    assert_eq!(finish(&task, "x").await, json!({ "a": 2 }));
}

#[tokio::test]
async fn a_redo_after_a_rewind_does_not_restart_other_branches() {
    let check = with(step("check", &["b"]), json!({ "on_failure": { "redo": "b", "max": 1 } }));
    let branches = [step("a", &["root"]), step("b", &["root"]), step("end", &["a", "check"])];
    let task = Scenario::start(json!([&[step("root", &[]), check], &branches[..]].concat())).await;
    for step in ["root", "a", "b", "check"] {
        task.run(step, json!({})).await;
    }
    task.rewind(json!({ "to": "root" })).await;
    task.run("root", json!({})).await;
    let running = task.claim("a").await;
    task.run("b", json!({})).await;
    task.run("check", json!({ "status": "failed", "class": "permanent", "message": "no" })).await;
    task.complete(&running, json!({})).await;
    task.run("b", json!({})).await;
    finish(&task, "check").await;
}

#[tokio::test]
async fn a_detached_task_that_is_rewound_before_its_creation_never_runs() {
    let start = |number: u32| {
        let plan = json!({ "kind": "child", "steps": [step("notify", &[])] });
        let with = json!({ "plan": plan, "input": { "number": number } });
        json!([{ "id": "start", "uses": "task", "join": "none", "with": with }])
    };
    let task = Scenario::start(json!([step("a", &[])])).await;
    task.add("a", start(1)).await;
    task.run("notify", json!({})).await;
    task.assert_state("completed").await;
    task.rewind(json!({ "to": "a" })).await;
    let claim = task.claim("a").await;
    task.ok("own", "pause", json!({})).await;
    task.complete(&claim, json!({ "then": start(2) })).await;
    task.idle().await;
    task.rewind(json!({ "to": "a" })).await;
    task.idle().await;
    // A process that began before the rewind must not detach the task either.
    let step = StepId::new("start").unwrap();
    let created = vec![ChildPosition { step: step.clone(), index: 0, start: 2 }];
    let late = Command::Children { step, command: ChildrenCommand::Created(1, created) };
    let (engine, id) = (task.world.api.engine(), task.id());
    assert!(!engine.execute(&id, late, Principal::system(), Vec::new()).await.unwrap().changed);
    task.ok("own", "resume", json!({})).await;
    let claim = task.claim("a").await;
    assert!(task.claims_nothing().await);
    task.complete(&claim, json!({ "then": start(3) })).await;
    task.run("notify", json!({})).await;
    task.assert_state("completed").await;
}
