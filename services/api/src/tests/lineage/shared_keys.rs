//! A failed call and its retry can be in different tasks of a job.

use serde_json::{Value, json};
use standfast_domain::ids::StepId;
use standfast_domain::state::record::Key;

use super::failed_calls::idempotent;
use super::legacy_forks::restart_server;
use super::turns::{failure, timeout};
use super::{Function, with};
use crate::tests::history::{stored_text, tamper};

impl Function {
    pub(super) async fn agent(&mut self, id: &str) -> Self {
        let main = json!({ "id": "main", "uses": "other", "function": true, "on_failure": "fail" });
        self.start_task(id, json!({}), "all", json!({ "steps": [main] }), json!({})).await;
        Self::claim(&self.task).await
    }

    /// Runs a credit in this task, or in a child task. Returns its key.
    async fn credit_in(&mut self, is_in_child: bool, id: &str, outcome: Value) -> Value {
        if !is_in_child {
            return self.credit(id, 5, outcome).await;
        }
        let mut child = self.agent(id).await;
        let key = child.credit("credit", 5, outcome).await;
        child.finish().await;
        key
    }

    async fn cancel_suspended(&self) {
        self.task.ok("own", "stop", json!({})).await;
        self.task.assert_state("cancelled").await;
    }
}

fn credited() -> Value {
    json!({ "output": "credited" })
}

#[tokio::test]
async fn a_key_passes_between_a_parent_and_its_children_until_a_call_succeeds() {
    for places in 0..16 {
        let [a, b, c, d] = [1, 2, 4, 8].map(|bit| places & bit > 0);
        let mut parent = Function::begin().await;
        let key = parent.credit_in(a, "a", timeout()).await;
        assert_eq!(parent.credit_in(b, "b", timeout()).await, key, "{places:04b}");
        assert_eq!(parent.credit_in(c, "c", credited()).await, key, "{places:04b}");
        assert_ne!(parent.credit_in(d, "d", credited()).await, key, "{places:04b}");
        parent.finish().await;
    }
}

#[tokio::test]
async fn a_key_passes_from_a_failed_grandchild_to_that_of_a_later_turn() {
    let mut first = Function::first_turn().await;
    let mut child = first.agent("agent").await;
    let mut grandchild = child.agent("agent").await;
    let key = grandchild.credit_fails("credit", 5).await;
    for task in [&grandchild, &child] {
        task.task.complete(&task.claim, failure()).await;
        task.task.assert_state("failed").await;
    }
    first.finish().await;
    let mut second = Function::turn(&first.task).await;
    let mut child = second.agent("agent").await;
    assert_eq!(child.credit_in(true, "agent", credited()).await, key);
    child.finish().await;
    second.finish().await;
    assert_eq!(grandchild.task.get("effects").await["effects"], json!([]));
    assert_ne!(Function::turn(&first.task).await.credit_succeeds("credit", 5).await, key);
}

#[tokio::test]
async fn only_the_first_task_that_repeats_the_request_takes_the_key() {
    let mut parent = Function::begin().await;
    parent.credit_fails("unrelated", 6).await;
    let mut early = parent.agent("early").await;
    parent.seen -= 1;
    let key = parent.credit_fails("credit", 5).await;
    let mut late = parent.agent("late").await;
    parent.seen -= 1;
    let mut sibling = parent.agent("sibling").await;
    assert_eq!(early.credit_succeeds("credit", 5).await, key);
    assert_ne!(late.credit_succeeds("credit", 5).await, key);
    assert_ne!(sibling.credit_succeeds("credit", 5).await, key);
}

#[tokio::test]
async fn a_detached_task_takes_the_key_of_its_finished_parent() {
    let mut parent = Function::begin().await;
    let key = parent.credit_fails("credit", 5).await;
    let mut detached = parent.child("later", json!({}), "none").await;
    parent.finish().await;
    assert_eq!(detached.credit_succeeds("credit", 5).await, key);
    assert_ne!(detached.credit_succeeds("new", 5).await, key);
    detached.finish().await;
    parent.task.assert_state("completed").await;
    let history = parent.task.get("events").await.to_string();
    assert!(history.contains(&format!(r#""to":"{}""#, detached.task.task)), "{history}");
}

#[tokio::test]
async fn a_cancelled_child_task_leaves_the_key_of_its_open_call() {
    let mut parent = Function::begin().await;
    let mut child = parent.agent("first").await;
    let step = with(idempotent(), json!({ "retry": 5 }));
    child.call("credit", json!({ "usd": 5 }), step, json!({})).await;
    child.await_last().await;
    let key = child.task.run("credit", timeout()).await["effect"]["key"].clone();
    child.cancel_suspended().await;
    assert_eq!(parent.credit_in(true, "second", credited()).await, key);
    parent.finish().await;
    child.task.idle().await;
    let report = child.task.get("settlement").await;
    let effect = report["items"].as_array().unwrap().iter().find(|it| it["kind"] == "effect");
    assert_eq!(effect.unwrap()["became"], "resent", "{report}");
    assert!(!report["text"].to_string().contains("generation 2"), "{report}");
}

#[tokio::test]
async fn the_uncertain_payment_of_a_cancelled_child_task_holds_its_repeat() {
    let mut parent = Function::begin().await;
    let mut first = parent.agent("first").await;
    first.leave_payment_uncertain(5).await;
    first.cancel_suspended().await;
    // A task that is cancelled while it is held passes the effect on.
    let mut second = parent.agent("second").await;
    second.assert_payment_is_held(5).await;
    second.await_last().await;
    second.cancel_suspended().await;
    let mut third = parent.agent("third").await;
    assert_eq!(third.pay("other", 6).await["do"], "send");
    third.assert_payment_is_held(5).await;
    let why = third.task.get("explain").await["why"]["text"].to_string();
    assert!(why.contains("`keep` sends nothing"), "{why}");
    third.task.answer("own", "pay", "keep").await;
    let told = third.task.pay("pay", 5).await;
    assert_eq!((&told["do"], &told["receipt"]), (&json!("kept"), &Value::Null));
    third.finish().await;
    assert_eq!(parent.pay("pay", 5).await["do"], "send");
    parent.finish().await;
}

#[tokio::test]
async fn the_payment_of_a_child_tasks_failed_call_is_reused_until_a_task_returns() {
    let mut parent = Function::begin().await;
    let mut first = parent.agent("first").await;
    first.fail_after_paying("pay", 5).await;
    first.finish().await;
    let mut second = parent.agent("second").await;
    second.assert_payment_is_reused(5).await;
    second.suspend().await;
    second.cancel_suspended().await;
    let mut third = parent.agent("third").await;
    assert_eq!(third.pay("other", 6).await["do"], "send");
    third.assert_payment_is_reused(5).await;
    third.finish().await;
    assert_eq!(parent.pay("pay", 5).await["do"], "send");
    parent.finish().await;
}

#[tokio::test]
async fn an_operators_receipt_reaches_the_retry_in_a_running_child_task() {
    let mut parent = Function::begin().await;
    parent.credit_fails("credit", 5).await;
    let mut child = parent.agent("agent").await;
    let happened = json!({ "answer": "happened", "receipt": "credited" });
    parent.task.ok("own", "steps/credit/answers", happened).await;
    child.reuse_credit().await;
}

#[tokio::test]
async fn a_rewind_counts_an_effect_that_a_child_task_has_retried_once() {
    for (a, b) in [(true, true), (true, false), (false, true)] {
        let mut parent = Function::begin().await;
        let key = parent.credit_in(a, "a", timeout()).await;
        parent.credit_in(b, "b", credited()).await;
        let mut again = parent.restart().await;
        again.assert_credit_is_reused("moved", 5).await;
        assert_ne!(again.credit_in(true, "b", credited()).await, key);
    }
}

#[tokio::test]
async fn a_fork_takes_the_key_of_a_child_task() {
    let mut source = Function::begin().await;
    let key = source.credit_in(true, "a", timeout()).await;
    let checkpoint = source.checkpoint().await;
    Function::claim(&source.task.fork(checkpoint).await).await.assert_retries(&key).await;
}

#[tokio::test]
async fn a_later_generation_finds_the_oldest_of_many_keys() {
    let mut first = Function::begin().await;
    let key = first.credit_fails("credit", 5).await;
    for usd in 6..130 {
        first.credit_fails(&format!("credit-{usd}"), usd).await;
        first.task.report(&first.claim, "heartbeat", json!({})).await;
    }
    let mut third = first.continue_as_new(json!({})).await.continue_as_new(json!({})).await;
    third.assert_retries(&key).await;
}

#[tokio::test]
async fn a_turn_that_was_not_notified_of_a_retry_cannot_confirm_the_effect() {
    let mut first = Function::first_turn().await;
    first.credit_fails("credit", 5).await;
    first.finish().await;
    let (mut task, field) = (first.task, Key::Effects(StepId::new("credit").unwrap()).field());
    let uncertain = stored_text(&task.world, &task.task, &field).await;
    Function::turn(&task).await.credit_succeeds("credit", 5).await;
    task.idle().await;
    // The record is as a crash before the notification would have left it.
    let moved = stored_text(&task.world, &task.task, &field).await;
    tamper(&task.world, &task.task, &field, &moved, &uncertain).await;
    restart_server(&mut task).await;
    let refusal = task.try_answer("own", "credit", json!({ "answer": "happened" })).await.json();
    assert!(refusal["detail"].to_string().contains("has resent"), "{refusal}");
}

#[tokio::test]
async fn a_child_task_finds_a_key_behind_a_thousand_calls() {
    let mut parent = Function::begin().await;
    let key = parent.credit_fails("credit", 5).await;
    for number in 0..1_100 {
        let id = format!("lookup-{number}");
        parent.call(&id, json!(5), json!({}), json!({})).await;
        parent.task.run(&id, json!({})).await;
        parent.task.report(&parent.claim, "heartbeat", json!({})).await;
    }
    assert_eq!(parent.credit_in(true, "agent", credited()).await, key);
}
