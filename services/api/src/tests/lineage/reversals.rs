//! A failed call's key is not reused automatically if its effect may have been reversed.

use serde_json::{Value, json};
use standfast_domain::rules::TimerKind;

use super::failed_calls::idempotent;
use super::turns::{failure, timeout};
use super::{Function, with};

impl Function {
    /// Runs an effect of another handler, whose request shares a value with the credit of `usd`.
    pub(super) async fn void(&mut self, usd: u32) {
        let step = with(idempotent(), json!({ "uses": "other" }));
        self.call("void", json!({ "credits": [format!("credits/{usd}")] }), step, json!({})).await;
        self.task.run("void", json!({})).await;
    }

    /// Expects a credit to be held, and then to be sent under the key that the answer selects.
    pub(super) async fn assert_decides_key(&mut self, answer: &str, key: &Value) -> String {
        self.assert_credit_is_held("again", json!({})).await;
        let hold = &self.task.get("steps/again").await["hold"];
        assert_eq!(hold["suggested"], Value::Null);
        assert!(self.task.get("explain").await["why"]["text"].to_string().contains("reversed"));
        self.task.answer("own", "again", answer).await;
        let sent = self.task.run("again", json!({})).await;
        assert_eq!(sent["effect"]["key"] == *key, answer == "keep");
        assert_ne!(self.credit_succeeds("new", 5).await, *key);
        self.finish().await;
        hold["message"].to_string()
    }

    /// Continues in the same task, in the next turn, or in a child task.
    async fn go(mut self, to: &str) -> Self {
        match to {
            "here" => self,
            "child" => self.child("agent", json!({ "usd": 5 }), "all").await,
            _ => {
                self.finish().await;
                Self::turn(&self.task).await
            }
        }
    }
}

const ROUTES: [[&str; 2]; 8] = [
    ["here", "here"],
    ["here", "turn"],
    ["here", "child"],
    ["turn", "here"],
    ["turn", "turn"],
    ["turn", "child"],
    ["child", "here"],
    ["child", "child"],
];

#[tokio::test]
async fn a_related_effect_in_between_holds_the_retry() {
    for ([to_void, to_retry], answer) in
        ROUTES.into_iter().flat_map(|it| [(it, "keep"), (it, "send_also")])
    {
        let mut function = Function::first_turn().await;
        let key = function.credit_fails("credit", 5).await;
        function = function.go(to_void).await;
        function.void(5).await;
        let void = format!("{}/void", function.task.task);
        let message = function.go(to_retry).await.assert_decides_key(answer, &key).await;
        assert!(message.contains(&void), "{to_void}, {to_retry}: {message}");
    }
}

#[tokio::test]
async fn an_unrelated_effect_or_a_lookup_in_between_holds_nothing() {
    for [to_void, to_retry] in ROUTES {
        let mut function = Function::first_turn().await;
        let key = function.credit_fails("credit", 5).await;
        function = function.go(to_void).await;
        function.void(6).await;
        function.call("lookup", json!(5), json!({}), json!({})).await;
        function.task.run("lookup", json!({})).await;
        assert_eq!(function.go(to_retry).await.credit_succeeds("again", 5).await, key);
    }
}

#[tokio::test]
async fn an_effect_before_the_failure_holds_nothing() {
    let mut function = Function::first_turn().await;
    function.void(5).await;
    let key = function.credit_fails("credit", 5).await;
    assert_eq!(function.go("turn").await.credit_succeeds("again", 5).await, key);
}

#[tokio::test]
async fn a_compensation_in_an_ended_child_task_holds_the_retry() {
    for fails_in_child in [false, true] {
        let mut parent = Function::begin().await;
        let own = if fails_in_child { None } else { Some(parent.credit_fails("credit", 5).await) };
        let mut child = parent.child("agent", json!({ "usd": 5 }), "all").await;
        let key = match own {
            Some(key) => key,
            None => child.credit_fails("credit", 5).await,
        };
        child.void(5).await;
        child.finish().await;
        parent.assert_decides_key("send_also", &key).await;
    }
}

#[tokio::test]
async fn a_related_effect_after_a_failed_turn_holds_the_retry() {
    for (to_retry, answer) in [("here", "keep"), ("turn", "keep"), ("turn", "send_also")] {
        let mut first = Function::first_turn().await;
        let key = first.credit_fails("credit", 5).await;
        first.task.complete(&first.claim, failure()).await;
        first.clean_up("failed").await;
        let mut second = Function::turn(&first.task).await;
        second.void(5).await;
        second.go(to_retry).await.assert_decides_key(answer, &key).await;
    }
}

#[tokio::test]
async fn other_calls_of_the_same_step_hold_the_retry_unless_they_are_a_batch() {
    for (calls, is_held) in [(2, true), (9, true), (10, false)] {
        let (mut function, mut keys) = (Function::begin().await, Vec::new());
        for item in 0..calls {
            let id = format!("set-{item}");
            function.call(&id, json!(["shared", item]), idempotent(), json!({})).await;
            keys.push(function.task.run(&id, timeout()).await["effect"]["key"].clone());
        }
        function.call("again", json!(["shared", 0]), idempotent(), json!({})).await;
        if is_held {
            assert!(function.task.claims_nothing().await);
            function.task.answer("own", "again", "keep").await;
        }
        assert_eq!(function.task.run("again", json!({})).await["effect"]["key"], keys[0]);
    }
}

#[tokio::test]
async fn a_retry_with_another_effect_class_is_held() {
    let mut function = Function::first_turn().await;
    function.credit_fails("credit", 5).await;
    function = function.go("turn").await;
    let step = json!({ "effect": "irreversible" });
    function.call("again", json!({ "usd": 5 }), step, json!({})).await;
    let intent = json!({ "class": "irreversible", "request": { "usd": 5 } });
    for instruction in ["ended", "send"] {
        let claim = function.task.claim("again").await;
        let told = function.task.report(&claim, "effects/main.call", intent.clone()).await;
        assert_eq!(told["do"], instruction);
        if instruction == "ended" {
            function.task.answer("own", "again", "send_also").await;
        }
    }
}

#[tokio::test]
async fn keep_sends_a_held_retry_once_the_failed_call_is_known_to_have_sent_nothing() {
    let mut function = Function::begin().await;
    function.call("credit", json!({ "usd": 5 }), idempotent(), json!({})).await;
    let raised = json!({ "outcome": failure(), "error": { "type": "Down" } });
    function.task.report(&function.task.claim("credit").await, "complete", raised).await;
    function.void(5).await;
    function.assert_credit_is_held("again", json!({})).await;
    let offers_keep =
        async || function.task.get("explain").await.to_string().contains("again keep");
    assert!(offers_keep().await);
    function.task.answer("own", "credit", "not_happened").await;
    assert!(!offers_keep().await);
    function.task.answer("own", "again", "keep").await;
    function.task.run("again", json!({})).await;
    function.finish().await;
}

#[tokio::test]
async fn a_rerun_is_held_if_the_earlier_run_has_compensated_for_the_call() {
    for (id, is_fork) in [("again", false), ("again", true), ("moved", false)] {
        for answer in ["keep", "send_also"] {
            let mut first = Function::begin().await;
            let key = first.credit_fails(id, 5).await;
            first.void(5).await;
            let mut rerun = match is_fork {
                true => Function::claim(&first.task.fork(json!({ "from": "0" })).await).await,
                false => first.restart().await,
            };
            assert!(rerun.assert_decides_key(answer, &key).await.contains("/void`"));
        }
    }
}

#[tokio::test]
async fn a_rerun_takes_the_receipt_of_the_call_that_followed_the_compensation() {
    for id in ["again", "moved"] {
        let mut first = Function::begin().await;
        first.credit_fails(id, 5).await;
        first.void(5).await;
        first.assert_credit_is_held("second", json!({})).await;
        first.task.answer("own", "second", "send_also").await;
        first.task.run("second", json!({ "output": "credited" })).await;
        let mut rerun = first.restart().await;
        rerun.call("again", json!({ "usd": 5 }), idempotent(), json!({})).await;
        assert!(rerun.task.claims_nothing().await);
        rerun.end_wait("retrying", TimerKind::Retry).await;
        assert!(rerun.task.claims_nothing().await);
        assert_eq!(rerun.task.get("steps/again").await["output"], "credited");
        rerun.finish().await;
    }
}
