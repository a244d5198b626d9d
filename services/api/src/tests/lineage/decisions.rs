//! An operator's `keep` or `send_also` settles the entry that the hold has shown, and no other.

use serde_json::json;
use standfast_domain::commit::Scope;
use standfast_domain::ids::StepId;
use standfast_domain::state::hold::Hold;
use standfast_domain::state::record::{Key, Record, StepStatus};

use super::{Function, Scenario, call};
use crate::tests::scenario::step;

#[tokio::test]
async fn a_reused_receipt_does_not_settle_a_payment_that_only_had_the_same_call_id() {
    let mut first = Function::start(json!({})).await;
    first.pay("pay-1", 1).await;
    first.mark("start").await;
    first.pay("pay-2", 2).await;
    let changed = first.restart().await;
    changed.task.make(&changed.claim, super::call("pay-1", 0, json!({ "usd": 9 }))).await;
    changed.task.answer("own", "main", "keep").await;

    let mut again = Function::claim(&first.task).await;
    assert_eq!(again.pay("pay-2", 1).await["receipt"], 1);
    assert_eq!(again.pay("pay-3", 3).await["do"], "ended");
    let hold = &again.task.get("steps/pay-3").await["hold"];
    assert_eq!(hold["effect"]["earlier_request"], r#"{"usd":2}"#);
    again.task.assert_state("running").await;
}

#[tokio::test]
async fn a_decision_in_a_child_task_settles_the_payment_of_another_planned_step() {
    for answer in ["keep", "send_also"] {
        let main = json!({ "id": "main", "uses": "other", "function": true });
        let task = Scenario::start(json!([main, step("think", &["main"])])).await;
        task.complete(&Function::claim(&task).await.claim, json!({})).await;
        task.add("think", json!([step("old", &[])])).await;
        task.pay("old", 10).await;
        task.rewind(json!({ "to": "main" })).await;

        let mut parent = Function::claim(&task).await;
        let mut child = parent.child("order", json!({}), "all").await;
        assert_eq!(child.pay("pay", 11).await["do"], "ended");
        child.task.answer("own", "pay", answer).await;
        child.task.pay("pay", 11).await;
        child.finish().await;
        task.complete(&parent.claim, json!({})).await;
        task.add("think", json!([step("new", &[]), step("same", &["new"])])).await;
        assert_eq!(task.pay("new", 12).await["do"], "send", "{answer}");
        assert_eq!(task.pay("same", 10).await["receipt"], 10, "{answer}");
    }
}

#[tokio::test]
async fn a_fork_holds_a_changed_payment_whose_decision_was_rewound() {
    // The order of the ledger depends on the IDs.
    for [sender, keeper] in [["pay-1", "pay-2"], ["pay-2", "pay-1"]] {
        let mut first = Function::begin().await;
        first.pay(sender, 5).await;
        let mut second = first.restart().await;
        second.pay(keeper, 6).await;
        second.task.answer("own", keeper, "keep").await;
        second.task.pay(keeper, 6).await;
        let third = second.restart().await;
        let mut fork = Function::claim(&third.task.fork(json!({ "from": "0" })).await).await;
        assert_eq!(fork.pay("pay-3", 6).await["do"], "ended", "{sender}");
    }
}

#[tokio::test]
async fn a_changed_call_cannot_be_kept_while_its_child_task_may_still_pay() {
    let mut parent = Function::begin().await;
    let mut child = parent.child("settle", json!({ "order": 1 }), "all").await;
    let changed = || call("settle", 1, json!({ "order": 2 }));
    parent.task.make(&parent.claim, changed()).await;
    let refused = parent.task.try_answer("own", "main", json!({ "answer": "keep" })).await;
    assert_eq!(refused.status, 409);

    child.pay("pay", 5).await;
    child.finish().await;
    parent.task.answer("own", "main", "retry").await;
    parent.task.make(&Function::claim(&parent.task).await.claim, changed()).await;
    parent.task.answer("own", "main", "keep").await;
    let mut parent = Function::claim(&parent.task).await;
    assert_eq!(parent.pay("moved", 5).await["do"], "kept");
}

#[tokio::test]
async fn a_hold_from_an_earlier_release_also_refuses_keep_while_a_task_may_pay() {
    let mut parent = Function::begin().await;
    parent.child("settle", json!({ "order": 1 }), "all").await;
    parent.task.make(&parent.claim, call("settle", 1, json!({ "order": 2 }))).await;
    parent.task.idle().await;

    let (engine, id) = (parent.task.world.api.engine(), parent.task.id());
    let key = Key::Step(StepId::new("main").unwrap());
    let found = engine.read(&id, std::slice::from_ref(&key)).await.unwrap().remove(&key);
    let Some(Some(Record::Step(mut state))) = found else { panic!("no state") };
    let StepStatus::Held { hold } = &mut state.status else { panic!("not held") };
    **hold = Hold::new(hold.reason, hold.message.clone(), hold.since);
    let commit = engine.new_commit(Scope::Task(id));
    let commit = commit.put(key.field(), Record::Step(state).encode());
    assert!(engine.commit_raw(commit).await.unwrap());

    let refused = parent.task.try_answer("own", "main", json!({ "answer": "keep" })).await;
    assert!(refused.json()["detail"].to_string().contains("standfast rewind"));
}

#[tokio::test]
async fn explain_does_not_predict_that_a_call_resumes_a_held_function() {
    let mut function = Function::begin().await;
    function.call("pay", json!(1), json!({ "approval": true, "effect": "none" }), json!({})).await;
    function.task.make(&function.claim, call("pay", 1, json!(2))).await;
    let next = &function.task.get("explain").await["next"];
    let of_main = next["steps"].as_array().unwrap().iter().filter(|it| it["step"] == "main");
    assert_eq!(Vec::from_iter(of_main.map(|it| &it["after"])), ["retry", "keep"], "{next}");
    assert!(next["text"].to_string().contains("`pay` on approve: run pay ·"), "{next}");
}

#[tokio::test]
async fn the_detached_task_of_a_kept_call_and_its_repeat_pay_once() {
    for is_kept_first in [true, false] {
        let mut parent = Function::begin().await;
        let mut first = parent.child("settle", json!({ "order": 1 }), "none").await;
        parent.task.make(&parent.claim, call("settle", 1, json!({ "order": 2 }))).await;
        parent.task.answer("own", "main", "keep").await;
        let mut second = Function::claim(&parent.task).await;
        if !is_kept_first {
            std::mem::swap(&mut first, &mut second);
        }
        assert_eq!(first.pay("pay", 5).await["do"], "send");
        second.assert_payment_is_reused(5).await;
    }
}
