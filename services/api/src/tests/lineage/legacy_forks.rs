//! Forks whose records are in the form that earlier versions stored.

use serde_json::json;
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

#[tokio::test]
async fn a_fork_that_has_cleared_a_copied_payment_cannot_run_again() {
    let fork = colliding_fork().await.task;
    remove_effects(&fork, ledger()).await;
    assert_cannot_run_again(&fork, "effect of step `pay`").await;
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
