//! An approver is warned of a similar request whose result the code has not received.

use serde_json::{Value, json};

use super::failed_calls::idempotent;
use super::turns::{failure, timeout};
use super::{Function, with};

impl Function {
    /// Returns the claim of a refund of order `A-1`.
    async fn begin_refund(&mut self) -> Value {
        self.call("first", json!({ "order": "A-1", "usd": 5 }), idempotent(), json!({})).await;
        self.task.claim("first").await
    }

    /// Requests an approval for a refund, and returns its related effects.
    async fn related_effects(&mut self, id: &str, args: Value) -> Value {
        self.call(id, args, with(idempotent(), json!({ "approval": {} })), json!({})).await;
        self.seen -= 1;
        self.task.question(id).await["related_effects"].take()
    }

    /// Expects a warning for another amount of the same order, but not for another order.
    async fn assert_warns_of(&mut self, first: &Value) {
        let changed = self.related_effects("changed", json!({ "order": "A-1", "usd": 6 })).await;
        assert_eq!(changed, json!([first["effect"]["key"]]));
        let other = self.related_effects("other", json!({ "order": "B-2", "usd": 6 })).await;
        assert_eq!(other, Value::Null);
        let explanation = self.task.get("explain").await.to_string();
        assert!(explanation.contains("possibly sent"), "{explanation}");
    }
}

fn refunded() -> Value {
    json!({ "output": "refunded" })
}

#[tokio::test]
async fn a_cancelled_call_is_listed_while_it_runs_and_after_it_ends() {
    for outcome in [refunded(), timeout()] {
        let mut function = Function::begin().await;
        let first = function.begin_refund().await;
        function.time_out("first").await;
        function.assert_warns_of(&first).await;
        function.task.complete(&first, outcome).await;
        let question = function.task.question("changed").await;
        assert_eq!(question["related_effects"], json!([first["effect"]["key"]]));
    }
}

#[tokio::test]
async fn a_cancelled_call_is_listed_in_the_next_turn_and_in_a_child_task() {
    for case in 0..4 {
        let [is_next_turn, succeeds] = [1, 2].map(|bit| case & bit > 0);
        let mut function = Function::first_turn().await;
        let first = function.begin_refund().await;
        function.time_out("first").await;
        function.task.complete(&first, if succeeds { refunded() } else { timeout() }).await;
        let mut later = if is_next_turn {
            function.finish().await;
            Function::turn(&function.task).await
        } else {
            function.agent("agent").await
        };
        later.assert_warns_of(&first).await;
    }
}

#[tokio::test]
async fn the_successful_call_of_a_failed_turn_is_listed() {
    let mut function = Function::first_turn().await;
    let first = function.begin_refund().await;
    function.task.complete(&first, refunded()).await;
    function.task.complete(&function.claim, failure()).await;
    function.clean_up("failed").await;
    Function::turn(&function.task).await.assert_warns_of(&first).await;
}

#[tokio::test]
async fn an_identical_request_with_an_unknown_outcome_is_listed() {
    let mut function = Function::begin().await;
    let key = function.credit_fails("first", 5).await;
    assert_eq!(function.related_effects("again", json!({ "usd": 5 })).await, json!([key]));
}

#[tokio::test]
async fn a_call_whose_result_the_code_has_received_is_not_listed() {
    let mut function = Function::begin().await;
    function.credit_fails("failed", 7).await;
    let first = function.begin_refund().await;
    function.task.complete(&first, refunded()).await;
    let args = json!({ "order": "A-1", "usd": 6 });
    assert_eq!(function.related_effects("second", args).await, Value::Null);
}
