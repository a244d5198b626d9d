//! A failed call is retried under its key, whichever other effects lie in between.

use serde_json::{Value, json};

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

    /// Expects one credit to be sent under a key, and the next one under another.
    pub(super) async fn assert_retries(&mut self, key: &Value) {
        assert_eq!(self.credit_succeeds("again", 5).await, *key);
        assert_ne!(self.credit_succeeds("new", 5).await, *key);
        self.finish().await;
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
async fn an_effect_whose_request_shares_a_value_holds_nothing() {
    for [to_void, to_retry] in ROUTES {
        let mut function = Function::first_turn().await;
        let key = function.credit_fails("credit", 5).await;
        function = function.go(to_void).await;
        function.void(5).await;
        function.go(to_retry).await.assert_retries(&key).await;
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
async fn an_effect_in_an_ended_child_task_holds_nothing() {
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
        parent.assert_retries(&key).await;
    }
}

#[tokio::test]
async fn an_effect_after_a_failed_turn_holds_nothing() {
    for to_retry in ["here", "turn"] {
        let mut first = Function::first_turn().await;
        let key = first.credit_fails("credit", 5).await;
        first.task.complete(&first.claim, failure()).await;
        first.clean_up("failed").await;
        let mut second = Function::turn(&first.task).await;
        second.void(5).await;
        second.go(to_retry).await.assert_retries(&key).await;
    }
}

#[tokio::test]
async fn other_failed_calls_of_the_same_step_hold_nothing() {
    for calls in [2, 9, 10] {
        let (mut function, mut keys) = (Function::begin().await, Vec::new());
        for item in 0..calls {
            let id = format!("set-{item}");
            function.call(&id, json!(["shared", item]), idempotent(), json!({})).await;
            keys.push(function.task.run(&id, timeout()).await["effect"]["key"].clone());
        }
        function.call("again", json!(["shared", 0]), idempotent(), json!({})).await;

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
async fn a_retry_has_a_new_key_once_the_failed_call_is_known_to_have_sent_nothing() {
    let mut function = Function::begin().await;
    let first = function.begin_credit("credit", json!({})).await;
    let raised = json!({ "outcome": failure(), "error": { "type": "Down" } });
    function.task.report(&first, "complete", raised).await;
    function.void(5).await;
    function.task.answer("own", "credit", "not_happened").await;
    assert_ne!(function.credit_succeeds("again", 5).await, first["effect"]["key"]);
    function.finish().await;
}

#[tokio::test]
async fn a_rerun_retries_the_call_that_another_effect_had_followed() {
    for (id, is_fork) in [("again", false), ("again", true), ("moved", false)] {
        let mut first = Function::begin().await;
        let key = first.credit_fails(id, 5).await;
        first.void(5).await;
        let mut rerun = match is_fork {
            true => Function::claim(&first.task.fork(json!({ "from": "0" })).await).await,
            false => first.restart().await,
        };
        rerun.assert_retries(&key).await;
    }
}

#[tokio::test]
async fn a_rerun_takes_the_receipt_of_the_retry_that_followed_another_effect() {
    for id in ["again", "moved"] {
        let mut first = Function::begin().await;
        first.credit_fails(id, 5).await;
        first.void(5).await;
        first.credit_succeeds("second", 5).await;
        let mut rerun = first.restart().await;
        rerun.assert_credit_is_reused("again", 5).await;
        rerun.finish().await;
    }
}
