//! A child task has paid, but returned no result to the code, which then repeats the payment.

use serde_json::{Value, json};

use super::failed_calls::idempotent;
use super::turns::failure;
use super::{Function, with};

impl Function {
    pub(super) async fn fail(&self) {
        self.task.complete(&self.claim, failure()).await;
        self.task.assert_state("failed").await;
        self.task.idle().await;
    }

    /// Calls a child task that pays and then fails. Returns the payment's key.
    async fn call_failing_payer(&mut self, id: &str) -> Value {
        let mut child = self.agent(id).await;
        let key = child.credit_succeeds("credit", 5).await;
        child.fail().await;
        key
    }

    pub(super) async fn reuse_credit(&mut self) {
        self.assert_credit_is_reused("credit", 5).await;
    }
}

#[tokio::test]
async fn each_repeat_of_a_failed_child_task_takes_the_receipt_until_one_completes() {
    let mut parent = Function::begin().await;
    let key = parent.call_failing_payer("first").await;
    // This one fails before it reaches the payment.
    parent.agent("second").await.fail().await;
    let mut third = parent.agent("third").await;
    third.reuse_credit().await;
    third.fail().await;
    let mut fourth = parent.agent("fourth").await;
    fourth.reuse_credit().await;
    fourth.finish().await;
    assert_ne!(parent.agent("fifth").await.credit_succeeds("credit", 5).await, key);
}

#[tokio::test]
async fn the_same_request_takes_the_receipt_in_the_parent_and_in_another_child_task() {
    let mut parent = Function::begin().await;
    parent.call_failing_payer("first").await;
    parent.reuse_credit().await;
    let mut parent = Function::begin().await;
    parent.call_failing_payer("first").await;
    parent.child("other", json!({ "attempt": 2 }), "all").await.reuse_credit().await;
}

#[tokio::test]
async fn another_request_is_sent_and_so_is_a_second_repeat() {
    let mut parent = Function::begin().await;
    let key = parent.call_failing_payer("first").await;
    let mut second = parent.agent("second").await;
    assert_ne!(second.credit_succeeds("larger", 6).await, key);
    second.reuse_credit().await;
    assert_ne!(second.credit_succeeds("twin", 5).await, key);
}

#[tokio::test]
async fn the_payment_of_a_completed_grandchild_is_reused() {
    let mut parent = Function::begin().await;
    let mut first = parent.agent("first").await;
    let mut payer = first.child("payer", json!({ "order": 1 }), "all").await;
    payer.pay("pay", 5).await;
    payer.finish().await;
    first.fail().await;
    let mut second = parent.agent("second").await;
    second.child("payer", json!({ "order": 1 }), "all").await.assert_payment_is_reused(5).await;
}

#[tokio::test]
async fn the_payment_of_a_child_task_that_timed_out_is_reused() {
    let mut parent = Function::begin().await;
    let mut first = parent.agent("first").await;
    first.credit_succeeds("credit", 5).await;
    first.suspend().await;
    parent.time_out("first").await;
    first.task.assert_state("cancelled").await;
    parent.agent("second").await.reuse_credit().await;
}

#[tokio::test]
async fn the_payment_of_a_child_task_whose_result_was_discarded_is_reused_once() {
    for action in ["cancel", "abandon"] {
        let mut parent = Function::begin().await;
        let mut first = parent.agent("first").await;
        let key = first.credit_succeeds("credit", 5).await;
        first.finish().await;
        parent.task.idle().await;
        let report = json!({ action: ["first"] });
        parent.task.report(&parent.claim, "sync", report.clone()).await;
        let mut second = parent.agent("second").await;
        second.reuse_credit().await;
        second.finish().await;
        parent.task.report(&parent.claim, "sync", report).await; // as a replay does
        assert_ne!(parent.agent("third").await.credit_succeeds("credit", 5).await, key);
    }
}

#[tokio::test]
async fn a_repeat_in_a_later_turn_generation_or_fork_takes_the_receipt() {
    let mut turn = Function::first_turn().await;
    turn.call_failing_payer("first").await;
    turn.finish().await;
    Function::turn(&turn.task).await.agent("second").await.reuse_credit().await;

    let mut generation = Function::begin().await;
    generation.call_failing_payer("first").await;
    generation.continue_as_new(json!({})).await.agent("second").await.reuse_credit().await;

    let mut source = Function::begin().await;
    source.call_failing_payer("first").await;
    let checkpoint = source.checkpoint().await;
    let mut fork = Function::claim(&source.task.fork(checkpoint).await).await;
    fork.agent("second").await.reuse_credit().await;
}

#[tokio::test]
async fn a_rewind_reuses_a_payment_that_was_already_reused() {
    let mut parent = Function::begin().await;
    parent.call_failing_payer("first").await;
    let mut second = parent.agent("second").await;
    second.reuse_credit().await;
    second.finish().await;
    parent.restart().await.assert_credit_is_reused("moved", 5).await;
}

#[tokio::test]
async fn a_reused_payment_is_undone_once() {
    let undo = json!({ "undo": { "uses": "echo", "with": { "key": "${{ effect.key }}" } } });
    let step = with(idempotent(), undo);
    let mut parent = Function::begin().await;
    let mut first = parent.agent("first").await;
    first.call("credit", json!(5), step.clone(), json!({})).await;
    let key = first.task.run("credit", json!({})).await["effect"]["key"].clone();
    first.fail().await;
    let mut second = parent.agent("second").await;
    second.call("credit", json!(5), step, json!({})).await;
    assert!(second.task.claims_nothing().await);

    second.finish().await;
    parent.suspend().await;
    parent.task.ok("own", "stop", json!({ "mode": "undo" })).await;
    parent.task.idle().await;
    assert_eq!(parent.task.run("credit~undo-1", json!({})).await["input"]["key"], key);
    parent.task.idle().await;
    assert!(parent.task.claims_nothing().await);
    parent.task.assert_state("cancelled").await;
}
