//! A job sends one request so often that a cursor skips the entries which are known to be live.

use serde_json::{Value, json};

use super::Function;

/// More than the ledger checks without a cursor.
const MANY: u32 = 12;

impl Function {
    /// Makes identical payments, which must all get one instruction. Returns their keys.
    async fn pay_many(&mut self, prefix: &str, count: u32, instruction: &str) -> Vec<Value> {
        let mut keys = Vec::new();
        for id in (0..count).map(|number| format!("{prefix}-{number}")) {
            assert_eq!(self.pay(&id, 5).await["do"], instruction, "{id}");
            let listed = self.task.get("effects?limit=200").await["effects"].take();
            let mut effects = listed.as_array().unwrap().iter();
            keys.push(effects.rfind(|it| it["step"] == id).unwrap()["key"].clone());
        }
        keys
    }
}

#[tokio::test]
async fn a_rewind_reuses_exactly_the_payments_after_its_target() {
    let mut first = Function::start(json!({})).await;
    first.pay_many("early", MANY, "send").await;
    first.mark("start").await;
    let mut keys = first.pay_many("late", MANY, "send").await;
    let mut second = first.restart().await;
    assert_eq!(second.pay_many("moved", MANY, "kept").await, keys);
    keys.extend(second.pay_many("new", 3, "send").await);
    let mut third = second.restart().await;
    third.pay_many("late", MANY + 3, "kept").await;
    third.pay_many("last", 2, "send").await;
    third.finish().await;
}

#[tokio::test]
async fn the_payments_of_a_child_task_that_does_not_return_are_each_reused_once() {
    for end in ["fail", "cancel", "abandon"] {
        let mut parent = Function::begin().await;
        parent.pay_many("early", MANY, "send").await;
        let mut child = parent.agent("first").await;
        let keys = child.pay_many("pay", MANY, "send").await;
        if end == "fail" {
            child.fail().await;
        } else {
            child.finish().await;
            parent.task.idle().await;
            parent.task.report(&parent.claim, "sync", json!({ end: ["first"] })).await;
        }
        let mut reused = parent.pay_many("fallback", 2, "kept").await;
        let mut second = parent.agent("second").await;
        reused.extend(second.pay_many("pay", MANY - 2, "kept").await);
        assert_eq!(reused, keys, "{end}");
        second.pay_many("new", 2, "send").await;
        second.finish().await;
        parent.pay_many("last", 2, "send").await;
        parent.finish().await;
    }
}

#[tokio::test]
async fn a_call_that_fails_after_paying_is_found_behind_the_cursor() {
    let mut function = Function::begin().await;
    function.pay_many("early", MANY, "send").await;
    let claim = function.start_payment().await;
    function.task.report(&claim, "effects/pay/receipt", json!({ "receipt": 5 })).await;
    function.seen -= 1;
    function.pay_many("beside", 3, "send").await;
    function.task.complete(&claim, super::turns::failure()).await;
    function.seen += 1;
    function.pay_many("retry", 1, "kept").await;
    function.pay_many("last", 2, "send").await;
}

#[tokio::test]
async fn a_failed_turn_and_a_fork_are_seen_after_many_payments() {
    let mut turn = Function::first_turn().await;
    turn.pay_many("early", MANY, "send").await;
    turn.finish().await;
    let mut failed = Function::turn(&turn.task).await;
    let keys = failed.pay_many("pay", 3, "send").await;
    failed.task.complete(&failed.claim, super::turns::failure()).await;
    failed.clean_up("failed").await;
    let mut next = Function::turn(&turn.task).await;
    assert_eq!(next.pay_many("pay", 3, "kept").await, keys);
    next.pay_many("new", 1, "send").await;

    let mut source = Function::begin().await;
    source.pay_many("early", MANY, "send").await;
    let mut fork = Function::claim(&source.task.fork(json!({})).await).await;
    let keys = fork.pay_many("late", 3, "send").await;
    assert_eq!(source.pay_many("late", 3, "kept").await, keys);
    source.pay_many("last", 1, "send").await;
    fork.pay_many("last", 1, "kept").await;
}

#[tokio::test]
async fn a_late_payment_reads_no_more_records_than_an_early_one() {
    let mut function = Function::begin().await;
    let mut reads = Vec::new();
    for number in 0..5 * MANY {
        function.call(&format!("pay-{number}"), json!({ "usd": 5 }), json!({}), json!({})).await;
        let claim = function.task.claim(&format!("pay-{number}")).await;
        // Another process has none of the records in its cache.
        let mut other = function.task.clone();
        other.world = other.world.second_api().await.into();
        other.idle().await;
        let before = other.world.store.records();
        let intent = json!({ "class": "irreversible", "request": { "usd": 5 } });
        assert_eq!(other.report(&claim, "effects/pay", intent).await["do"], "send");
        reads.push(other.world.store.records() - before);
        function.finish_payment(&claim).await;
    }
    let least = |range: std::ops::Range<usize>| reads[range].iter().min().copied();
    assert!(least(55..60) <= least(15..20), "{reads:?}");
}
