//! A fork, or a task that a rewind has left running, shares the ledger with the run that it copies.

use std::sync::Arc;

use serde_json::{Value, json};

use super::Function;
use super::failed_calls::idempotent;
use super::turns::failure;

impl Function {
    async fn fork(&self, request: Value) -> Self {
        Self::claim(&self.task.fork(request).await).await
    }

    /// Charges 5 for a month, here or in a child task. Returns the instruction.
    async fn charge(&mut self, month: u32, place: &str) -> Value {
        let id = format!("month-{month}");
        if place != "all" && place != "none" {
            return self.pay(&id, 5).await["do"].take();
        }
        let mut child = self.child(&id, json!({}), place).await;
        let instruction = child.pay("pay", 5).await["do"].take();
        child.finish().await;
        child.task.idle().await;
        instruction
    }
}

#[tokio::test]
async fn a_fork_and_its_source_pay_once_whichever_comes_first() {
    for is_fork_first in [true, false] {
        let mut first = Function::begin().await;
        let mut second = first.fork(json!({})).await;
        if is_fork_first {
            std::mem::swap(&mut first, &mut second);
        }
        second.assert_payment_follows(&mut first).await;
        // Both have now seen one payment, so either can make the next.
        assert_eq!(second.pay("next", 5).await["do"], "send");
        assert_eq!(first.pay("next", 5).await["do"], "kept");
        first.finish().await;
        second.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_simultaneous_intents_of_a_fork_and_its_source_is_sent() {
    for _ in 0..5 {
        let source = Function::begin().await;
        let mut fork = source.fork(json!({})).await;
        fork.task.world = Arc::new(fork.task.world.second_api().await);
        let mut attempts = Vec::new();
        for mut copy in [source, fork] {
            copy.call("pay", json!({ "usd": 5 }), json!({}), json!({})).await;
            attempts.push((copy.task.claim("pay").await, copy.task));
        }
        let intend = async |index: usize| {
            let (claim, task) = &attempts[index];
            let intent = json!({ "class": "irreversible", "request": { "usd": 5 } });
            task.report(claim, "effects/pay", intent).await["do"].take()
        };
        let told = <[Value; 2]>::from(tokio::join!(intend(0), intend(1)));
        assert!(told == ["send", "ended"] || told == ["ended", "send"], "{told:?}");
    }
}

#[tokio::test]
async fn two_forks_pay_once() {
    let source = Function::begin().await;
    let mut forks = Vec::new();
    for key in ["a", "b"] {
        source.task.fork_with_key(key).await;
        forks.push(Function::claim(&source.task).await);
    }
    assert_eq!(forks[0].pay("pay", 5).await["do"], "send");
    forks[1].assert_payment_is_reused(5).await;
}

#[tokio::test]
async fn a_kept_task_and_its_replacement_pay_once_whichever_comes_first() {
    for join in ["all", "none"] {
        for is_kept_first in [true, false] {
            let mut parent = Function::begin().await;
            let mut first = parent.child("order", json!({}), join).await;
            assert_eq!(first.pay("before", 1).await["do"], "send");
            parent.task.rewind(json!({ "to": "start", "all_tasks": "keep" })).await;
            let mut parent = Function::claim(&parent.task).await;
            parent.mark("start").await;
            let mut second = parent.child("order", json!({}), join).await;
            assert_eq!(second.pay("before", 1).await["do"], "kept");
            if !is_kept_first {
                std::mem::swap(&mut first, &mut second);
            }
            second.assert_payment_follows(&mut first).await;
            assert_eq!(second.pay("next", 5).await["do"], "send", "{join} {is_kept_first}");
            assert_eq!(first.pay("next", 5).await["do"], "kept", "{join} {is_kept_first}");
            for task in [first, second, parent] {
                task.finish().await;
            }
        }
    }
}

#[tokio::test]
async fn a_fork_reuses_only_the_monthly_charges_that_it_has_not_kept() {
    for place in ["here", "all", "none", "generation"] {
        let mut source = Function::begin().await;
        for month in 1..=2 {
            assert_eq!(source.charge(month, place).await, "send", "{place}");
            if place == "generation" {
                source = source.continue_as_new(json!({})).await;
            }
        }
        source.mark("march").await;
        let checkpoint = source.checkpoint().await;
        assert_eq!(source.charge(3, place).await, "send", "{place}");

        let mut fork = source.fork(checkpoint).await;
        assert_eq!(fork.charge(3, place).await, "kept", "{place}");
        assert_eq!(fork.charge(4, place).await, "send", "{place}");
        assert_eq!(source.charge(4, place).await, "kept", "{place}");
        assert_eq!(source.charge(5, place).await, "send", "{place}");

        let mut second = fork.fork(fork.checkpoint().await).await;
        assert_eq!(second.charge(5, place).await, "kept", "{place}");
        assert_eq!(second.charge(6, place).await, "send", "{place}");
        let mut next = second.continue_as_new(json!({})).await;
        assert_eq!(next.charge(7, place).await, "send", "{place}");
        for task in [source, fork, next] {
            task.finish().await;
        }
    }
}

#[tokio::test]
async fn a_repeated_fork_request_returns_the_same_fork() {
    let mut source = Function::begin().await;
    source.pay("pay", 5).await;
    for request in [json!({}), json!({ "from": "start" })] {
        let first = source.task.send("own", "POST", "forks", request.clone()).await;
        let again = source.task.send("own", "POST", "forks", request).await;
        assert_eq!([first.status, again.status], [201, 200], "{}", again.json());
        assert_eq!(first.json()["id"], again.json()["id"]);
    }
    let from = json!({ "from": "0" });
    let first = source.task.fork(from.clone()).await.task;
    assert_ne!(source.task.fork_with_key("other").await["id"], first);
    let forks = source.task.get("explain").await["task"]["forks"].take();
    assert_eq!(forks.as_array().unwrap().len(), 4, "{forks}");
    source.mark("more").await;
    let later = source.task.send("own", "POST", "forks", json!({})).await;
    assert_eq!(later.status, 201, "the source has moved on");
    source.task.rewind(json!({ "to": "start" })).await;
    assert_ne!(source.task.fork(from).await.task, first, "it forks another run");
}

#[tokio::test]
async fn a_preview_lists_the_effects_that_the_fork_has_not_kept() {
    let mut source = Function::begin().await;
    source.pay("kept", 1).await;
    let checkpoint = source.checkpoint().await;
    source.pay("paid", 2).await;
    source.credit_fails("unknown", 3).await;
    let expected = json!([{ "step": "paid", "name": "pay" },
        { "step": "unknown", "name": "main", "uncertain": true }]);
    assert_eq!(source.task.ok("own", "forks/plan", checkpoint).await["effects"], expected);
}

#[tokio::test]
async fn a_generation_is_not_rewound_under_a_fork_that_keeps_its_payment() {
    let mut first = Function::begin().await;
    first.pay("month-1", 5).await;
    let mut second = first.continue_as_new(json!({})).await;
    second.mark("start").await;
    let mut fork = second.fork(json!({})).await;
    let to_start = || json!({ "to": "start" });
    let refused = first.task.send("own", "POST", "rewind/plan", to_start()).await;
    assert!(refused.json().to_string().contains(&fork.task.task), "{}", refused.json());
    assert_eq!(refused.status, 409);

    assert_eq!(fork.pay("month-2", 5).await["do"], "send");
    fork.finish().await;
    second.finish().await;
    first.task.rewind(to_start()).await;
    first.task.idle().await;
    for (path, request) in [("rewind/plan", to_start()), ("forks", json!({}))] {
        let refused = fork.task.send("own", "POST", path, request).await.json().to_string();
        assert!(refused.contains("a rewind has since replaced"), "{refused}");
    }
}

#[tokio::test]
async fn a_fork_holds_a_changed_credit_that_its_source_is_still_sending() {
    let mut source = Function::begin().await;
    source.call("credit", json!({ "usd": 5 }), idempotent(), json!({})).await;
    source.task.claim("credit").await;
    let mut fork = source.fork(json!({ "from": "0" })).await;
    fork.call("credit", json!({ "usd": 6 }), idempotent(), json!({})).await;
    assert!(fork.task.claims_nothing().await);
    assert_eq!(fork.task.status("credit").await, "effect_changed");
}

#[tokio::test]
async fn a_fork_holds_a_changed_payment_whose_receipt_only_a_kept_task_has_taken() {
    let mut parent = Function::begin().await;
    let mut kept = parent.child("order", json!({}), "all").await;
    kept.call("first", json!({ "usd": 5 }), json!({}), json!({})).await;
    let claim = kept.task.claim("first").await;
    let intent = json!({ "class": "irreversible", "request": { "usd": 5 } });
    kept.task.report(&claim, "effects/pay", intent).await;
    kept.task.report(&claim, "effects/pay/receipt", json!({ "receipt": 5 })).await;
    kept.task.complete(&claim, failure()).await;

    parent.task.rewind(json!({ "to": "start", "all_tasks": "keep" })).await;
    let mut parent = Function::claim(&parent.task).await;
    parent.mark("start").await;
    assert_eq!(kept.pay("second", 5).await["do"], "kept");
    let mut fork = parent.fork(json!({})).await;
    fork.assert_payment_is_held(9).await;
}

#[tokio::test]
async fn a_task_that_was_left_behind_takes_the_receipt_of_a_later_adopted_call() {
    let mut parent = Function::begin().await;
    let mut first = parent.child("first", json!({}), "all").await;
    first.fail().await;
    let mut second = parent.child("second", json!({}), "all").await;
    assert_eq!(second.pay("pay", 5).await["do"], "send");
    second.finish().await;
    second.task.idle().await;

    parent.task.rewind(json!({ "to": "start", "all_tasks": "adopt" })).await;
    parent = Function::claim(&parent.task).await;
    parent.mark("start").await;
    first = parent.child("first", json!({}), "all").await;
    let mut detached = first.child("detached", json!({}), "none").await;
    first.fail().await;
    parent.start_task("second", json!({}), "all", json!({}), json!({})).await;
    detached.assert_payment_is_reused(5).await;
}
