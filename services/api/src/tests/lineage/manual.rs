//! A payment that an operator has completed by hand is not sent by a rerun without a decision.

use serde_json::{Value, json};

use super::{Function, Scenario};

fn payment() -> Value {
    json!({ "effect": "irreversible", "undo": { "uses": "echo", "with": {} } })
}

async fn pay_by_hand(task: &Scenario, step: &str) {
    task.ok("own", &format!("steps/{step}/take"), json!({})).await;
    respond(task, step).await;
}

/// Calls the payment, and returns its hold. A step with no effect of its own is held at its intent.
async fn held_payment(function: &mut Function, id: &str, args: Value) -> Value {
    function.call(id, args, payment(), json!({})).await;
    let task = &function.task;
    if task.status(id).await == "ready" {
        let (claim, intent) = (task.claim(id).await, json!({ "class": "irreversible" }));
        assert_eq!(task.report(&claim, "effects/main.handler", intent).await["do"], "ended");
    }
    assert_eq!(task.status(id).await, "effect_changed");
    task.get(&format!("steps/{id}")).await["hold"].take()
}

#[tokio::test]
async fn a_rerun_is_held_under_any_id_and_keep_runs_nothing() {
    let mut run = Function::begin().await;
    run.call("pay", json!(5), payment(), json!({})).await;
    pay_by_hand(&run.task, "pay").await;
    for id in ["pay", "pay", "shifted"] {
        run = run.restart().await;
        let hold = held_payment(&mut run, id, json!(5)).await;
        assert!(hold["message"].as_str().unwrap().contains("by an operator"), "{hold}");
        run.task.answer("own", id, "keep").await;
        assert_eq!(run.task.get(&format!("steps/{id}")).await["output"], "wire transfer");
    }
    run.finish().await;
}

#[tokio::test]
async fn send_also_pays_after_one_decision() {
    for id in ["pay", "shifted"] {
        let mut run = Function::begin().await;
        run.call("pay", json!(5), payment(), json!({})).await;
        pay_by_hand(&run.task, "pay").await;
        let mut run = run.restart().await;
        held_payment(&mut run, id, json!(5)).await;
        run.task.answer("own", id, "send_also").await;
        for id in [id, "twin"] {
            if id == "twin" {
                run.call(id, json!(5), payment(), json!({})).await;
            }
            let (claim, intent) = (run.task.claim(id).await, json!({ "class": "irreversible" }));
            assert_eq!(run.task.report(&claim, "effects/main.handler", intent).await["do"], "send");
            run.task.report(&claim, "effects/main.handler/receipt", json!({ "receipt": 5 })).await;
            run.task.complete(&claim, json!({})).await;
        }
    }
}

#[tokio::test]
async fn a_planned_step_is_previewed_and_held_but_never_undone() {
    let pay = super::with(json!({ "id": "pay", "uses": "echo" }), payment());
    let task = Scenario::start(json!([pay])).await;
    pay_by_hand(&task, "pay").await;
    task.assert_state("completed").await;
    let effect = json!({ "step": "pay", "name": "main", "undone": false, "can_undo": false });
    assert_eq!(task.rewind(json!({ "to": "pay" })).await["effects"], json!([effect]));
    assert_eq!(task.status("pay").await, "effect_changed");
    task.ok("own", "stop", json!({ "mode": "undo" })).await;
    task.assert_state("cancelled").await;
}

#[tokio::test]
async fn a_rerun_is_held_in_a_child_task_a_successor_and_a_fork() {
    async fn enter(function: &mut Function, place: &str) -> Function {
        match place {
            "successor" => function.continue_as_new(json!({})).await,
            _ => function.child("settle", json!({}), "none").await,
        }
    }
    for place in ["child", "successor", "fork"] {
        let mut root = Function::begin().await;
        let mut payer = enter(&mut root, place).await;
        payer.call("pay", json!(5), payment(), json!({})).await;
        pay_by_hand(&payer.task, "pay").await;
        payer.finish().await;
        let mut root = match place {
            "fork" => Function::claim(&root.task.fork(json!({ "from": "start" })).await).await,
            _ => root.restart().await,
        };
        let mut again = enter(&mut root, place).await;
        held_payment(&mut again, "pay", json!(5)).await;
        again.task.answer("own", "pay", "keep").await;
        assert_eq!(again.task.get("steps/pay").await["output"], "wire transfer", "{place}");
        again.finish().await;
    }
}

/// Runs a step whose handler fails to send an effect that the step does not declare.
async fn decline(task: &Scenario, step: &str, class: &str) {
    let claim = task.claim(step).await;
    let intent = json!({ "class": "irreversible", "request": { "usd": 5 } });
    assert_eq!(task.report(&claim, "effects/pay", intent).await["do"], "send");
    task.report(&claim, "effects/pay/not-landed", json!({ "how": "refused" })).await;
    task.complete(&claim, failure(class)).await;
}

fn failure(class: &str) -> Value {
    json!({ "status": "failed", "class": class, "message": "declined" })
}

async fn respond(task: &Scenario, step: &str) {
    let answer = json!({ "answer": "respond", "input": "wire transfer" });
    let response = task.try_answer("own", step, answer).await;
    assert_eq!(response.status, 200, "{}", response.json());
}

#[tokio::test]
async fn an_undeclared_effect_that_had_failed_is_held_too() {
    let mut run = Function::begin().await;
    run.call("pay", json!({ "usd": 5 }), json!({}), json!({})).await;
    decline(&run.task, "pay", "retryable").await;
    pay_by_hand(&run.task, "pay").await;
    for id in ["pay", "pay", "shifted"] {
        run = run.restart().await;
        assert_ne!(run.pay(id, 5).await["do"], "send");
        let hold = &run.task.get(&format!("steps/{id}")).await["hold"];
        assert!(hold["message"].as_str().unwrap().contains("by an operator"), "{hold}");
        run.task.answer("own", id, "keep").await;
        assert_eq!(run.task.get(&format!("steps/{id}")).await["output"], "wire transfer");
    }
    run = run.restart().await;
    assert_ne!(run.pay("shifted", 5).await["do"], "send");
    run.task.answer("own", "shifted", "send_also").await;
    assert_eq!(run.task.pay("shifted", 5).await["do"], "send");
    run.finish().await;
}

#[tokio::test]
async fn completing_a_function_covers_its_failed_calls() {
    for is_declared in [true, false] {
        let mut run = Function::begin().await;
        let step = if is_declared { payment() } else { json!({}) };
        run.call("pay", json!({ "usd": 5 }), step.clone(), json!({})).await;
        decline(&run.task, "pay", "permanent").await;
        for number in 0..60 {
            run.mark(&format!("log-{number}")).await;
        }
        run.task.complete(&run.claim, failure("permanent")).await;
        respond(&run.task, "main").await;
        run.task.assert_state("completed").await;

        let mut run = run.restart().await;
        run.call("pay", json!({ "usd": 5 }), step, json!({})).await;
        if !is_declared {
            assert_ne!(run.task.pay("pay", 5).await["do"], "send");
        }
        assert_eq!(run.task.status("pay").await, "effect_changed");
        run.task.answer("own", "pay", "keep").await;
        assert_eq!(run.task.status("pay").await, "succeeded");
        run.finish().await;
    }
}

#[tokio::test]
async fn a_function_with_too_many_failed_effects_is_not_completed_by_hand() {
    let mut run = Function::begin().await;
    for usd in 0..51 {
        let id = format!("pay-{usd}");
        run.call(&id, json!({ "usd": usd }), payment(), json!({})).await;
        decline(&run.task, &id, "permanent").await;
    }
    run.task.complete(&run.claim, failure("permanent")).await;
    let answer = json!({ "answer": "respond", "input": "wire transfer" });
    let refused = run.task.try_answer("own", "main", answer).await;
    assert!(refused.json().to_string().contains("more than 50 failed"), "{}", refused.json());
}

#[tokio::test]
async fn completing_a_function_covers_the_failed_calls_of_its_child_tasks() {
    let mut parent = Function::begin().await;
    let mut child = parent.child("settle", json!({}), "all").await;
    child.call("pay", json!({ "usd": 5 }), payment(), json!({})).await;
    decline(&child.task, "pay", "permanent").await;
    child.task.complete(&child.claim, failure("permanent")).await;
    parent.task.idle().await;
    parent.task.complete(&parent.claim, failure("permanent")).await;
    let before = child.task.get("events").await;
    let stale = json!({ "answer": "respond", "input": 1, "digest": "00000000" });
    assert_eq!(parent.task.send("own", "POST", "steps/main/answers", stale).await.status, 409);
    assert_eq!(child.task.get("events").await, before, "a refused answer marks nothing");
    respond(&parent.task, "main").await;
    child.task.assert_state("failed").await;

    let mut parent = parent.restart().await;
    let mut again = parent.child("settle", json!({}), "all").await;
    held_payment(&mut again, "pay", json!({ "usd": 5 })).await;
    let text = again.task.get("explain").await["why"]["text"].to_string();
    assert!(text.contains("an operator may have performed"), "{text}");
}
