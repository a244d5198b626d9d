//! A payment that an operator has completed by hand is not sent by a rerun without a decision.

use serde_json::{Value, json};

use super::{Function, Scenario};

fn payment() -> Value {
    json!({ "effect": "irreversible", "undo": { "uses": "echo", "with": {} } })
}

async fn pay_by_hand(task: &Scenario, step: &str) {
    task.ok("own", &format!("steps/{step}/take"), json!({})).await;
    let answer = json!({ "answer": "respond", "input": "wire transfer" });
    assert_eq!(task.try_answer("own", step, answer).await.status, 200);
}

#[tokio::test]
async fn a_rerun_is_held_under_any_id_and_keep_runs_nothing() {
    let mut run = Function::begin().await;
    run.call("pay", json!(5), payment(), json!({})).await;
    pay_by_hand(&run.task, "pay").await;
    for id in ["pay", "pay", "shifted"] {
        run = run.restart().await;
        run.call(id, json!(5), payment(), json!({})).await;
        let hold = &run.task.get(&format!("steps/{id}")).await["hold"];
        assert!(hold["message"].as_str().unwrap().contains("by an operator"), "{hold}");
        run.task.answer("own", id, "keep").await;
        assert_eq!(run.task.get(&format!("steps/{id}")).await["output"], "wire transfer");
    }
    run.finish().await;
}

#[tokio::test]
async fn send_also_pays_after_one_decision() {
    let mut run = Function::begin().await;
    run.call("pay", json!(5), payment(), json!({})).await;
    pay_by_hand(&run.task, "pay").await;
    let mut run = run.restart().await;
    run.call("pay", json!(5), payment(), json!({})).await;
    run.task.answer("own", "pay", "send_also").await;
    let (claim, intent) = (run.task.claim("pay").await, json!({ "class": "irreversible" }));
    assert_eq!(run.task.report(&claim, "effects/main.handler", intent).await["do"], "send");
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
        again.call("pay", json!(5), payment(), json!({})).await;
        assert_eq!(again.task.status("pay").await, "effect_changed", "{place}");
        again.task.answer("own", "pay", "keep").await;
        assert_eq!(again.task.get("steps/pay").await["output"], "wire transfer", "{place}");
        again.finish().await;
    }
}
