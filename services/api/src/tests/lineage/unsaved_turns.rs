//! The state of a turn that has not returned may lack its payments, or not be saved at all.

use serde_json::{Value, json};

use super::failed_calls::idempotent;
use super::turns::failure;
use super::{Function, with};

impl Function {
    /// Stops a turn whose cleanup then fails, as it does if no build can replay it.
    pub(super) async fn stop_without_saving(&mut self, number: u64) {
        self.suspend().await;
        self.stop_turn(number).await;
        self.fail_cleanup("cancelled").await;
    }

    async fn fail_cleanup(&self, state: &str) {
        self.task.idle().await;
        self.task.run("main~cleanup-1", failure()).await;
        self.task.assert_state(state).await;
    }

    async fn conversation_state(&self) -> Value {
        let path = "/v1/conversations/other/state?key=k";
        self.task.send("own", "GET", path, Value::Null).await.json()["state"].take()
    }

    /// Completes the function as an operator.
    async fn respond(&self) {
        self.task.ok("own", "steps/main/take", json!({})).await;
        let answer = json!({ "answer": "respond", "input": "done" });
        self.task.ok("own", "steps/main/answers", answer).await;
    }
}

#[tokio::test]
async fn the_payment_of_a_turn_that_was_not_saved_is_reused() {
    let mut first = Function::first_turn().await;
    first.pay("pay", 5).await;
    first.stop_without_saving(1).await;
    let explanation = first.task.get("explain").await.to_string();
    assert!(explanation.contains("the state was not saved"), "{explanation}");
    Function::turn(&first.task).await.finish().await;
    let mut third = Function::turn(&first.task).await;
    assert_eq!(third.pay("other", 6).await["do"], "send");
    third.assert_payment_is_reused(5).await;
}

#[tokio::test]
async fn the_payment_of_its_completed_child_task_is_reused() {
    let mut first = Function::first_turn().await;
    let mut child = first.child("agent", json!({}), "all").await;
    child.pay("pay", 5).await;
    child.finish().await;
    first.stop_without_saving(1).await;
    let mut second = Function::turn(&first.task).await;
    second.child("agent", json!({}), "all").await.assert_payment_is_reused(5).await;
}

#[tokio::test]
async fn the_payment_of_its_detached_task_is_reused() {
    let mut first = Function::first_turn().await;
    let mut detached = first.child("agent", json!({}), "none").await;
    detached.pay("pay", 5).await;
    detached.suspend().await;
    first.stop_without_saving(1).await;
    detached.task.assert_state("waiting").await;
    Function::turn(&first.task).await.assert_payment_is_reused(5).await;
}

#[tokio::test]
async fn a_failed_turn_that_was_not_saved_pays_once_when_it_is_retried() {
    let mut first = Function::first_turn().await;
    first.mark("start").await;
    first.pay("pay", 5).await;
    first.task.complete(&first.claim, failure()).await;
    first.fail_cleanup("failed").await;
    let mut again = first.restart().await;
    assert_eq!(again.pay("pay", 5).await["receipt"], 5);
    again.finish().await;
    assert_eq!(Function::turn(&first.task).await.pay("pay", 5).await["do"], "send");
}

#[tokio::test]
async fn a_turn_that_an_operator_completes_saves_its_state() {
    let mut first = Function::first_turn().await;
    first.pay("pay", 5).await;
    first.respond().await;
    first.clean_up("completed").await;
    let mut second = Function::turn(&first.task).await;
    assert_eq!(second.conversation_state().await, json!(["saved"]));
    assert_eq!(second.pay("other", 6).await["do"], "send");
    assert_eq!(second.pay("pay", 5).await["do"], "send", "the state records the first one");
}

/// Returns a turn that has paid 5, and then raised an error.
async fn failed_turn() -> Function {
    let mut first = Function::first_turn().await;
    first.mark("start").await;
    first.pay("pay", 5).await;
    first.task.complete(&first.claim, failure()).await;
    first.clean_up("failed").await;
    first
}

#[tokio::test]
async fn the_payment_of_a_failed_turn_is_reused_once() {
    let first = failed_turn().await;
    Function::turn(&first.task).await.finish().await;
    let mut third = Function::turn(&first.task).await;
    third.assert_payment_is_reused(5).await;
    third.finish().await;
    assert_eq!(Function::turn(&first.task).await.pay("pay", 5).await["do"], "send");
    first.task.assert_state("failed").await;
}

#[tokio::test]
async fn the_payment_of_a_stopped_turns_completed_child_task_is_reused() {
    let mut first = Function::first_turn().await;
    let mut child = first.child("agent", json!({}), "all").await;
    child.credit_succeeds("credit", 5).await;
    child.finish().await;
    first.suspend().await;
    first.stop_turn(1).await;
    first.clean_up("cancelled").await;
    let mut second = Function::turn(&first.task).await;
    let mut child = second.child("agent", json!({}), "all").await;
    child.assert_credit_is_reused("credit", 5).await;
}

#[tokio::test]
async fn the_payment_of_a_stopped_turns_detached_task_is_reused() {
    for continues in [false, true] {
        let mut first = Function::first_turn().await;
        let mut detached = first.child("agent", json!({}), "none").await;
        if continues {
            detached = detached.continue_as_new(json!({})).await;
        }
        detached.pay("pay", 5).await;
        detached.suspend().await;
        first.suspend().await;
        first.stop_turn(1).await;
        first.clean_up("cancelled").await;
        let mut second = Function::turn(&first.task).await;
        second
            .child("other", json!({ "attempt": 2 }), "none")
            .await
            .assert_payment_is_reused(5)
            .await;
    }
}

#[tokio::test]
async fn a_rewind_of_the_failed_turn_reuses_its_payment_without_a_hold() {
    let first = failed_turn().await;
    Function::turn(&first.task).await.finish().await;
    let mut again = first.restart().await;
    assert_eq!(again.pay("pay", 5).await["receipt"], 5);
    again.finish().await;
    assert_eq!(Function::next_turn(&first.task).await.pay("pay", 5).await["do"], "send");
}

#[tokio::test]
async fn the_payment_of_a_turn_that_an_operator_completes_but_no_worker_saves_is_reused() {
    let mut first = Function::first_turn().await;
    first.pay("pay", 5).await;
    first.respond().await;
    first.fail_cleanup("completed").await;
    assert!(first.task.get("explain").await.to_string().contains("the state was not saved"));
    Function::turn(&first.task).await.assert_payment_is_reused(5).await;
}

#[tokio::test]
async fn the_approver_of_an_identical_call_learns_of_a_failed_turns_payment() {
    let mut first = Function::first_turn().await;
    let key = first.credit_succeeds("credit", 5).await;
    first.task.complete(&first.claim, failure()).await;
    first.clean_up("failed").await;
    let mut second = Function::turn(&first.task).await;
    let step = with(idempotent(), json!({ "approval": {} }));
    for (id, usd, sent) in [("same", 5, json!([key])), ("other", 6, Value::Null)] {
        second.call(id, json!({ "usd": usd }), step.clone(), json!({})).await;
        assert_eq!(second.task.question(id).await["confirmed_effects"], sent);
        second.seen -= 1;
    }
}
