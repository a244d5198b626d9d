//! A turn ends either with its state saved, or with all of its side effects outstanding.

use serde_json::{Value, json};

use super::Function;
use super::turns::failure;

impl Function {
    /// Stops a turn whose cleanup then fails, as it does if no build can replay it.
    async fn stop_without_saving(&mut self, number: u64) {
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
async fn the_payment_of_a_turn_that_was_not_saved_holds_the_next_one() {
    for usd in [5, 6] {
        let mut first = Function::first_turn().await;
        first.pay("pay", 5).await;
        first.stop_without_saving(1).await;
        let explanation = first.task.get("explain").await.to_string();
        assert!(explanation.contains("the state was not saved"), "{explanation}");
        Function::turn(&first.task).await.finish().await;
        let mut third = Function::turn(&first.task).await;
        third.assert_payment_is_held(usd).await;
        third.task.answer("own", "pay", "keep").await;
        assert_eq!(third.task.pay("pay", usd).await["receipt"], 5);
    }
}

#[tokio::test]
async fn the_payment_of_its_completed_child_task_holds_the_next_one() {
    let mut first = Function::first_turn().await;
    let mut child = first.child("agent", json!({}), "all").await;
    child.pay("pay", 5).await;
    child.finish().await;
    first.stop_without_saving(1).await;
    let mut second = Function::turn(&first.task).await;
    second.child("agent", json!({}), "all").await.assert_payment_is_held(5).await;
}

#[tokio::test]
async fn the_payment_of_its_detached_task_holds_the_next_one() {
    let mut first = Function::first_turn().await;
    let mut detached = first.child("agent", json!({}), "none").await;
    detached.pay("pay", 5).await;
    detached.suspend().await;
    first.stop_without_saving(1).await;
    detached.task.assert_state("waiting").await;
    Function::turn(&first.task).await.assert_payment_is_held(5).await;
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
    assert_eq!(second.pay("pay", 5).await["do"], "send");
}

#[tokio::test]
async fn a_turn_that_an_operator_completes_but_no_worker_saves_holds_the_next_payment() {
    let mut first = Function::first_turn().await;
    first.pay("pay", 5).await;
    first.respond().await;
    first.fail_cleanup("completed").await;
    Function::turn(&first.task).await.assert_payment_is_held(5).await;
}
