//! Child tasks and detached tasks of functions.

use serde_json::{Value, json};

use super::{Function, Scenario};
use crate::tests::scenario::step;

#[tokio::test]
async fn detached_tasks_and_successors_draw_on_one_budget() {
    let mut first = Function::start(json!({ "lease": { "limits": { "usd": 1 } } })).await;
    let mut detached = first.child("notify", json!({}), "none").await;
    assert!(first.spend("a", 0.3).await);
    let mut second = first.continue_as_new(json!({})).await;
    assert!(detached.spend("a", 0.3).await);
    assert!(second.spend("a", 0.3).await);
    assert!(!detached.spend("b", 0.3).await);
    assert!(!second.spend("b", 0.3).await);
    detached.task.ok("own", "answers", json!({ "answer": "grant" })).await;
    detached.task.run("b", json!({})).await;
    detached.finish().await;
    first.task.assert_state("completed").await;
}

#[tokio::test]
async fn a_rewind_cancels_a_detached_task_and_a_cancellation_lists_it() {
    let mut parent = Function::start(json!({})).await;
    parent.mark("start").await;
    let mut detached = parent.child("notify", json!({}), "none").await;
    detached.pay("pay", 5).await;
    detached.suspend().await;
    parent.suspend().await;
    assert_eq!(parent.task.get("stop-plan").await["detached"], json!([detached.task.id()]));
    assert_eq!(parent.task.rewind(json!({ "to": "start" })).await["tasks"][0]["open"], 1);
    detached.task.assert_state("cancelled").await;
    let mut parent = Function::claim(&parent.task).await;
    let mut again = parent.child("notify", json!({}), "none").await;
    assert_eq!(again.pay("pay", 5).await["do"], "kept");
}

#[tokio::test]
async fn a_singleton_that_a_task_starts_twice_runs_once() {
    let mut parent = Function::start(json!({})).await;
    for (id, mode) in [("a", "join"), ("b", "join"), ("c", "skip")] {
        let main = json!([{ "id": "main", "uses": "echo", "function": true }]);
        let plan = json!({ "singleton": { "key": "k", "mode": mode }, "steps": main });
        parent.start_task(id, json!({}), "none", plan, json!({})).await;
    }
    assert_eq!(parent.started("a").await, parent.started("b").await);
    assert_eq!(parent.task.status("c").await, "failed");
    Function::claim(&parent.task).await.finish().await;
    assert!(parent.task.claims_nothing().await);
    parent.finish().await;
}

#[tokio::test]
async fn a_retry_resumes_a_failed_child_at_its_failed_call() {
    for class in ["permanent", "retryable"] {
        retry_failed_child(class).await;
    }
}

async fn retry_failed_child(class: &str) {
    let mut parent = Function::start(json!({})).await;
    let mut child = parent.child("chapter", json!({}), "all").await;
    child.pay("research", 5).await;
    child.call("upload", json!(0), json!({ "retry": { "max_attempts": 1 } }), json!({})).await;
    let failed = json!({ "status": "failed", "class": class, "message": "down" });
    child.task.run("upload", failed.clone()).await;
    child.task.complete(&child.claim, failed).await;
    let mut parent = parent.fail_and_retry().await;
    let again = parent.child("chapter", json!({}), "all").await;
    let journal = again.task.get("steps/main/journal").await;
    assert_eq!((again.seen, &journal["entries"][0]["step"]), (1, &json!("research")));
    again.finish().await;
}

#[tokio::test]
async fn outdated_data_of_a_child_holds_its_parents_payment() {
    let mut parent = Function::start(json!({})).await;
    let mut child = parent.child("quote", json!({}), "all").await;
    child.read_source("read", "prices").await;
    child.finish().await;
    parent.assert_held_once_outdated("prices").await;
}

#[tokio::test]
async fn a_fork_does_undone_work_again() {
    let mut source = Function::start(json!({})).await;
    source.mark("start").await;
    source.pay_with("book", 5, json!({ "undo": { "uses": "echo", "with": {} } })).await;
    source.wait_for("go", "go").await;
    source.await_last().await;
    source.task.ok("own", "stop", json!({ "mode": "undo" })).await;
    source.task.run("book~undo-1", json!({})).await;
    source.task.assert_state("cancelled").await;
    let mut fork = Function::claim(&source.task.fork(json!({})).await).await;
    assert_eq!(fork.seen, 1);
    assert_eq!(fork.pay("book", 5).await["do"], "send");
}

#[tokio::test]
async fn a_successor_shares_the_budget_with_a_task_that_a_child_has_detached() {
    let mut first = Function::start(json!({ "lease": { "limits": { "usd": 1 } } })).await;
    let mut child = first.child("child", json!({}), "all").await;
    let mut detached = child.child("notify", json!({}), "none").await;
    child.finish().await;
    let mut second = first.continue_as_new(json!({})).await;
    assert!(detached.spend("a", 0.6).await);
    assert!(!second.spend("a", 0.6).await);
}

#[tokio::test]
async fn a_grant_keeps_a_detached_task_within_every_limit_of_its_starter() {
    let limits = json!({ "usd": 1, "tokens": 50 });
    let mut starter = Function::start(json!({ "lease": { "limits": limits } })).await;
    let own = json!({ "lease": { "limits": { "usd": 100 } } });
    starter.start_task("notify", json!({}), "none", own, json!({})).await;
    let mut detached = Function::claim(&starter.task).await;
    assert!(detached.spend("a", 0.75).await);
    assert!(!detached.spend("b", 0.75).await);
    detached.task.ok("own", "answers", json!({ "answer": "grant" })).await;
    let lease = detached.task.get("lease").await;
    let limit = |meter: &str| {
        let mut limits = lease["limits"].as_array().unwrap().iter();
        limits.find(|it| it["meter"] == meter).unwrap()["limit_micros"].clone()
    };
    assert_eq!([limit("usd"), limit("tokens")], [json!(1_750_000), json!(50_000_000)]);
}

#[tokio::test]
async fn a_detached_chain_shares_its_own_limit_with_the_tasks_that_it_detaches() {
    let mut root = Function::start(json!({ "lease": { "limits": { "usd": 100 } } })).await;
    let own = json!({ "lease": { "limits": { "usd": 1 } } });
    root.start_task("watch", json!({}), "none", own, json!({})).await;
    let mut first = Function::claim(&root.task).await;
    let mut detached = first.child("notify", json!({}), "none").await;
    let mut third = first.continue_as_new(json!({})).await.continue_as_new(json!({})).await;
    assert!(detached.spend("a", 0.6).await);
    assert!(!third.spend("a", 0.6).await);
}

#[tokio::test]
async fn a_step_restarts_the_tasks_that_it_can_no_longer_adopt() {
    let child = json!({ "kind": "test", "steps": [{ "id": "work", "uses": "echo" }] });
    let fan =
        json!({ "id": "fan", "uses": "task", "on_stop": "detach", "with": { "plan": child } });
    let check = json!({ "id": "check", "uses": "echo", "on_failure": "fail" });
    let task = Scenario::start(json!([check, fan])).await;
    let (check, work) = (task.claim("check").await, task.claim("work").await);
    let failed = json!({ "status": "failed", "class": "permanent", "message": "no" });
    task.complete(&check, failed).await;
    task.assert_state("failed").await;
    task.complete(&work, json!({})).await;
    let preview = task.rewind(json!({ "all_tasks": "adopt" })).await;
    assert_eq!(preview["tasks"][0]["choice"], "stop", "{preview}");
    task.run("check", json!({})).await;
    task.run("work", json!({})).await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_lease_can_be_renewed_while_its_task_waits_for_a_child_to_end() {
    let child = json!({ "kind": "test", "steps": [{ "id": "work", "uses": "echo" }] });
    let fan = json!({ "id": "fan", "uses": "task", "on_stop": "wait", "with": { "plan": child } });
    let lease = json!({ "lease": { "limits": { "usd": 1 } } });
    let task = Scenario::start_with(json!([fan]), lease).await;
    task.idle().await;
    task.ok("own", "stop", json!({})).await;
    task.assert_state("cancelling").await;
    let renewal = json!({ "action": "renew", "lease": { "limits": { "usd": 5 } } });
    task.ok("own", "lease", renewal).await;
    task.run("work", json!({})).await;
    task.assert_state("cancelled").await;
}

#[tokio::test]
async fn a_grant_doubles_a_small_limit_that_a_step_without_an_estimate_has_reached() {
    let mut function = Function::start(json!({ "lease": { "limits": { "usd": 0.1 } } })).await;
    assert!(function.spend("think", 0.1).await);
    function.call("unknown", json!(0), json!({}), json!({})).await;
    assert!(function.task.claims_nothing().await);
    function.task.ok("own", "answers", json!({ "answer": "grant" })).await;
    assert_eq!(function.task.get("lease").await["limits"][0]["limit_micros"], 200_000);
}

#[tokio::test]
async fn the_shares_below_a_detached_task_do_not_block_its_former_parent() {
    let fan = |on_stop: &str, step: &Value| {
        let plan = json!({ "kind": "test", "steps": [step] });
        json!({ "id": "fan", "uses": "task", "on_stop": on_stop, "with": { "plan": plan } })
    };
    let cost = json!({ "estimate": { "usd": 1 } });
    let mut step =
        fan("detach", &json!({ "id": "go", "uses": "signal", "with": { "name": "go" } }));
    for _ in 0..2 {
        step = fan("wait", &step);
        let work = json!({ "id": "work", "uses": "echo", "cost": cost, "needs": ["nap"] });
        let nap = json!({ "id": "nap", "uses": "signal", "with": { "name": "nap" } });
        let lease = json!({ "lease": { "limits": { "usd": 5 } } });
        let task = Scenario::start_with(json!([step, nap, work]), lease).await;
        task.rewind(json!({ "to": "fan", "all_tasks": "keep" })).await;
        task.idle().await;
        task.ok("own", "signals", json!({ "name": "nap" })).await;
        assert!(task.claims_nothing().await);
        assert_eq!(task.get("").await["holds"][0]["reason"], "limit");
    }
}

#[tokio::test]
async fn a_rewind_does_not_adopt_an_open_task_that_changed_code_may_never_call() {
    let mut parent = Function::begin().await;
    let mut child = parent.child("sub", json!({}), "all").await;
    child.suspend().await;
    let preview = parent.task.rewind(json!({ "to": "start", "all_tasks": "adopt" })).await;
    assert_eq!(preview["tasks"][0]["choice"], "stop", "{preview}");
    child.task.assert_state("cancelled").await;
}

#[tokio::test]
async fn a_call_adopts_only_the_task_that_had_its_input() {
    let mut parent = Function::begin().await;
    for (id, usd) in [("settle-1", 1), ("settle-2", 2), ("settle-3", 3)] {
        let mut child = parent.child(id, json!({ "usd": usd }), "all").await;
        child.pay("pay", usd).await;
        child.finish().await;
    }
    let first = parent.started("settle-1").await;
    parent.task.rewind(json!({ "to": "start", "all_tasks": "adopt" })).await;
    let mut parent = Function::claim(&parent.task).await;
    parent.mark("start").await;
    parent.start_task("settle-1", json!({ "usd": 1 }), "all", json!({}), json!({})).await;
    assert_eq!(parent.started("settle-1").await, first);
    for (id, usd) in [("settle-2", 3), ("settle-3", 2)] {
        let mut child = parent.child(id, json!({ "usd": usd }), "all").await;
        assert_eq!(child.pay("pay", usd).await["receipt"], usd, "{id}");
        child.finish().await;
    }
    parent.finish().await;
}

/// Forks a task after a child task that paid 1. A later run of that call has also paid 5.
async fn fork_before_a_rerun() -> Function {
    let mut parent = Function::begin().await;
    let mut child = parent.child("order", json!({}), "all").await;
    child.pay("fee", 1).await;
    child.finish().await;
    let checkpoints = parent.task.get("checkpoints").await["checkpoints"].take();
    let from = checkpoints.as_array().unwrap().last().unwrap()["sequence"].to_string();
    let mut parent = parent.restart().await;
    let mut child = parent.child("order", json!({}), "all").await;
    assert_eq!(child.pay("fee", 1).await["do"], "kept");
    assert_eq!(child.pay("pay", 5).await["do"], "send");
    child.finish().await;
    parent.finish().await;
    Function::claim(&parent.task.fork(json!({ "from": from })).await).await
}

#[tokio::test]
async fn a_fork_that_keeps_a_call_knows_the_effects_of_its_later_runs() {
    let mut fork = fork_before_a_rerun().await;
    if fork.pay("moved", 5).await["do"] != "kept" {
        fork.task.answer("own", "moved", "keep").await;
        assert_eq!(fork.task.pay("moved", 5).await["do"], "kept");
    }
    assert_eq!(fork.pay("another-fee", 1).await["do"], "send");
}

#[tokio::test]
async fn a_rewound_fork_holds_a_changed_effect_of_a_later_run() {
    let mut fork = fork_before_a_rerun().await.restart().await;
    let mut child = fork.child("order", json!({}), "all").await;
    assert_eq!(child.pay("fee", 1).await["do"], "kept");
    assert_eq!(child.pay("pay", 6).await["do"], "ended");
    let hold = &child.task.get("steps/pay").await["hold"];
    assert_eq!(hold["effect"]["earlier_request"], r#"{"usd":5}"#);
}

#[tokio::test]
async fn explain_names_a_blocked_child() {
    let mut parent = Function::begin().await;
    let mut child = parent.child("sub", json!({}), "all").await;
    child.call("pay", json!({}), json!({}), json!({})).await;
    let claim = child.task.claim("pay").await;
    let intent = json!({ "class": "irreversible", "request": 5 });
    child.task.report(&claim, "effects/pay", intent).await;
    let failure = json!({ "status": "failed", "class": "retryable", "message": "no reply" });
    child.task.complete(&claim, failure).await;
    child.task.report(&child.claim, "sync", json!({ "from": 0, "suspend": true })).await;
    child.task.assert_state("blocked").await;
    let command = format!("  standfast explain {}", child.claim["task"].as_str().unwrap());
    assert_eq!(parent.task.get("explain").await["why"]["text"][1], command);
}

#[tokio::test]
async fn a_changed_added_step_inherits_the_effects_of_the_detached_task_that_it_replaces() {
    let task = Scenario::start(json!([step("plan", &[])])).await;
    for (id, instruction) in [("first", "send"), ("second", "kept")] {
        let child = json!({ "kind": "test", "steps": [step("pay", &[])] });
        let input = json!({ "plan": child, "input": { "note": id } });
        task.add("plan", json!([{ "id": id, "uses": "task", "join": "none", "with": input }]))
            .await;
        assert_eq!(task.pay("pay", 5).await["do"], instruction);
        task.assert_state("completed").await;
        task.rewind(json!({ "to": "plan" })).await;
        task.idle().await;
    }
}
