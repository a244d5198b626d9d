//! Which outstanding effects an operator's `keep` or `send_also` settles.

use serde_json::json;

use super::{Function, Scenario};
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
