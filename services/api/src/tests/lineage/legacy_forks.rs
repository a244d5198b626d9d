//! Forks whose records are rewritten to the form that earlier versions stored, and then migrated.
//! Such a fork had no link to the ledger of its source, but a copy of each of its effects.

use std::sync::Arc;

use serde_json::{Value, json};
use standfast_domain::canonical::digest_of;
use standfast_domain::commit::Scope;
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::format::{self, FORMAT};
use standfast_domain::state::record::{Key, Payload, Record};
use standfast_domain::state::superseded::shard_of;
use standfast_domain::state::view::View;
use standfast_engine::installation::{Installation, migration};

use super::forks::paying_again;
use super::{Function, Scenario};
use crate::tests::history::tamper;

fn pay_step() -> StepId {
    StepId::new("pay").unwrap()
}

/// The record that listed the outstanding effects of the step `pay`.
fn outstanding() -> Key {
    Key::Superseded(shard_of(&pay_step()))
}

/// Edits the JSON of a record, which is empty if there is none.
async fn edit(task: &Scenario, key: Key, edit: impl FnOnce(&mut Value)) {
    let (engine, scope) = (task.world.api.engine(), Scope::Task(task.id()));
    let [stored] = engine.load_stored(scope.clone(), [key.field()]).await.unwrap();
    let text = stored.map(|it| String::from_utf8(it.bytes).unwrap());
    let json = text.as_ref().map_or("{}", |text| text.split_once(' ').unwrap().1);
    let mut record = serde_json::from_str(json).unwrap();
    edit(&mut record);
    let commit = engine.new_commit(scope).put(key.field(), format::encode(&record));
    assert!(engine.commit_raw(commit).await.unwrap());
}

async fn remove_records(task: &Scenario, owner: TaskId, prefix: &str) {
    let (engine, scope) = (task.world.api.engine(), Scope::Task(owner));
    for (field, _) in engine.store().read_records(&scope).await.unwrap() {
        if field.starts_with(prefix) {
            let commit = engine.new_commit(scope.clone()).remove(field);
            assert!(engine.commit_raw(commit).await.unwrap());
        }
    }
}

/// Removes what format 28 has added to a task and to its job.
async fn remove_ledger(task: &Scenario) {
    task.idle().await;
    let job = task.world.api.engine().query(&task.id(), View::job).await.unwrap();
    remove_records(task, job.ledger, "ledger/").await;
    remove_records(task, task.id(), "rewound/").await;
    edit(task, Key::Header, |header| {
        if let Some(lineage) = header.get_mut("lineage").and_then(Value::as_object_mut) {
            lineage.retain(|field, _| field != "job" && field != "source");
        }
    })
    .await;
}

/// Stores a copy of the payment of 5 that the step `pay` of `source` has sent first. Versions
/// before format 14 did not mark it as a copy, and could drop it from the `outstanding` list.
async fn copy_payment(source: &Scenario, to: &Scenario, lists: &[Key]) {
    let copy = json!({ "step": "pay", "revised": 0, "handler": "echo", "name": "pay",
        "generation": 1, "class": "irreversible", "key": format!("{}/pay/pay/1", source.task),
        "request_sha256": digest_of(&json!({ "usd": 5 })),
        "worker": "w", "at": 1, "receipt": { "record": "pay~0" }, "request": r#"{"usd":5}"# });
    for list in lists {
        edit(to, list.clone(), |list| list["effects"] = json!([copy])).await;
    }
    let receipt = Record::Payload(Payload::Inline(json!(5))).encode();
    let engine = to.world.api.engine();
    let field = Key::Receipt(pay_step(), "pay~0".to_owned(), 1).field();
    assert!(
        engine
            .commit_raw(engine.new_commit(Scope::Task(to.id())).put(field, receipt))
            .await
            .unwrap()
    );
    edit(to, Key::Header, |header| header["has_superseded"] = json!(true)).await;
}

/// Starts this version on the store, as if format 27 had written it.
async fn migrate(task: &mut Scenario) {
    restart_server(task).await;
    let engine = task.world.api.engine();
    let mut installation = json!(Installation::open(engine).await.unwrap());
    installation["format"] = json!(27);
    let commit =
        engine.new_commit(Scope::Installation).put("installation", installation.to_string());
    assert!(engine.commit_raw(commit).await.unwrap());
    assert_eq!(Installation::open(engine).await.unwrap().format, FORMAT);
    migration::finish(engine).await.unwrap();
}

/// Rewrites a fork that has a copy of its source's payment in these lists, and migrates it.
async fn store_with_copy(source: &Scenario, fork: &mut Scenario, lists: &[Key]) {
    remove_ledger(fork).await;
    copy_payment(source, fork, lists).await;
    migrate(fork).await;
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
    assert_eq!(fork.task.status("pay").await, "succeeded");
    store_with_copy(&source.task, &mut fork.task, &[outstanding(), Key::InheritedEffects]).await;
    fork
}

#[tokio::test]
async fn a_refused_payment_does_not_clear_a_copied_one() {
    let (source, _) = paying_again(true).await;
    let mut fork = source.task.fork(json!({ "from": "0" })).await;
    store_with_copy(&source.task, &mut fork, &[outstanding(), Key::InheritedEffects]).await;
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
    fork.fail_colliding_payment().await;
    store_with_copy(&source.task, &mut fork.task, &[Key::InheritedEffects]).await;
    fork
}

impl Function {
    /// Fails a payment under the step, name and generation of the copied one.
    async fn fail_colliding_payment(&mut self) {
        self.call("pay", json!({}), json!({ "uses": "other" }), json!({})).await;
        self.fail_payment("pay", 7).await;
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
async fn a_lost_payment_of_a_restarted_child_is_not_repeated() {
    for place in ["child", "parent"] {
        let mut parent = Function::begin().await;
        let mut first = parent.child("child", json!({}), "all").await;
        first.pay("pay", 5).await;
        first.finish().await;
        let mut parent = parent.restart().await;
        let mut payer = parent.child("child", json!({}), "all").await;
        payer.fail_colliding_payment().await;
        remove_ledger(&parent.task).await;
        store_with_copy(&first.task, &mut payer.task, &[Key::InheritedEffects]).await;
        if place == "parent" {
            payer.task.complete(&payer.claim, json!({})).await;
            payer.task.idle().await;
            parent.task.world = Arc::clone(&payer.task.world);
            payer = parent.restart().await;
        }
        // The migration may enter the effect of its sender first, which leaves no doubt.
        let mut told = payer.pay("moved", 5).await;
        if told["do"] == "ended" {
            payer.task.answer("own", "moved", "keep").await;
            told = payer.task.pay("moved", 5).await;
        }
        assert_eq!(told["receipt"], 5, "{place}");
        assert_eq!(payer.pay("twin", 5).await["do"], "send", "{place}");
    }
}

#[tokio::test]
async fn a_lost_payment_holds_the_same_request_of_a_planned_step() {
    let plan = json!({ "kind": "test", "steps": [{ "id": "moved", "uses": "echo" }] });
    let fork = fork_with_lost_payment().await.task.fork(json!({ "from": "0", "plan": plan })).await;
    fork.idle().await;
    assert_eq!(fork.pay("moved", 5).await["do"], "ended");
    fork.answer("own", "moved", "keep").await;
    assert_eq!(fork.pay("moved", 5).await["receipt"], 5);
}

#[tokio::test]
async fn a_payment_whose_receipt_was_taken_is_not_lost() {
    let mut fork = colliding_fork().await;
    assert_eq!(fork.pay("moved", 5).await["receipt"], 5);
    assert_eq!(fork.pay("twin", 5).await["do"], "send");
}

#[tokio::test]
async fn a_fork_that_has_kept_a_result_without_its_payment_cannot_run_again() {
    let (source, checkpoint) = paying_again(true).await;
    let mut fork = Function::claim(&source.task.fork(checkpoint).await).await.task;
    remove_ledger(&fork).await;
    let kept = Key::Inherited(pay_step()).field();
    tamper(&fork.world, &fork.task, &kept, r#""effects":"#, r#""ignored":"#).await;
    migrate(&mut fork).await;
    assert_cannot_run_again(&fork, "effect of step `pay`").await;

    // The check replays the source, and must not pass if that fails.
    tamper(&fork.world, &source.task.task, "def/main", "other", "altered").await;
    assert_cannot_run_again(&fork, "its source are damaged").await;
}
