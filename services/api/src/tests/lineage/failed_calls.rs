//! A new call does not repeat the effect of an identical call that has failed.

use serde_json::{Value, json};

use super::turns::{failure, timeout};
use super::{Function, call, with};

pub(super) fn idempotent() -> Value {
    json!({ "effect": "idempotent", "retry": 1, "on_failure": "continue" })
}

impl Function {
    /// Runs an idempotent call, and returns its key.
    pub(super) async fn credit(&mut self, id: &str, usd: u32, outcome: Value) -> Value {
        self.call(id, json!({ "usd": usd }), idempotent(), json!({})).await;
        self.task.run(id, outcome).await["effect"]["key"].clone()
    }

    pub(super) async fn credit_fails(&mut self, id: &str, usd: u32) -> Value {
        self.credit(id, usd, timeout()).await
    }

    pub(super) async fn credit_succeeds(&mut self, id: &str, usd: u32) -> Value {
        self.credit(id, usd, json!({ "output": "credited" })).await
    }

    /// Runs the call `b`, in this task or in its continuation.
    async fn retry_credit(&mut self, is_continued: bool, outcome: Value) {
        if is_continued {
            let mut next = self.continue_as_new(json!({})).await;
            next.credit("b", 5, outcome).await;
            next.suspend().await;
        } else {
            self.credit("b", 5, outcome).await;
        }
    }

    /// Expects an idempotent call to complete from a receipt, without running.
    pub(super) async fn assert_credit_is_reused(&mut self, id: &str, usd: u32) {
        self.call(id, json!({ "usd": usd }), idempotent(), json!({})).await;
        assert!(self.task.claims_nothing().await);
        assert_eq!(self.task.get(&format!("steps/{id}")).await["output"], "credited");
    }

    /// Makes a call that records an intent. Returns its claim and the server's instruction.
    async fn intend(&mut self, id: &str, class: &str, usd: u32) -> (Value, Value) {
        self.call(
            id,
            json!({ "usd": usd }),
            json!({ "retry": 1, "on_failure": "continue" }),
            json!({}),
        )
        .await;
        let claim = self.task.claim(id).await;
        let intent = json!({ "class": class, "request": { "usd": usd } });
        let instruction = self.task.report(&claim, "effects/pay", intent).await;
        (claim, instruction)
    }

    pub(super) async fn fail_after_paying(&mut self, id: &str, usd: u32) {
        let (claim, _) = self.intend(id, "irreversible", usd).await;
        self.task.report(&claim, "effects/pay/receipt", json!({ "receipt": usd })).await;
        self.task.complete(&claim, failure()).await;
    }
}

#[tokio::test]
async fn an_identical_call_reuses_the_key_until_one_succeeds() {
    let mut function = Function::begin().await;
    let key = function.credit_fails("a", 5).await;
    assert_ne!(function.credit_succeeds("other", 6).await, key);
    assert_eq!(function.credit_fails("b", 5).await, key);
    assert_eq!(function.credit_succeeds("c", 5).await, key);
    assert_ne!(function.credit_succeeds("d", 5).await, key);
    function.finish().await;
    let listed = function.task.get("effects").await;
    let effects = listed["effects"].as_array().unwrap().iter();
    let effects = Value::from_iter(effects.map(|it| json!([it["step"], it["key"] == key])));
    assert_eq!(effects, json!([["other", false], ["c", true], ["d", false]]));
}

#[tokio::test]
async fn a_pair_of_calls_uses_two_keys_whenever_the_first_fails() {
    for do_overlap in [true, false] {
        let mut function = Function::begin().await;
        // The code makes both calls before it sees a failure.
        for id in ["a", "b"] {
            let mut made = call(id, 1, json!({ "usd": 5 }));
            made["step"] = with(made["step"].take(), idempotent());
            function.task.make(&function.claim, made).await;
        }
        let first = function.task.claim("a").await;
        if !do_overlap {
            function.task.complete(&first, timeout()).await;
        }
        let second = function.task.run("b", timeout()).await;
        if do_overlap {
            function.task.complete(&first, timeout()).await;
        }
        let keys = [&first["effect"]["key"], &second["effect"]["key"]];
        assert_eq!(keys[0] != keys[1], do_overlap);
        function.seen = 3;
        let retried =
            [function.credit_succeeds("c", 5).await, function.credit_succeeds("d", 5).await];
        assert_ne!(retried[0], retried[1]);
        assert!(keys.iter().all(|key| retried.contains(key)), "{keys:?} {retried:?}");
        function.finish().await;
    }
}

#[tokio::test]
async fn a_request_that_was_not_sent_leaves_no_key() {
    let mut function = Function::begin().await;
    let not_sent = with(failure(), json!({ "effect": { "not_landed": "not_sent" } }));
    let key = function.credit("a", 5, not_sent).await;
    assert_ne!(function.credit_succeeds("b", 5).await, key);
    function.finish().await;
}

#[tokio::test]
async fn a_retry_that_sends_nothing_passes_the_key_on() {
    let mut function = Function::begin().await;
    let key = function.credit_fails("a", 5).await;
    let not_sent = with(failure(), json!({ "effect": { "not_landed": "not_sent" } }));
    function.credit("b", 5, not_sent).await;
    assert_eq!(function.credit_succeeds("c", 5).await, key);
    function.finish().await;
}

#[tokio::test]
async fn an_effect_inside_a_step_reuses_the_key_too() {
    let mut function = Function::begin().await;
    let (claim, first) = function.intend("a", "idempotent", 5).await;
    function.task.complete(&claim, failure()).await;
    let (claim, second) = function.intend("b", "idempotent", 5).await;
    assert_eq!((&second["do"], &second["key"]), (&json!("send"), &first["key"]));
    function.task.report(&claim, "effects/pay/receipt", json!({ "receipt": 5 })).await;
    function.task.complete(&claim, json!({})).await;
    let (claim, third) = function.intend("c", "idempotent", 5).await;
    assert_ne!(third["key"], first["key"]);
    function.task.complete(&claim, failure()).await;
    function.finish().await;
}

#[tokio::test]
async fn the_key_passes_through_later_turns_once() {
    let mut first = Function::first_turn().await;
    let key = first.credit_fails("credit", 5).await;
    first.finish().await;
    Function::turn(&first.task).await.finish().await;
    let mut third = Function::turn(&first.task).await;
    assert_eq!(third.credit_succeeds("credit", 5).await, key);
    third.finish().await;
    assert_ne!(Function::turn(&first.task).await.credit_succeeds("credit", 5).await, key);
}

#[tokio::test]
async fn a_failed_turn_leaves_its_key_only_to_an_identical_call() {
    let mut first = Function::first_turn().await;
    let key = first.credit_fails("credit", 5).await;
    first.task.complete(&first.claim, failure()).await;
    first.clean_up("failed").await;
    let mut second = Function::turn(&first.task).await;
    assert_ne!(second.credit_succeeds("changed", 6).await, key);
    assert_eq!(second.credit_succeeds("credit", 5).await, key);
    second.finish().await;
    assert_ne!(Function::turn(&first.task).await.credit_succeeds("credit", 5).await, key);
}

#[tokio::test]
async fn the_key_passes_to_a_continuation() {
    let mut first = Function::begin().await;
    let key = first.credit_fails("credit", 5).await;
    let mut third = first.continue_as_new(json!({})).await.continue_as_new(json!({})).await;
    assert_eq!(third.credit_succeeds("credit", 5).await, key);
    assert_ne!(third.credit_succeeds("again", 5).await, key);
    third.finish().await;
}

#[tokio::test]
async fn a_rewind_counts_a_retried_effect_once() {
    for is_continued in [false, true] {
        let mut first = Function::begin().await;
        let key = first.credit_fails("a", 5).await;
        first.retry_credit(is_continued, json!({ "output": "credited" })).await;
        let mut again = first.restart().await;
        again.assert_credit_is_reused("a", 5).await;
        // The code has seen `a` succeed, so this is a second credit.
        assert_ne!(again.credit_succeeds("b", 5).await, key);
        again.finish().await;
    }
}

#[tokio::test]
async fn an_edit_counts_an_effect_that_a_later_turn_had_retried_once() {
    let mut first = Function::first_turn().await;
    first.mark("start").await;
    first.finish().await;
    let mut key = Value::Null;
    for outcome in [timeout(), json!({ "output": "credited" })] {
        let mut turn = Function::turn(&first.task).await;
        key = turn.credit("credit", 5, outcome).await;
        turn.finish().await;
    }
    first.restart().await.finish().await;
    let mut second = Function::next_turn(&first.task).await;
    second.assert_credit_is_reused("credit", 5).await;
    second.finish().await;
    let mut third = Function::next_turn(&first.task).await;
    assert_ne!(third.credit_succeeds("credit", 5).await, key);
    third.finish().await;
}

#[tokio::test]
async fn only_the_turn_that_resends_an_effect_lists_it() {
    let mut first = Function::first_turn().await;
    first.credit_fails("credit", 5).await;
    first.finish().await;
    assert_eq!(first.task.get("effects").await["effects"][0]["step"], "credit");
    Function::turn(&first.task).await.credit_succeeds("credit", 5).await;
    first.task.assert_state("completed").await;
    assert_eq!(first.task.get("effects").await["effects"], json!([]));
    let happened = json!({ "answer": "happened", "receipt": 1 });
    assert_eq!(first.task.try_answer("own", "credit", happened).await.status, 409);
}

#[tokio::test]
async fn a_retry_takes_the_receipt_with_which_an_operator_has_confirmed_the_failed_call() {
    for is_passed_on in [false, true] {
        let mut first = Function::first_turn().await;
        first.credit_fails("credit", 5).await;
        first.finish().await;
        if is_passed_on {
            Function::turn(&first.task).await.finish().await;
        }
        let happened = json!({ "answer": "happened", "receipt": "credited" });
        first.task.ok("own", "steps/credit/answers", happened).await;
        let mut next = Function::turn(&first.task).await;
        next.assert_credit_is_reused("credit", 5).await;
        next.finish().await;
    }
}

#[tokio::test]
async fn a_rewind_resends_an_uncertain_effect_under_its_key() {
    for is_continued in [false, true] {
        let mut first = Function::begin().await;
        let key = first.credit_fails("a", 5).await;
        first.retry_credit(is_continued, timeout()).await;
        let mut again = first.restart().await;
        assert_eq!(again.credit_succeeds("a", 5).await, key);
        assert_ne!(again.credit_succeeds("b", 5).await, key);
        again.finish().await;
    }
}

#[tokio::test]
async fn an_operators_retry_uses_up_the_key() {
    let mut function = Function::begin().await;
    let key = function.credit_fails("a", 5).await;
    let mut function = function.fail_and_retry().await;
    assert_eq!(function.credit_succeeds("a", 5).await, key);
    assert_ne!(function.credit_succeeds("b", 5).await, key);
    function.finish().await;
}

#[tokio::test]
async fn a_fork_reuses_the_key_or_the_receipt() {
    for is_retried in [false, true] {
        let mut source = Function::begin().await;
        let key = source.credit_fails("a", 5).await;
        source.credit_succeeds("other", 6).await;
        let checkpoint = source.checkpoint().await;
        if is_retried {
            source.credit_succeeds("b", 5).await;
        }
        let mut fork = Function::claim(&source.task.fork(checkpoint).await).await;
        match is_retried {
            true => fork.assert_credit_is_reused("moved", 5).await,
            false => assert_eq!(fork.credit_succeeds("b", 5).await, key),
        }
        assert_ne!(fork.credit_succeeds("c", 5).await, key);
        fork.finish().await;
    }
}

#[tokio::test]
async fn a_retried_effect_is_undone_once_under_its_key() {
    let undo = json!({ "undo": { "uses": "echo", "with": { "key": "${{ effect.key }}" } } });
    let mut function = Function::begin().await;
    let mut key = Value::Null;
    for (id, outcome) in [("a", timeout()), ("b", json!({}))] {
        function.call(id, json!(5), with(idempotent(), undo.clone()), json!({})).await;
        key = function.task.run(id, outcome).await["effect"]["key"].clone();
    }
    function.finish().await;
    function.task.ok("own", "stop", json!({ "mode": "undo" })).await;
    assert_eq!(function.task.run("b~undo-1", json!({})).await["input"]["key"], key);
    assert!(key.as_str().unwrap().contains("/a/"), "{key}");
    assert!(function.task.claims_nothing().await);
}

#[tokio::test]
async fn a_payment_of_a_call_that_then_fails_is_reused_once_by_an_identical_one() {
    let mut function = Function::begin().await;
    function.fail_after_paying("a", 5).await;
    assert_eq!(function.pay("other", 6).await["do"], "send");
    function.assert_payment_is_reused(5).await;
    assert_eq!(function.pay("c", 5).await["do"], "send");
    function.finish().await;
}

#[tokio::test]
async fn a_payment_of_a_failed_call_is_reused_in_a_later_turn() {
    let mut first = Function::first_turn().await;
    first.fail_after_paying("pay", 5).await;
    first.finish().await;
    Function::turn(&first.task).await.assert_payment_is_reused(5).await;
}

#[tokio::test]
async fn a_late_receipt_of_a_failed_call_goes_to_its_repeat() {
    let mut function = Function::begin().await;
    let (claim, _) = function.intend("a", "idempotent", 5).await;
    function.task.complete(&claim, timeout()).await;
    function.task.report(&claim, "effects/pay/receipt", json!({ "receipt": 5 })).await;
    let (claim, told) = function.intend("b", "idempotent", 5).await;
    assert_eq!([&told["do"], &told["receipt"]], [&json!("kept"), &json!(5)]);
    function.task.complete(&claim, json!({})).await;
    function.finish().await;
}
