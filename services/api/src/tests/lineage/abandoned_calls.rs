//! A call that has lost a race keeps running while the code makes it again.

use serde_json::{Value, json};
use standfast_domain::rules::TimerKind;

use super::failed_calls::idempotent;
use super::turns::timeout;
use super::{Function, with};

fn overtaking(child: &str) -> Value {
    json!({ "overtakes": [child] })
}

impl Function {
    /// Reports that the last call has lost a race.
    pub(super) async fn abandon(&mut self, id: &str) {
        self.task.report(&self.claim, "sync", json!({ "abandon": [id] })).await;
        self.seen -= 1;
    }
}

#[tokio::test]
async fn a_repeat_waits_for_the_abandoned_call_and_uses_its_key_or_receipt() {
    for succeeds in [false, true] {
        let mut function = Function::begin().await;
        function.call("first", json!({ "usd": 5 }), idempotent(), json!({})).await;
        function.abandon("first").await;
        let first = function.task.claim("first").await;
        function.assert_retry_waits().await;
        let outcome = if succeeds { json!({ "output": "credited" }) } else { timeout() };
        function.task.complete(&first, outcome).await;
        function.end_wait("cancelled_call", TimerKind::Hold).await;
        if succeeds {
            assert!(function.task.claims_nothing().await);

            assert_eq!(function.task.get("steps/again").await["output"], "credited");
        } else {
            let again = function.task.run("again", json!({})).await;
            assert_eq!(again["effect"]["key"], first["effect"]["key"]);
        }
        function.seen += 1;
        assert_ne!(function.credit_succeeds("new", 5).await, first["effect"]["key"]);
        function.finish().await;
    }
}

#[tokio::test]
async fn a_payment_whose_result_was_not_read_is_reused_once() {
    let mut function = Function::begin().await;
    function.pay("first", 5).await;
    function.abandon("first").await;
    function.assert_payment_is_reused(5).await;

    function.abandon("first").await;
    assert_eq!(function.pay("new", 5).await["do"], "send");
    function.finish().await;
}

#[tokio::test]
async fn a_running_call_that_records_its_intent_after_its_repeat_does_not_send() {
    for action in ["cancel", "abandon"] {
        let mut function = Function::begin().await;
        function.call("first", json!({ "usd": 5 }), json!({}), json!({})).await;
        let first = function.task.claim("first").await;
        function.task.report(&function.claim, "sync", json!({ action: ["first"] })).await;
        function.seen -= 1;
        function.call("again", json!({ "usd": 5 }), json!({}), json!({})).await;
        let again = function.task.claim("again").await;
        let intent = json!({ "class": "irreversible", "request": { "usd": 5 } });
        for (claim, instruction) in [(again, "send"), (first, "ended")] {
            let told = function.task.report(&claim, "effects/pay", intent.clone()).await;
            assert_eq!(told["do"], instruction, "{action}");
        }
    }
}

#[tokio::test]
async fn an_unanswered_request_for_approval_does_not_delay_its_repeat() {
    let mut function = Function::begin().await;
    let step = with(idempotent(), json!({ "approval": {} }));
    function.call("first", json!({ "usd": 5 }), step, json!({})).await;
    function.abandon("first").await;
    function.credit_succeeds("again", 5).await;
    assert_eq!(function.task.status("first").await, "approval");
}

#[tokio::test]
async fn an_abandoned_child_task_that_comes_second_takes_the_receipt_of_its_repeat() {
    let mut parent = Function::begin().await;
    let mut first = parent.agent("first").await;
    parent.abandon("first").await;
    parent.agent("second").await.credit_succeeds("again", 5).await;
    first.reuse_credit().await;
    first.finish().await;
}

#[tokio::test]
async fn a_repeat_takes_the_receipt_of_an_overtaken_child_task_as_soon_as_there_is_one() {
    for (is_in_grandchild, is_in_flight) in [(false, true), (false, false), (true, true)] {
        let mut parent = Function::begin().await;
        let mut tasks = vec![parent.agent("first").await];
        if is_in_grandchild {
            let grandchild = tasks[0].agent("payer").await;
            tasks.insert(0, grandchild);
        }
        let credit = tasks[0].begin_credit("credit", json!({})).await;
        let credited = json!({ "output": "credited" });
        if !is_in_flight {
            parent.task.complete(&credit, credited.clone()).await;
        }
        parent.seen -= 1;
        parent.call("again", json!({ "usd": 5 }), idempotent(), overtaking("first")).await;
        assert!(parent.task.claims_nothing().await);
        if is_in_flight {
            assert_eq!(parent.task.status("again").await, "cancelled_call");
            parent.task.complete(&credit, credited).await;
        }

        parent.end_wait("cancelled_call", TimerKind::Hold).await;
        assert!(parent.task.claims_nothing().await);
        assert_eq!(parent.task.get("steps/again").await["output"], "credited");
        for task in tasks {
            task.finish().await;
        }
    }
}

#[tokio::test]
async fn a_call_that_a_turn_has_abandoned_is_reused_in_the_next() {
    let mut turn = Function::first_turn().await;
    turn.credit_succeeds("credit", 5).await;
    turn.abandon("credit").await;
    turn.finish().await;
    let mut next = Function::turn(&turn.task).await;
    next.reuse_credit().await;

    let mut turn = Function::first_turn().await;
    let mut child = turn.agent("first").await;
    child.credit_succeeds("credit", 5).await;
    child.suspend().await;
    turn.abandon("first").await;
    turn.finish().await;
    Function::turn(&turn.task).await.reuse_credit().await;
}

#[tokio::test]
async fn a_child_task_is_not_abandoned_by_a_call_that_it_has_not_made() {
    let mut parent = Function::begin().await;
    let mut child = parent.agent("first").await;
    let key = child.credit_succeeds("credit", 5).await;
    parent.seen -= 1;
    parent.call("progress", json!({ "usd": 6 }), idempotent(), overtaking("first")).await;
    parent.task.run("progress", json!({})).await;
    child.finish().await;
    parent.task.idle().await;
    parent.seen += 1;
    assert_ne!(parent.credit_succeeds("new", 5).await, key);
}

#[tokio::test]
async fn a_repeat_takes_the_receipt_of_an_overtaken_child_task_that_has_completed_meanwhile() {
    let mut parent = Function::begin().await;
    let mut child = parent.agent("first").await;
    child.credit_succeeds("credit", 5).await;
    child.finish().await;
    parent.task.idle().await;
    parent.seen -= 1;
    parent.call("again", json!({ "usd": 5 }), idempotent(), overtaking("first")).await;
    assert!(parent.task.claims_nothing().await);
    assert_eq!(parent.task.get("steps/again").await["output"], "credited");
}

#[tokio::test]
async fn a_loser_is_live_again_once_a_rewind_lets_the_code_read_its_result() {
    let mut function = Function::begin().await;
    function.call("first", json!({ "usd": 5 }), json!({}), json!({})).await;
    function.seen -= 1;
    function.mark("winner").await;
    function.task.report(&function.claim, "sync", json!({ "abandon": ["first"] })).await;
    assert_eq!(function.task.pay("first", 5).await["do"], "send");

    function.task.rewind(json!({ "to": "winner" })).await;
    let mut function = Function::claim(&function.task).await;
    assert_eq!(function.task.status("first").await, "succeeded");
    assert_eq!(function.pay("second", 5).await["do"], "send");
}
