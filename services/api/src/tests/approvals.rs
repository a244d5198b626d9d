//! An approval step guards the steps after it, whichever commands follow.

use serde_json::{Value, json};
use standfast_domain::canonical::digest_hex;
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::{Command, TimerKind};
use standfast_domain::state::record::ChildPosition;
use standfast_domain::state::record::Key;

use super::scenario::{Scenario, step, with};

fn ask(more: Value) -> Value {
    let request = json!({ "by": "user:ana", "says": "Pay?", "input": { "usd": 10 } });
    json!({ "id": "ask", "uses": "approval", "with": with(request, more) })
}

fn pay(need: &str, usd: &str) -> Value {
    with(step("pay", &[need]), json!({ "with": { "usd": format!("${{{{ {usd} }}}}") } }))
}

async fn approved(steps: &[Value]) -> Scenario {
    let task = Scenario::start(json!([&[ask(json!({}))], steps].concat())).await;
    task.answer("ana", "ask", "approve").await;
    task
}

/// Checks that `pay` waits for the guard's approver, and then runs with the input that was shown.
async fn assert_asks_again(task: &Scenario, usd: u32) {
    assert_eq!(task.status("pay").await, "approval");
    let question = task.question("pay").await;
    assert_eq!(question["asked"]["input"], json!({ "usd": usd }));
    assert_eq!(question["digest"], digest_hex(&question["asked"]));
    assert_eq!(task.try_answer("own", "pay", json!({ "answer": "approve" })).await.status, 403);
    task.answer("ana", "pay", "approve").await;
    assert_eq!(task.run("pay", json!({})).await["input"], json!({ "usd": usd }));
    task.assert_state("completed").await;
}

fn child(task: &Scenario, step: &str) -> Scenario {
    let position = ChildPosition { step: StepId::new(step).unwrap(), index: 0, start: 1 };
    task.of(&json!(position.task(&task.id())))
}

#[tokio::test]
async fn an_expired_wait_accepts_no_answer_and_skips_its_dependents() {
    let expiry = json!({ "expires": "1ms", "on_expiry": "skip" });
    let signal = with(json!({ "name": "paid" }), expiry.clone());
    let signal = json!({ "id": "ask", "uses": "signal", "with": signal });
    let respond = json!({ "answer": "respond", "input": {} });
    for (wait, late) in [(ask(expiry), json!({ "answer": "approve" })), (signal, respond)] {
        let branch = with(step("else", &["ask"]), json!({ "if": "steps.ask.status == 'skipped'" }));
        let task = Scenario::start(json!([wait, step("pay", &["ask"]), branch])).await;
        let engine = task.world.api.engine();
        let submitted = engine.now().await.unwrap();
        while engine.now().await.unwrap().0 <= submitted.0 + 1 {}
        let late = task.try_answer("ana", "ask", late).await.json();
        assert!(late["detail"].as_str().unwrap().contains("expired"), "{late}");
        let fire =
            Command::FireTimer { step: StepId::new("ask").ok(), kind: TimerKind::Hold, why: None };
        engine.execute(&task.id(), fire, Principal::system(), Vec::new()).await.unwrap();
        assert_eq!(task.status("pay").await, "skipped");
        task.run("else", json!({})).await;
        task.assert_state("completed").await;
    }
}

#[tokio::test]
async fn a_rejection_cannot_be_overridden_and_is_predicted() {
    for policy in [json!({}), json!({ "on_failure": "continue" })] {
        let steps = json!([with(ask(json!({})), policy.clone()), step("pay", &["ask"])]);
        let task = Scenario::start(steps).await;
        let next =
            json!([{ "step": "pay", "after": "approve" }, { "step": "pay", "after": "modify" }]);
        assert_eq!(task.get("explain").await["next"]["steps"], next);
        task.answer("ana", "ask", "reject").await;
        if policy == json!({}) {
            let settle = json!({ "answer": "respond", "input": { "usd": 10 } });
            assert_eq!(task.try_answer("own", "ask", settle).await.problem(), "not_applicable");
            task.answer("own", "ask", "skip").await;
        }
        assert_eq!(task.status("pay").await, "skipped");
        task.assert_state("completed").await;
    }
}

#[tokio::test]
async fn a_corrected_value_needs_approval() {
    let output = |step| json!({ "output": { "step": step, "value": { "usd": 9000 } } });
    for (reads, correction) in [
        ("steps.ask.output.usd", output("ask")),
        ("steps.prepare.output.usd", output("prepare")),
        ("input.usd", json!({ "input": { "usd": 9000 } })),
    ] {
        let task = approved(&[step("prepare", &["ask"]), pay("prepare", reads)]).await;
        if reads.contains("prepare") {
            task.run("prepare", json!({ "output": { "usd": 10 } })).await;
            task.rewind(correction).await;
        } else {
            task.rewind(correction).await;
            task.run("prepare", json!({})).await;
        }
        assert_asks_again(&task, 9000).await;
    }
}

#[tokio::test]
async fn an_output_supplied_by_hand_needs_approval() {
    let steps = [step("prepare", &["ask"]), pay("prepare", "steps.prepare.output.usd")];
    let task = approved(&steps).await;
    task.ok("own", "steps/prepare/take", json!({})).await;
    let settle = json!({ "answer": "respond", "input": { "usd": 9000 } });
    task.ok("own", "steps/prepare/answers", settle).await;
    assert_asks_again(&task, 9000).await;
}

#[tokio::test]
async fn an_amended_step_needs_approval_wherever_it_is_defined() {
    let steps = [step("prepare", &[]), pay("prepare", "10")];
    let planned = approved(&[step("prepare", &["ask"]), steps[1].clone()]).await;
    let added = approved(&[step("think", &["ask"])]).await;
    added.add("think", json!(steps)).await;
    let plan = json!({ "uses": "task", "with": { "plan": { "kind": "sub", "steps": steps } } });
    let parent = approved(&[with(step("sub", &["ask"]), plan)]).await;
    parent.idle().await;
    for task in [planned, added, child(&parent, "sub")] {
        task.ok("own", "amend", json!({ "inputs": { "pay": { "usd": 9000 } } })).await;
        task.run("prepare", json!({})).await;
        assert_asks_again(&task, 9000).await;
    }
}

#[tokio::test]
async fn every_level_of_approval_is_asked_again() {
    let second = with(ask(json!({ "by": "user:ben" })), json!({ "id": "boss", "needs": ["ask"] }));
    let task = approved(&[second, pay("boss", "input.usd")]).await;
    task.answer("ben", "boss", "approve").await;
    task.rewind(json!({ "input": { "usd": 9000 } })).await;
    task.answer("ben", "pay", "approve").await;
    assert_asks_again(&task, 9000).await;
}

#[tokio::test]
async fn an_approval_is_used_once() {
    let task = approved(&[pay("ask", "input.usd")]).await;
    let fork = task.fork(json!({})).await;
    task.run("pay", json!({ "status": "failed", "class": "permanent", "message": "outage" })).await;
    task.rewind(json!({})).await;
    task.run("pay", json!({})).await;
    assert_asks_again(&fork, 10).await;
    task.rewind(json!({ "to": "pay" })).await;
    task.answer("ana", "pay", "reject").await;
    task.answer("own", "pay", "retry").await;
    task.answer("ana", "pay", "reject").await;
    task.answer("own", "pay", "skip").await;
    task.rewind(json!({ "to": "pay" })).await;
    assert_asks_again(&task, 10).await;
}

#[tokio::test]
async fn a_correction_before_a_new_approval_is_approved_only_once() {
    let ask = ask(json!({ "input": { "usd": "${{ input.usd }}" } }));
    let task = Scenario::start(json!([ask, pay("ask", "input.usd")])).await;
    task.answer("ana", "ask", "approve").await;
    task.run("pay", json!({})).await;
    task.rewind(json!({ "input": { "usd": 12 } })).await;
    task.answer("ana", "ask", "approve").await;
    assert_eq!(task.run("pay", json!({})).await["input"], json!({ "usd": 12 }));
}

#[tokio::test]
async fn an_approval_in_a_child_task_does_not_cover_a_fork() {
    let plan = json!({ "plan": { "kind": "review", "steps": [ask(json!({}))] } });
    let review = json!({ "id": "review", "uses": "task", "with": plan });
    let task = Scenario::start(json!([review, pay("review", "input.usd")])).await;
    task.idle().await;
    child(&task, "review").answer("ana", "ask", "approve").await;
    task.run("pay", json!({})).await;
    let fork = task.fork(json!({ "from": "review", "input": { "usd": 9000 } })).await;
    assert_asks_again(&fork, 9000).await;
}

#[tokio::test]
async fn child_tasks_do_not_start_with_an_unapproved_input() {
    let plan = json!({ "kind": "sub", "input": { "usd": 0 }, "steps": [step("pay", &[])] });
    let input = json!({ "plan": plan, "input": { "usd": "${{ input.usd }}" } });
    let sub = with(step("sub", &["prepare"]), json!({ "uses": "task", "with": input }));
    let task = approved(&[step("prepare", &["ask"]), sub]).await;
    task.rewind(json!({ "input": { "usd": 9000 } })).await;
    task.run("prepare", json!({})).await;
    assert_eq!(task.question("sub").await["asked"]["input"]["input"]["usd"], 9000);
    task.answer("ana", "sub", "approve").await;
    task.run("pay", json!({})).await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn the_digest_covers_the_artifacts_that_a_step_receives() {
    let send = with(step("send", &["draft"]), json!({ "approval": { "by": "user:ana" } }));
    let task = Scenario::start(json!([step("draft", &[]), send])).await;
    task.write("draft", "first").await;
    let stale = json!({ "answer": "approve", "digest": task.question("send").await["digest"] });
    task.rewind(json!({ "to": "draft" })).await;
    task.write("draft", "second").await;
    assert_eq!(task.try_answer("ana", "send", stale).await.problem(), "not_applicable");
}

#[tokio::test]
async fn an_artifact_replaced_by_a_redo_is_approved_before_the_step_starts() {
    let send = with(step("send", &["draft"]), json!({ "approval": { "by": "user:ana" } }));
    let redo = json!({ "on_failure": { "redo": "draft", "max": 1 } });
    let steps = json!([step("draft", &[]), send, with(step("check", &["draft"]), redo)]);
    let task = Scenario::start(steps).await;
    task.write("draft", "first").await;
    task.run("check", json!({ "status": "failed", "class": "permanent", "message": "typo" })).await;
    task.write("draft", "second").await;
    task.run("check", json!({})).await;
    task.answer("ana", "send", "approve").await;
    let poll = json!({ "worker": "w", "queue": "default", "handlers": ["echo"], "wait_ms": 0 });
    while task.status("send").await == "ready" {
        assert_eq!(task.ok("worker", "/v1/claims", poll.clone()).await, Value::Null);
    }
    task.answer("ana", "send", "approve").await;
    task.run("send", json!({})).await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn former_owners_cannot_approve_where_the_owner_is_excluded() {
    let by = json!({ "by": ["user:own", "user:ben", "user:ana"], "owner": false });
    let task = Scenario::start(json!([ask(by)])).await;
    for owner in ["user:ben", "user:worker"] {
        task.ok("own", "hand-over", json!({ "to": owner })).await;
    }
    for former in ["own", "ben"] {
        assert_eq!(
            task.try_answer(former, "ask", json!({ "answer": "approve" })).await.status,
            403
        );
    }
    task.answer("ana", "ask", "approve").await;
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_modified_approval_covers_only_steps_that_read_it() {
    for (reads, status) in [("steps.ask.output.usd", "ready"), ("input.usd", "approval")] {
        let task = Scenario::start(json!([ask(json!({})), pay("ask", reads)])).await;
        let digest = task.question("ask").await["digest"].clone();
        let modify = json!({ "answer": "modify", "digest": digest, "input": { "usd": 1 } });
        task.ok("ana", "steps/ask/answers", modify).await;
        assert_eq!(task.status("pay").await, status);
    }
}

#[tokio::test]
async fn an_operator_cannot_send_a_second_payment_on_one_approval() {
    let task = approved(&[step("prepare", &["ask"]), step("think", &["prepare"])]).await;
    task.run("prepare", json!({})).await;
    task.add("think", json!([step("pay1", &[])])).await;
    task.pay("pay1", 10).await;
    task.rewind(json!({ "to": "think" })).await;
    task.add("think", json!([step("pay2", &[])])).await;
    task.pay("pay2", 20).await;
    task.answer("own", "pay2", "send_also").await;
    task.answer("ana", "pay2", "approve").await;
    assert_eq!(task.pay("pay2", 20).await["do"], "send");
    task.assert_state("completed").await;
}

#[tokio::test]
async fn a_final_added_approval_guards_the_steps_after_its_adder() {
    for answer in ["reject", "approve"] {
        let task = Scenario::start(json!([step("think", &[]), pay("think", "10")])).await;
        task.add("think", json!([with(ask(json!({})), json!({ "on_failure": "continue" }))])).await;
        assert_eq!(task.get("explain").await["next"]["steps"][0]["step"], "pay");
        task.ok("own", "amend", json!({ "inputs": { "pay": { "usd": 9000 } } })).await;
        task.answer("ana", "ask", answer).await;
        match answer {
            "reject" => assert_eq!(task.status("pay").await, "skipped"),
            _ => assert_asks_again(&task, 9000).await,
        }
    }
}

#[tokio::test]
async fn a_modification_by_other_approvers_needs_the_guard_too() {
    let own = json!({ "approval": { "by": "user:ben" } });
    let task = approved(&[with(pay("ask", "10"), own)]).await;
    modify_as_ben(&task).await;
    assert_asks_again(&task, 9000).await;
}

/// Changes the amount of `pay` to 9000, as its own approver.
async fn modify_as_ben(task: &Scenario) {
    task.idle().await;
    let digest = task.question("pay").await["digest"].clone();
    let modify = json!({ "answer": "modify", "digest": digest, "input": { "usd": 9000 } });
    task.ok("ben", "steps/pay/answers", modify).await;
}

#[tokio::test]
async fn a_modification_needs_a_guard_that_was_added_too() {
    let own = json!({ "approval": { "by": "user:ben" } });
    let task = Scenario::start(json!([step("think", &[]), with(pay("think", "10"), own)])).await;
    task.add("think", json!([ask(json!({}))])).await;
    task.answer("ana", "ask", "approve").await;
    modify_as_ben(&task).await;
    assert_asks_again(&task, 9000).await;
}

#[tokio::test]
async fn a_resent_approval_does_not_decide_for_the_next_guard() {
    let second = ask(json!({ "by": ["user:ana", "user:ben"] }));
    let second = with(second, json!({ "id": "second", "needs": ["ask"] }));
    let own = json!({ "approval": { "by": "user:ben" } });
    let task = approved(&[second, with(pay("second", "10"), own)]).await;
    task.answer("ana", "second", "approve").await;
    modify_as_ben(&task).await;
    let approval = json!({ "answer": "approve", "digest": task.question("pay").await["digest"] });
    for status in [200, 409] {
        assert_eq!(task.try_answer("ana", "pay", approval.clone()).await.status, status);
    }
    assert_asks_again(&task, 9000).await;
}

#[tokio::test]
async fn a_payment_that_replaces_an_undone_one_needs_approval() {
    let task = approved(&[step("prepare", &["ask"]), step("think", &["prepare"])]).await;
    task.run("prepare", json!({})).await;
    task.add(
        "think",
        json!([with(step("pay1", &[]), json!({ "undo": { "uses": "echo", "with": {} } }))]),
    )
    .await;
    task.pay("pay1", 10).await;
    task.rewind(json!({ "to": "think", "undo_all": true })).await;
    task.run("pay1~undo-1", json!({})).await;
    task.add("think", json!([step("pay2", &[])])).await;
    assert_ne!(task.pay("pay2", 9000).await["do"], "send");
    task.answer("ana", "pay2", "approve").await;
    assert_eq!(task.pay("pay2", 9000).await["do"], "send");
    task.assert_state("completed").await;
}

#[tokio::test]
async fn an_added_approval_does_not_cover_a_later_step_in_a_fork() {
    let wait =
        json!({ "id": "wait", "uses": "input", "needs": ["think"], "with": { "says": "Go?" } });
    let task = Scenario::start(json!([step("think", &[]), wait, pay("wait", "input.usd")])).await;
    task.add("think", json!([ask(json!({}))])).await;
    task.answer("ana", "ask", "approve").await;
    task.answer("own", "wait", "skip").await;
    task.run("pay", json!({})).await;
    let fork = task.fork(json!({ "from": "wait", "input": { "usd": 9000 } })).await;
    assert_asks_again(&fork, 9000).await;
}

#[tokio::test]
async fn a_repeated_request_mentions_the_confirmed_effect() {
    let task = approved(&[step("pay", &["ask"])]).await;
    task.pay("pay", 10).await;
    let engine = task.world.api.engine();
    engine.start_notifications();
    task.rewind(json!({ "to": "pay" })).await;
    let key = format!("{}/pay/pay/1", task.task);
    let events = engine.read_header(&task.id()).await.unwrap().unwrap().next_event;
    let outbox = Vec::from_iter((0..events).map(|it| Key::Outgoing(it.to_string())));
    let notifications = format!("{:?}", engine.read(&task.id(), &outbox).await.unwrap());
    assert!(notifications.contains(&format!("Already sent: {key}")), "{notifications}");
    assert_eq!(task.question("pay").await["confirmed_effects"], json!([key]));
    let why = task.get("explain").await["why"]["text"].to_string();
    assert!(why.contains(&format!("already sent: {key}")), "{why}");
}

/// `pay` follows `ask` through `wait`, and reads the task's input.
fn indirect() -> [Value; 2] {
    let wait =
        with(step("wait", &["ask"]), json!({ "with": { "for": "${{ steps.ask.output }}" } }));
    [wait, with(pay("wait", "input.usd"), json!({ "needs": ["ask", "wait"] }))]
}

#[tokio::test]
async fn previews_predict_which_steps_ask_again() {
    let task = approved(&indirect()).await;
    task.run("wait", json!({})).await;
    task.run("pay", json!({})).await;
    assert_eq!(task.rewind(json!({ "to": "pay" })).await["approvals"], json!(["pay"]));
    assert_asks_again(&task, 10).await;
    assert_eq!(task.rewind(json!({ "input": { "usd": 20 } })).await["approvals"], json!(["pay"]));
    assert_asks_again(&task, 20).await;

    assert_eq!(task.rewind(json!({ "to": "ask" })).await["approvals"], Value::Null);
    task.answer("ana", "ask", "approve").await;
    task.run("wait", json!({})).await;
    task.run("pay", json!({})).await;

    for (from, asks) in [("0", Value::Null), ("wait", json!(["pay"]))] {
        assert_eq!(task.ok("own", "forks/plan", json!({ "from": from })).await["approvals"], asks);
    }
    assert_asks_again(&task.fork(json!({ "from": "wait" })).await, 20).await;
}

#[tokio::test]
async fn explain_predicts_which_answers_lead_to_another_approval() {
    let task = Scenario::start(json!([&[ask(json!({}))], &indirect()[..]].concat())).await;
    let next = async || task.get("explain").await["next"]["text"].to_string();
    let text = next().await;
    assert!(text.contains("on approve: run wait, pay · "), "{text}");
    assert!(text.contains("on modify: run wait, pay (requires approval again: pay)"), "{text}");
    task.answer("ana", "ask", "reject").await;
    let text = next().await;
    assert!(text.contains("on retry: approval is requested again"), "{text}");

    task.answer("own", "ask", "retry").await;
    let digest = task.question("ask").await["digest"].clone();
    let modify = json!({ "answer": "modify", "input": { "usd": 5 }, "digest": digest });
    assert_eq!(task.try_answer("ana", "ask", modify).await.status, 200);
    let text = next().await;
    assert!(text.contains("run pay (requires approval again: pay)"), "{text}");
    task.run("wait", json!({})).await;
    assert_asks_again(&task, 10).await;
}

#[tokio::test]
async fn explain_says_whether_the_only_worker_is_the_approver() {
    let pay = with(step("pay", &[]), json!({ "approval": { "by": "user:ana" } }));
    let task = Scenario::start(json!([pay])).await;
    task.answer("ana", "pay", "approve").await;
    let waiting = async || task.get("explain").await["why"]["waiting"][0].take();
    assert_eq!(waiting().await["waiting_for"], "no_worker");
    assert_eq!(waiting().await["is_worker_approver"], Value::Null);
    let worker = json!({ "worker": "w", "queues": ["default"], "handlers": [{ "name": "echo" }] });
    task.ok("ana", "/v1/workers", worker).await;
    assert_eq!(waiting().await["is_worker_approver"], true);
}
