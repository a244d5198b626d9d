//! Effects are matched by content, whichever step or task sends them.

use serde_json::{Value, json};

use super::{Function, call};
use crate::tests::scenario::Scenario;

#[tokio::test]
async fn each_receipt_is_reused_once_under_any_id() {
    let mut first = Function::begin().await;
    first.pay("a", 5).await;
    let mut again = first.restart().await;
    assert_eq!(again.pay("b", 5).await["do"], "kept");
    assert_eq!(again.pay("a", 5).await["do"], "send", "the code now pays twice");
    again.finish().await;
}

#[tokio::test]
async fn a_shifted_child_reuses_its_payment_and_its_twin_does_not() {
    let mut parent = Function::begin().await;
    let mut child = parent.child("settle-1", json!({ "who": "alder" }), "all").await;
    child.pay("pay", 5).await;
    child.finish().await;
    let mut parent = parent.restart().await;
    parent.child("settle-1", json!({ "who": "birch" }), "all").await.finish().await;
    for (id, instruction) in [("settle-2", "kept"), ("settle-3", "send")] {
        let mut child = parent.child(id, json!({ "who": "alder" }), "all").await;
        assert_eq!(child.pay("pay", 5).await["do"], instruction, "{id}");
        child.finish().await;
    }
    parent.finish().await;
}

#[tokio::test]
async fn a_payment_that_moves_between_tasks_is_not_sent_again() {
    let mut parent = Function::begin().await;
    parent.pay("own", 1).await;
    let mut child = parent.child("old", json!({ "n": 1 }), "all").await;
    child.pay("pay", 2).await;
    child.pay("other", 3).await;
    child.finish().await;
    let mut parent = parent.restart().await;
    assert_eq!(parent.pay("moved-up", 2).await["do"], "kept");
    let mut child = parent.child("new", json!({ "n": 2 }), "all").await;
    assert_eq!(child.pay("moved-across", 3).await["do"], "kept");
    assert_eq!(child.pay("moved-down", 1).await["receipt"], 1);
    assert_eq!(child.pay("new", 4).await["do"], "send");
    child.finish().await;
    parent.finish().await;
}

#[tokio::test]
async fn a_renamed_payment_is_held_only_with_the_same_request() {
    for (usd, instruction) in [(5, "ended"), (6, "send")] {
        for is_mismatched in [false, true] {
            let mut first = Function::begin().await;
            first.pay("pay", 5).await;
            if is_mismatched {
                first.task.report(&first.claim, "sync", json!({ "missing": "pay" })).await;
            }
            let mut again = first.restart().await;
            let told = again.pay_with("pay_card", usd, json!({ "uses": "other" })).await;
            assert_eq!(told["do"], instruction);
            assert_eq!(again.task.status("pay_card").await == "effect_changed", usd == 5);
        }
    }
}

#[tokio::test]
async fn a_kept_call_is_not_paid_again_under_the_next_id() {
    let mut first = Function::start(json!({})).await;
    first.pay("pay-1", 5).await;
    first.task.make(&first.claim, call("pay-1", 0, json!({ "usd": 1 }))).await;
    first.task.answer("own", "main", "keep").await;
    let mut again = Function::claim(&first.task).await;
    assert_eq!(again.pay("pay-2", 5).await["do"], "kept");
    again.finish().await;
}

#[tokio::test]
async fn keep_completes_an_idempotent_call_without_running_it() {
    let effect = || json!({ "effect": "idempotent" });
    let mut first = Function::begin().await;
    first.call("charge", json!("alder"), effect(), json!({})).await;
    first.task.run("charge", json!({ "output": "receipt" })).await;
    let mut again = first.restart().await;
    again.call("charge", json!("birch"), effect(), json!({})).await;
    let message = again.task.get("steps/charge").await["hold"]["message"].to_string();
    assert!(message.contains("alder") && message.contains("birch"), "{message}");
    again.task.answer("own", "charge", "keep").await;
    assert_eq!(again.task.get("steps/charge").await["output"], "receipt");
    again.finish().await;
}

#[tokio::test]
async fn a_call_takes_a_receipt_and_leaves_the_uncertain_key_of_its_id_to_another() {
    let effect = || json!({ "effect": "idempotent", "retry": 1, "on_failure": "continue" });
    let mut first = Function::begin().await;
    first.call("charge-1", json!("alder"), effect(), json!({})).await;
    first.task.run("charge-1", json!({ "output": "receipt" })).await;
    first.call("charge-2", json!("birch"), effect(), json!({})).await;
    let failed = json!({ "status": "failed", "class": "retryable", "message": "no response" });
    let uncertain = first.task.run("charge-2", failed).await;
    let mut again = first.restart().await;
    again.call("charge-2", json!("alder"), effect(), json!({})).await;

    assert!(again.task.claims_nothing().await);
    assert_eq!(again.task.get("steps/charge-2").await["output"], "receipt");
    again.call("charge-3", json!("birch"), effect(), json!({})).await;
    assert_eq!(
        again.task.run("charge-3", json!({})).await["effect"]["key"],
        uncertain["effect"]["key"]
    );
    again.finish().await;
}

#[tokio::test]
async fn a_hold_shows_the_request_that_was_sent_however_often_its_receipt_was_reused() {
    let mut run = Function::begin().await;
    run.pay("a", 5).await;
    run = run.restart().await;
    assert_eq!(run.pay("b", 5).await["do"], "kept");
    for (id, usd) in [("b", 6), ("b", 7), ("c", 8)] {
        run = run.restart().await;
        assert_eq!(run.pay(id, usd).await["do"], "ended");
        let hold = &run.task.get(&format!("steps/{id}")).await["hold"];
        assert_eq!(hold["effect"]["earlier_request"], r#"{"usd":5}"#, "{usd}");
        run.task.answer("own", id, "keep").await;
        assert_eq!(run.task.pay(id, usd).await["do"], "kept");
    }
    run.finish().await;
}

#[tokio::test]
async fn a_payment_that_was_kept_for_another_request_is_not_sent_after_a_second_rewind() {
    let mut first = Function::begin().await;
    first.pay("pay-1", 5).await;
    let mut second = first.restart().await;
    second.pay("pay-1", 1).await;
    second.task.answer("own", "pay-1", "keep").await;
    second.task.pay("pay-1", 1).await;
    let mut third = second.restart().await;
    assert_eq!(third.pay("pay-1", 1).await["do"], "kept");
    assert_eq!(third.pay("pay-2", 5).await["receipt"], 5);
}

#[tokio::test]
async fn a_receipt_that_a_child_had_taken_ends_when_its_effect_is_undone() {
    let undo = || json!({ "undo": { "uses": "echo", "with": {} } });
    let mut parent = Function::begin().await;
    parent.pay_with("own", 1, undo()).await;
    let mut parent = parent.restart().await;
    let mut child = parent.child("sub", json!({}), "all").await;
    assert_eq!(child.pay("moved", 1).await["do"], "kept");
    child.finish().await;
    assert_eq!(parent.pay_with("own", 1, undo()).await["do"], "send");
    parent.task.rewind(json!({ "to": "start", "undo": ["own"] })).await;
    for step in ["own~undo-2", "own~undo-1"] {
        parent.task.run(step, json!({})).await;
    }
    let mut parent = Function::claim(&parent.task).await;
    assert_eq!(parent.pay("again", 1).await["do"], "send");
    parent.finish().await;
}

#[tokio::test]
async fn a_decision_in_a_child_does_not_outlast_the_next_rewind() {
    let mut parent = Function::begin().await;
    parent.pay("own", 1).await;
    let mut parent = parent.restart().await;
    let mut child = parent.child("sub", json!({}), "all").await;
    child.pay("fee", 2).await;
    child.task.answer("own", "fee", "send_also").await;
    child.task.pay("fee", 2).await;
    child.finish().await;
    assert_eq!(parent.pay("own", 1).await["do"], "kept");
    let mut parent = parent.restart().await;
    assert_eq!(parent.pay("fee", 2).await["do"], "kept");
    assert_eq!(parent.pay("renamed", 3).await["do"], "ended");
}

#[tokio::test]
async fn a_fork_tells_apart_the_effects_of_two_generations_with_one_step_id() {
    let mut first = Function::begin().await;
    first.pay("pay", 5).await;
    let mut second = first.restart().await.continue_as_new(json!({})).await;
    second.pay("pay", 6).await;
    second.task.answer("own", "pay", "send_also").await;
    second.task.pay("pay", 6).await;
    let mut fork = Function::claim(&second.task.fork(json!({ "from": "0" })).await).await;
    assert_eq!(fork.pay("pay", 6).await["receipt"], 6);
    assert_eq!(fork.pay("later", 5).await["receipt"], 5);
    fork.finish().await;
}

#[tokio::test]
async fn a_payment_that_moves_out_of_an_unchanged_child_is_reused_once() {
    for is_moved_up in [true, false] {
        let mut parent = Function::begin().await;
        let mut child = parent.child("order", json!({ "n": 1 }), "all").await;
        child.pay("pay", 5).await;
        child.finish().await;
        let mut parent = parent.restart().await;
        parent.child("order", json!({ "n": 1 }), "all").await.finish().await;
        let mut payer = match is_moved_up {
            true => parent,
            false => parent.child("billing", json!({ "n": 2 }), "all").await,
        };
        assert_eq!(payer.pay("moved", 5).await["receipt"], 5);
        assert_eq!(payer.pay("twin", 5).await["do"], "send");
        payer.finish().await;
    }
}

#[tokio::test]
async fn a_payment_that_moves_out_of_a_child_and_changes_is_held_once() {
    let mut parent = Function::begin().await;
    let mut child = parent.child("order", json!({ "n": 1 }), "all").await;
    child.pay("pay", 5).await;
    child.finish().await;
    let mut parent = parent.restart().await;
    parent.child("order", json!({ "n": 1 }), "all").await.finish().await;
    assert_eq!(parent.pay("moved", 6).await["do"], "ended");
    parent.task.answer("own", "moved", "send_also").await;
    assert_eq!(parent.task.pay("moved", 6).await["do"], "send");
    assert_eq!(parent.pay("another", 7).await["do"], "send");
    assert_eq!(parent.pay("original", 5).await["do"], "kept");
}

#[tokio::test]
async fn a_rewind_collects_what_a_replaced_child_was_still_collecting() {
    let mut parent = Function::begin().await;
    let mut child = parent.child("order", json!({}), "all").await;
    child.mark("start").await;
    let mut detached = child.child("notify", json!({}), "none").await;
    detached.pay("pay", 5).await;
    for function in [&child, &parent] {
        function.task.rewind(json!({ "to": "start" })).await;
    }
    assert!(parent.task.claims_nothing().await, "the detached task is still running");
    detached.task.complete(&detached.claim, json!({})).await;
    detached.task.assert_state("cancelled").await;
    let mut parent = Function::claim(&parent.task).await;
    assert_eq!(parent.pay("moved", 5).await["do"], "kept");
    parent.finish().await;
}

#[tokio::test]
async fn a_changed_payment_in_the_plan_of_a_child_task_is_held() {
    let plan = json!({ "steps": [{ "id": "pay", "uses": "echo" }] });
    let mut parent = Function::begin().await;
    for (usd, instruction) in [(5, "send"), (6, "ended")] {
        parent.start_task("settle", json!({ "usd": usd }), "all", plan.clone(), json!({})).await;
        assert_eq!(parent.task.pay("pay", usd).await["do"], instruction);
        parent = parent.restart().await;
    }
}

#[tokio::test]
async fn a_rewound_fork_knows_the_payments_of_a_child_task_that_it_had_kept() {
    let mut source = Function::begin().await;
    let mut child = source.child("settle", json!({}), "all").await;
    child.pay("pay", 5).await;
    child.finish().await;
    source.finish().await;
    let fork = source.task.fork(json!({ "from": "settle" })).await;
    let mut again = Function::claim(&fork).await.restart().await;
    assert_eq!(again.pay("pay", 5).await["do"], "kept");
}

#[tokio::test]
async fn a_decision_in_a_task_that_a_rewind_has_kept_does_not_cover_its_replacement() {
    let mut parent = Function::begin().await;
    parent.pay("own", 5).await;
    let mut parent = parent.restart().await;
    let mut kept = parent.child("settle", json!({}), "all").await;
    parent.task.rewind(json!({ "to": "start", "all_tasks": "keep" })).await;
    let mut parent = Function::claim(&parent.task).await;
    assert_eq!(kept.pay("pay", 6).await["do"], "ended");
    kept.task.answer("own", "pay", "keep").await;
    kept.task.pay("pay", 6).await;
    let mut replacement = parent.child("other", json!({ "n": 2 }), "all").await;
    assert_eq!(replacement.pay("pay", 6).await["do"], "ended");
}

#[tokio::test]
async fn a_rewound_fork_shows_the_request_of_an_effect_that_it_had_kept() {
    let mut source = Function::begin().await;
    source.pay("pay", 5).await;
    source.finish().await;
    let fork = source.task.fork(json!({ "from": "pay" })).await;
    let mut again = Function::claim(&fork).await.restart().await;
    assert_eq!(again.pay("renamed", 6).await["do"], "ended");
    let hold = &again.task.get("steps/renamed").await["hold"];
    assert_eq!(hold["effect"]["earlier_request"], r#"{"usd":5}"#);
}

#[tokio::test]
async fn two_repeats_of_identical_payments_take_one_receipt_each() {
    let mut parent = Function::begin().await;
    let keys = [parent.pay("a", 5).await["key"].take(), parent.pay("b", 5).await["key"].take()];
    let mut parent = parent.restart().await;
    for (id, key) in ["first", "second"].into_iter().zip(keys) {
        let mut child = parent.child(id, json!({ "id": id }), "none").await;
        child.assert_payment_is_reused(5).await;
        assert_eq!(child.task.get("effects").await["effects"][0]["key"], key);
    }
    assert_eq!(parent.pay("third", 5).await["do"], "send", "both receipts are taken");
}

#[tokio::test]
async fn a_changed_payment_is_held_unless_the_call_that_had_paid_is_running_again() {
    for (is_running, input, instruction) in
        [(true, 1, "send"), (true, 3, "ended"), (false, 1, "ended")]
    {
        let mut parent = Function::begin().await;
        let mut order = parent.child("order", json!({ "n": 1 }), "all").await;
        order.pay("pay", 5).await;
        order.finish().await;
        parent.child("billing", json!({ "n": 2 }), "all").await.suspend().await;
        let mut parent = parent.restart().await;
        let order = parent.child("order", json!({ "n": input }), "all").await;
        match is_running {
            true => parent.seen -= 1,
            false => order.finish().await,
        }
        let mut billing = parent.child("billing", json!({ "n": 2 }), "all").await;
        assert_eq!(billing.pay("pay", 6).await["do"], instruction, "{is_running} {input}");
    }
}

#[tokio::test]
async fn a_rerun_does_not_keep_a_receipt_that_its_sender_has_undone() {
    let mut parent = Function::begin().await;
    let mut detached = parent.child("book", json!({}), "none").await;
    detached.pay_with("pay", 5, json!({ "undo": { "uses": "echo", "with": {} } })).await;
    detached.finish().await;
    let mut parent = parent.restart().await;
    assert_eq!(parent.pay("moved", 5).await["do"], "kept");
    detached.task.ok("own", "stop", json!({ "mode": "undo" })).await;
    detached.task.run("pay~undo-1", json!({})).await;
    assert_eq!(parent.task.rewind(json!({ "to": "start" })).await["effects"], json!([]));
    let mut parent = Function::claim(&parent.task).await;
    assert_eq!(parent.pay("moved", 5).await["do"], "send");
    parent.finish().await;
}

#[tokio::test]
async fn a_rewound_fork_sends_again_what_its_source_has_undone_since() {
    let mut source = Function::begin().await;
    source.pay_with("pay", 5, json!({ "undo": { "uses": "echo", "with": {} } })).await;
    source.finish().await;
    let fork = Function::claim(&source.task.fork(json!({ "from": "pay" })).await).await;
    source.task.ok("own", "stop", json!({ "mode": "undo" })).await;
    source.task.run("pay~undo-1", json!({})).await;
    let mut again = fork.restart().await;
    assert_eq!(again.pay("pay", 5).await["do"], "send");
    again.finish().await;
}

#[tokio::test]
async fn the_id_of_an_undone_call_does_not_exempt_another_payment() {
    for (usd, instruction) in [(6, "ended"), (5, "kept"), (7, "ended")] {
        let mut first = Function::begin().await;
        first.pay("pay-1", 5).await;
        first.pay_with("pay-2", 6, json!({ "undo": { "uses": "echo", "with": {} } })).await;
        first.task.rewind(json!({ "to": "start", "undo": ["pay-2"] })).await;
        first.task.run("pay-2~undo-1", json!({})).await;
        let mut again = Function::claim(&first.task).await;
        assert_eq!(again.pay("pay-2", usd).await["do"], instruction, "{usd}");
    }
}

#[tokio::test]
async fn a_fork_collects_a_payment_again_in_the_round_in_which_its_source_had() {
    async fn settle(parent: &mut Function, id: &str, n: u32) -> Value {
        let mut child = parent.child(id, json!({ "n": n }), "all").await;
        let instruction = child.pay("pay", 5).await["do"].take();
        child.finish().await;
        instruction
    }
    let mut source = Function::begin().await;
    settle(&mut source, "settle", 1).await;
    let mut source = source.restart().await;
    source.suspend().await;
    let mut fork = Function::claim(&source.task.fork(json!({ "from": "0" })).await).await;
    fork.mark("start").await;
    assert_eq!(settle(&mut fork, "settle", 1).await, "kept");
    assert_eq!(settle(&mut fork.restart().await, "other", 2).await, "kept");
}

#[tokio::test]
async fn keep_fails_a_step_whose_effect_was_undone_while_it_was_held() {
    let mut parent = Function::begin().await;
    let mut detached = parent.child("book", json!({}), "none").await;
    detached.pay_with("pay", 5, json!({ "undo": { "uses": "echo", "with": {} } })).await;
    detached.finish().await;
    let mut parent = parent.restart().await;
    parent.pay("moved", 6).await;
    detached.task.ok("own", "stop", json!({ "mode": "undo" })).await;
    detached.task.run("pay~undo-1", json!({})).await;
    parent.task.answer("own", "moved", "keep").await;
    let step = parent.task.get("steps/moved").await;
    assert!(step.to_string().contains("has since been undone"), "{step}");
    assert_eq!(step["state"], "failed");
}

#[tokio::test]
async fn a_receipt_that_a_kept_task_takes_after_the_rewind_still_holds_a_changed_payment() {
    let mut parent = Function::begin().await;
    parent.pay("own", 5).await;
    let mut parent = parent.restart().await;
    let mut kept = parent.child("settle", json!({}), "all").await;
    parent.task.rewind(json!({ "to": "start", "all_tasks": "keep" })).await;
    let mut parent = Function::claim(&parent.task).await;
    kept.assert_payment_is_reused(5).await;
    assert_eq!(kept.pay("fee", 1).await["do"], "send");
    parent.assert_payment_is_held(6).await;
}

#[tokio::test]
async fn an_undone_payment_is_sent_again_once_the_others_are_taken() {
    let mut first = Function::begin().await;
    first.pay("pay-1", 5).await;
    first.pay_refundable("pay-2", 6).await;
    first.task.rewind(json!({ "to": "start", "undo": ["pay-2"] })).await;
    first.task.run("pay-2~undo-1", json!({})).await;
    let mut again = Function::claim(&first.task).await;
    assert_eq!(again.pay("pay-1", 5).await["do"], "kept");
    assert_eq!(again.pay("pay-2", 6).await["do"], "send");
}

#[tokio::test]
async fn a_hold_shows_the_same_request_of_a_renamed_handler_before_a_different_one() {
    let mut function = Function::begin().await;
    function.pay("other", 6).await;
    function.pay_with("old", 5, json!({ "uses": "other" })).await;
    let mut function = function.restart().await;
    function.assert_payment_is_held(5).await;
    let why = function.task.get("explain").await["why"].to_string();
    assert!(why.contains("step `old` sent the same request"), "{why}");
}

#[tokio::test]
async fn a_step_that_returns_to_the_request_that_it_sent_is_not_held() {
    let pay = json!({ "id": "pay", "uses": "echo" });
    let task = Scenario::start(json!([pay])).await;
    task.pay("pay", 5).await;
    task.rewind(json!({ "to": "pay" })).await;
    assert_eq!(task.pay("pay", 6).await["do"], "ended");
    task.answer("own", "pay", "keep").await;
    assert_eq!(task.pay("pay", 6).await["do"], "kept");
    task.rewind(json!({ "to": "pay" })).await;
    assert_eq!(task.pay("pay", 5).await["do"], "kept");
}

#[tokio::test]
async fn only_one_of_two_held_calls_can_keep_an_effect() {
    let mut function = Function::begin().await;
    function.pay("old", 5).await;
    let mut function = function.restart().await;
    for (id, usd) in [("a", 6), ("b", 7)] {
        assert_eq!(function.pay(id, usd).await["do"], "ended");
        function.seen -= 1;
    }
    function.task.answer("own", "a", "keep").await;
    let refused = function.task.try_answer("own", "b", json!({ "answer": "keep" })).await.json();
    assert!(refused.to_string().contains("/a` has since taken effect"), "{refused}");
    let answers = function.task.get("explain").await["why"]["holds"][0]["answers"].to_string();
    assert!(answers.contains(r#""send_also""#) && !answers.contains(r#""keep""#), "{answers}");
}
