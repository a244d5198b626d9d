//! Code that cancels a call continues before it receives the outcome, and may repeat the call.

use serde_json::{Value, json};
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::{Command, TimerKind};

use super::failed_calls::idempotent;
use super::turns::timeout;
use super::{Function, call, with};

impl Function {
    /// Returns the claim of a credit.
    pub(super) async fn begin_credit(&mut self, id: &str, step: Value) -> Value {
        self.call(id, json!({ "usd": 5 }), with(idempotent(), step), json!({})).await;
        self.task.claim(id).await
    }

    /// Cancels the last call.
    pub(super) async fn time_out(&mut self, id: &str) {
        self.task.report(&self.claim, "sync", json!({ "cancel": [id] })).await;
        self.seen -= 1;
    }

    pub(super) async fn assert_retry_waits(&mut self) {
        self.call("again", json!({ "usd": 5 }), idempotent(), json!({})).await;
        assert!(self.task.claims_nothing().await);
        assert_eq!(self.task.status("again").await, "cancelled_call");
    }

    /// Fires the timer of the call `again` until it has left a state.
    pub(super) async fn end_wait(&self, status: &str, kind: TimerKind) {
        while self.task.status("again").await == status {
            let fire = Command::FireTimer { step: StepId::new("again").ok(), kind, why: None };
            let engine = self.task.world.api.engine();
            engine.execute(&self.task.id(), fire, Principal::system(), Vec::new()).await.unwrap();
        }
    }

    /// Starts a credit here or in a child task, and cancels that. Returns its claim.
    async fn abandon_credit(&mut self, is_in_child: bool) -> Value {
        let claim = if is_in_child {
            let mut child = self.agent("first").await;
            let claim = child.begin_credit("credit", json!({})).await;
            child.await_last().await;
            claim
        } else {
            self.begin_credit("first", json!({})).await
        };
        self.time_out("first").await;
        claim
    }
}

#[tokio::test]
async fn a_retry_waits_for_the_cancelled_call_and_uses_its_key_or_receipt() {
    for case in 0..8 {
        let [is_first_in_child, is_retry_in_child, succeeds] = [1, 2, 4].map(|bit| case & bit > 0);
        let mut function = Function::begin().await;
        let first = function.abandon_credit(is_first_in_child).await;
        let mut retrying =
            if is_retry_in_child { function.agent("second").await } else { function };
        retrying.assert_retry_waits().await;
        let outcome = if succeeds { json!({ "output": "credited" }) } else { timeout() };
        retrying.task.complete(&first, outcome).await;
        retrying.end_wait("cancelled_call", TimerKind::Hold).await;
        if succeeds {
            assert!(retrying.task.claims_nothing().await, "{case:03b}");

            assert_eq!(retrying.task.get("steps/again").await["output"], "credited");
        } else {
            let again = retrying.task.run("again", json!({})).await;
            assert_eq!(again["effect"]["key"], first["effect"]["key"], "{case:03b}");
        }
        assert_ne!(retrying.credit_succeeds("new", 5).await, first["effect"]["key"]);
        retrying.finish().await;
    }
}

#[tokio::test]
async fn another_request_does_not_wait_for_a_cancelled_step() {
    let mut function = Function::begin().await;
    let first = function.abandon_credit(false).await;
    assert_ne!(function.credit_succeeds("other", 6).await, first["effect"]["key"]);
}

#[tokio::test]
async fn a_call_that_is_cancelled_between_attempts_leaves_its_key() {
    for is_voided in [false, true] {
        let mut function = Function::begin().await;
        let first = function.begin_credit("first", json!({ "retry": 5 })).await;
        function.task.complete(&first, timeout()).await;
        function.time_out("first").await;
        if is_voided {
            function.void(5).await;
            function.seen += 1;
        }
        assert_eq!(function.credit_succeeds("again", 5).await, first["effect"]["key"]);
    }
}

#[tokio::test]
async fn a_payment_that_succeeds_just_before_its_cancellation_is_reused_once() {
    let mut function = Function::begin().await;
    function.pay("first", 5).await;
    function.time_out("first").await;
    function.assert_payment_is_reused(5).await;

    function.time_out("first").await; // a replay reports it again
    assert_eq!(function.pay("new", 5).await["do"], "send");
    function.finish().await;
}

#[tokio::test]
async fn an_effect_of_a_cancelled_child_task_does_not_hold_the_retry() {
    let mut function = Function::begin().await;
    let key = function.credit_fails("credit", 5).await;
    let mut child = function.agent("agent").await;
    child.void(5).await;
    child.suspend().await;
    function.time_out("agent").await;
    function.assert_retries(&key).await;
}

#[tokio::test]
async fn an_effect_in_the_cleanup_of_a_cancelled_child_task_does_not_hold_the_retry() {
    let mut function = Function::begin().await;
    let child = function.agent("first").await;
    let made = |id, uses| {
        let mut made = call(id, 0, json!({ "usd": 5 }));
        made["step"] = with(with(made["step"].take(), idempotent()), json!({ "uses": uses }));
        json!({ "cleanup": ["other"], "calls": [made] })
    };
    child.task.report(&child.claim, "sync", made("credit", "echo")).await;
    let credit = child.task.claim("credit").await;
    child.task.report(&child.claim, "sync", json!({ "suspend": true })).await;
    function.time_out("first").await;
    child.task.assert_state("cancelling").await;
    child.task.complete(&credit, timeout()).await;
    let cleanup = child.task.claim("main~cleanup-1").await;
    child.task.report(&cleanup, "sync", made("main~cleanup-1.void", "other")).await;
    child.task.run("main~cleanup-1.void", json!({})).await;
    child.task.complete(&cleanup, json!({})).await;
    child.task.assert_state("cancelled").await;
    function.assert_retries(&credit["effect"]["key"]).await;
}

#[tokio::test]
async fn an_effect_that_a_rewind_keeps_does_not_hold_the_rerun() {
    let mut function = Function::begin().await;
    let first = function.begin_credit("again", json!({})).await;
    function.time_out("again").await;
    function.void(5).await;
    function.task.complete(&first, timeout()).await;
    function.task.rewind(json!({ "to": "again" })).await;
    assert_eq!(function.task.status("void").await, "succeeded");
    Function::claim(&function.task).await.assert_retries(&first["effect"]["key"]).await;
}
