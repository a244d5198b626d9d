//! Which outstanding effects an operator's `keep` or `send_also` settles.

use serde_json::json;
use standfast_domain::commit::Scope;
use standfast_domain::ids::StepId;
use standfast_domain::state::hold::Hold;
use standfast_domain::state::record::{Key, Record, StepStatus};

use super::{Function, Scenario, call};
use crate::tests::scenario::step;

#[tokio::test]
async fn a_decision_does_not_settle_a_payment_that_only_had_the_same_call_id() {
    for answer in ["send_also", "keep"] {
        let mut first = Function::start(json!({})).await;
        first.pay("pay-1", 1).await;
        first.mark("start").await;
        first.pay("pay-2", 2).await;
        let changed = first.restart().await;
        changed.task.make(&changed.claim, super::call("pay-1", 0, json!({ "usd": 9 }))).await;
        changed.task.answer("own", "main", "keep").await;

        let mut again = Function::claim(&first.task).await;
        assert_eq!(again.pay("pay-2", 1).await["do"], "ended");
        again.task.answer("own", "pay-2", answer).await;
        again.task.pay("pay-2", 1).await;
        assert_eq!(again.pay("pay-3", 3).await["do"], "ended", "{answer}");
        let hold = &again.task.get("steps/pay-3").await["hold"];
        assert_eq!(hold["effect"]["earlier_request"], r#"{"usd":2}"#, "{answer}");
        again.task.assert_state("running").await;
    }
}

#[tokio::test]
async fn a_decision_in_a_child_task_does_not_settle_a_payment_of_another_planned_step() {
    for (usd, answer) in [(10, "keep"), (10, "send_also"), (11, "keep"), (11, "send_also")] {
        let main = json!({ "id": "main", "uses": "other", "function": true });
        let task = Scenario::start(json!([main, step("think", &["main"])])).await;
        task.complete(&Function::claim(&task).await.claim, json!({})).await;
        task.add("think", json!([step("old", &[])])).await;
        task.pay("old", 10).await;
        task.rewind(json!({ "to": "main" })).await;

        let mut parent = Function::claim(&task).await;
        let mut child = parent.child("order", json!({}), "all").await;
        assert_eq!(child.pay("pay", usd).await["do"], "ended");
        child.task.answer("own", "pay", answer).await;
        child.task.pay("pay", usd).await;
        child.finish().await;
        task.complete(&parent.claim, json!({})).await;
        task.add("think", json!([step("new", &[])])).await;
        assert_eq!(task.pay("new", 12).await["do"], "ended", "{usd} {answer}");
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
    assert_eq!(parent.pay("moved", 5).await["do"], "ended");
}

#[tokio::test]
async fn a_hold_from_an_earlier_release_also_refuses_keep_while_a_task_may_pay() {
    for join in ["all", "none"] {
        let mut parent = Function::begin().await;
        parent.child("settle", json!({ "order": 1 }), join).await;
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
        assert!(refused.json()["detail"].to_string().contains("standfast rewind"), "{join}");
    }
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
