//! Forks whose records are in the form that earlier versions stored.

use std::sync::Arc;

use serde_json::{Value, json};
use standfast_domain::ids::StepId;
use standfast_domain::state::record::Key;
use standfast_domain::state::superseded::shard_of;

use super::forks::paying_again;
use super::{Function, Scenario};
use crate::tests::history::tamper;

fn pay_step() -> StepId {
    StepId::new("pay").unwrap()
}

fn ledger() -> Key {
    Key::Superseded(shard_of(&pay_step()))
}

async fn unmark_copies(task: &Scenario, record: Key) {
    tamper(&task.world, &task.task, &record.field(), r#","is_copied":true"#, "").await;
}

async fn remove_effects(task: &Scenario, record: Key) {
    tamper(&task.world, &task.task, &record.field(), r#""effects":"#, r#""ignored":"#).await;
}

/// Switches to a new process, which has not cached the records as they were before an edit.
pub(super) async fn restart_server(task: &mut Scenario) {
    task.idle().await;
    task.world = Arc::new(task.world.second_api().await);
}

async fn assert_cannot_run_again(fork: &Scenario, reason: &str) {
    for (path, body) in [("rewind/plan", json!({ "to": "start" })), ("forks", json!({}))] {
        let refusal = fork.send("own", "POST", path, body).await.json();
        assert!(refusal["detail"].to_string().contains(reason), "{refusal}");
    }
}

/// Returns a fork that has paid 7 under the step, name and generation of its source's payment of 5.
async fn colliding_fork() -> Function {
    let (source, _) = paying_again(true).await;
    let mut fork = Function::claim(&source.task.fork(json!({ "from": "0" })).await).await;
    fork.mark("start").await;
    fork.pay_refundable("pay", 7).await;
    fork.task.answer("own", "pay", "send_also").await;
    assert_eq!(fork.task.pay("pay", 7).await["do"], "send");
    unmark_copies(&fork.task, ledger()).await;
    unmark_copies(&fork.task, Key::InheritedEffects).await;
    restart_server(&mut fork.task).await;
    fork
}

#[tokio::test]
async fn a_refused_payment_does_not_clear_a_copied_one() {
    let (source, _) = paying_again(true).await;
    let fork = source.task.fork(json!({ "from": "0" })).await;
    unmark_copies(&fork, ledger()).await;
    let mut fork = Function::claim(&fork).await;
    fork.pay("pay", 7).await;
    fork.task.answer("own", "pay", "send_also").await;
    fork.fail_payment("pay", 7).await;
    assert_eq!(fork.pay("moved", 5).await["receipt"], 5);
}

#[tokio::test]
async fn an_undo_does_not_clear_a_copied_payment() {
    let fork = colliding_fork().await.task;
    fork.rewind(json!({ "to": "start", "undo": ["pay"] })).await;
    fork.run("pay~undo-1", json!({})).await;
    let mut fork = Function::claim(&fork).await;
    assert_eq!(fork.pay("moved", 5).await["receipt"], 5);
    assert_eq!(fork.pay("refunded", 7).await["do"], "send");
}

#[tokio::test]
async fn a_reused_receipt_does_not_clear_a_copied_payment() {
    for id in ["pay", "renamed"] {
        let mut fork = colliding_fork().await.restart().await;
        assert_eq!(fork.pay(id, 7).await["receipt"], 7, "{id}");
        assert_eq!(fork.pay("moved", 5).await["receipt"], 5, "{id}");
    }
}

#[tokio::test]
async fn a_changed_request_does_not_take_a_copied_payment() {
    for (answer, receipt) in [("keep", json!(7)), ("send_also", json!(null))] {
        let mut fork = colliding_fork().await.restart().await;
        assert_eq!(fork.pay("pay", 8).await["do"], "ended");
        fork.task.answer("own", "pay", answer).await;
        assert_eq!(fork.task.pay("pay", 8).await["receipt"], receipt, "{answer}");
        assert_eq!(fork.pay("moved", 5).await["receipt"], 5, "{answer}");
    }
}

#[tokio::test]
async fn a_fork_that_has_reused_a_copied_payment_can_run_again() {
    let mut fork = colliding_fork().await;
    for _ in 0..2 {
        fork = fork.restart().await;
        assert_eq!(fork.pay("moved", 5).await["receipt"], 5);
        assert_eq!(fork.pay("pay", 7).await["receipt"], 7);
    }
}

/// Returns a fork whose ledger lost its source's payment of 5 when its own one was refused.
async fn fork_with_lost_payment() -> Function {
    let mut source = Function::begin().await;
    source.pay("pay", 5).await;
    let mut fork = Function::claim(&source.task.fork(json!({ "from": "0" })).await).await;
    fork.mark("start").await;
    fork.lose_copied_payment().await;
    fork
}

impl Function {
    async fn lose_copied_payment(&mut self) {
        self.call("pay", json!({}), json!({ "uses": "other" }), json!({})).await;
        self.fail_payment("pay", 7).await;
        self.task.idle().await;
        unmark_copies(&self.task, Key::InheritedEffects).await;
        remove_effects(&self.task, ledger()).await;
        restart_server(&mut self.task).await;
    }

    /// Calls a payment that must be held, and returns the instruction that follows the answer.
    async fn pay_after_hold(&mut self, id: &str, usd: u32, answer: &str) -> Value {
        assert_eq!(self.pay(id, usd).await["do"], "ended", "{id}");
        self.task.answer("own", id, answer).await;
        self.task.pay(id, usd).await
    }
}

#[tokio::test]
async fn a_lost_payment_holds_its_repeat_once() {
    for place in ["fork", "rewound", "child", "detached", "continuation", "new fork"] {
        let mut fork = fork_with_lost_payment().await;
        let mut payer = match place {
            "rewound" => fork.restart().await,
            "child" => fork.child("child", json!({}), "all").await,
            "detached" => fork.child("child", json!({}), "none").await,
            "continuation" => fork.continue_as_new(json!({})).await,
            "new fork" => Function::claim(&fork.task.fork(json!({ "from": "0" })).await).await,
            _ => fork,
        };
        assert_eq!(payer.pay_after_hold("moved", 5, "keep").await["receipt"], 5, "{place}");
        assert_eq!(payer.pay("twin", 5).await["do"], "send", "{place}");
    }
}

#[tokio::test]
async fn a_lost_payment_outlasts_a_decision_about_another_request() {
    for (answer, instruction) in [("keep", "kept"), ("send_also", "send")] {
        let mut fork = fork_with_lost_payment().await;
        assert_eq!(fork.pay_after_hold("changed", 8, answer).await["do"], instruction);
        assert_eq!(fork.pay("unrelated", 9).await["do"], "send", "{answer}");
        assert_eq!(fork.pay_after_hold("moved", 5, "send_also").await["do"], "send", "{answer}");
        assert_eq!(fork.pay("twin", 5).await["do"], "send", "{answer}");
    }
}

#[tokio::test]
async fn a_lost_payment_of_a_restarted_child_holds_its_repeat_once() {
    for place in ["child", "parent"] {
        let mut parent = Function::begin().await;
        let mut first = parent.child("child", json!({}), "all").await;
        first.pay("pay", 5).await;
        first.finish().await;
        let mut parent = parent.restart().await;
        let mut payer = parent.child("child", json!({}), "all").await;
        payer.lose_copied_payment().await;
        if place == "parent" {
            payer.task.complete(&payer.claim, json!({})).await;
            payer.task.idle().await;
            parent.task.world = Arc::clone(&payer.task.world);
            payer = parent.restart().await;
        }
        assert_eq!(payer.pay_after_hold("moved", 5, "keep").await["receipt"], 5, "{place}");
        assert_eq!(payer.pay("twin", 5).await["do"], "send", "{place}");
    }
}

#[tokio::test]
async fn a_lost_payment_holds_the_changed_request_of_a_planned_step() {
    let plan = json!({ "kind": "test", "steps": [{ "id": "moved", "uses": "echo" }] });
    let fork = fork_with_lost_payment().await.task.fork(json!({ "from": "0", "plan": plan })).await;
    fork.idle().await;
    assert_eq!(fork.pay("moved", 8).await["do"], "ended");
    fork.answer("own", "moved", "keep").await;
    assert_eq!(fork.pay("moved", 8).await["receipt"], 5);
}

#[tokio::test]
async fn a_payment_whose_receipt_was_taken_is_not_lost() {
    let mut fork = colliding_fork().await;
    assert_eq!(fork.pay_after_hold("moved", 5, "keep").await["receipt"], 5);
    assert_eq!(fork.pay("twin", 5).await["do"], "send");
}

#[tokio::test]
async fn a_fork_that_has_kept_a_result_without_its_payment_cannot_run_again() {
    let (source, checkpoint) = paying_again(true).await;
    let fork = Function::claim(&source.task.fork(checkpoint).await).await.task;
    remove_effects(&fork, Key::Inherited(pay_step())).await;
    assert_cannot_run_again(&fork, "effect of step `pay`").await;

    // The check replays the source, and must not pass if that fails.
    tamper(&fork.world, &source.task.task, "def/main", "other", "altered").await;
    assert_cannot_run_again(&fork, "its source are damaged").await;
}
