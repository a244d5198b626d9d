//! An approver is warned of the abandoned effect that a call would retry, wait for or be held for.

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

    /// Expects a notice for the same refund, but none for another amount.
    async fn assert_warns_of(&mut self, first: &Value, is_confirmed: bool) {
        let changed = self.related_effects("changed", json!({ "order": "A-1", "usd": 6 })).await;
        assert_eq!(changed, Value::Null);
        self.related_effects("same", json!({ "order": "A-1", "usd": 5 })).await;
        self.assert_notice(first, is_confirmed).await;
    }

    async fn assert_notice(&self, first: &Value, is_confirmed: bool) {
        let (question, key) = (self.task.question("same").await, &first["effect"]["key"]);
        let (listed, empty, notice) = match is_confirmed {
            true => ("confirmed_effects", "related_effects", "already sent"),
            false => ("related_effects", "confirmed_effects", "possibly sent"),
        };
        assert_eq!([&question[listed], &question[empty]], [&json!([key]), &Value::Null]);
        let explanation = self.task.get("explain").await.to_string();
        assert!(explanation.contains(notice), "{explanation}");
    }
}

fn refunded() -> Value {
    json!({ "output": "refunded" })
}

#[tokio::test]
async fn a_cancelled_call_is_listed_while_it_runs_and_after_it_ends() {
    for (outcome, is_confirmed) in [(refunded(), true), (timeout(), false)] {
        let mut function = Function::begin().await;
        let first = function.begin_refund().await;
        function.time_out("first").await;
        function.assert_warns_of(&first, false).await;
        function.task.complete(&first, outcome).await;
        function.assert_notice(&first, is_confirmed).await;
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
        later.assert_warns_of(&first, succeeds).await;
    }
}

#[tokio::test]
async fn the_successful_call_of_a_failed_turn_is_listed() {
    let mut function = Function::first_turn().await;
    let first = function.begin_refund().await;
    function.task.complete(&first, refunded()).await;
    function.task.complete(&function.claim, failure()).await;
    function.clean_up("failed").await;
    Function::turn(&function.task).await.assert_warns_of(&first, true).await;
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

#[tokio::test]
async fn a_rewound_call_with_another_request_is_listed() {
    let mut function = Function::begin().await;
    let first = function.begin_refund().await;
    function.task.complete(&first, refunded()).await;
    let args = json!({ "order": "A-1", "usd": 6 });
    let related = function.restart().await.related_effects("changed", args).await;
    assert_eq!(related, json!([first["effect"]["key"]]));
}
