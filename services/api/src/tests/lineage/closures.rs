//! A tool's context is part of its request. A closure has no stored request, so it is held wherever
//! one would be compared.

use serde_json::{Value, json};

use super::failed_calls::idempotent;
use super::turns::timeout;
use super::{Function, call, with};

fn closure() -> Value {
    json!({ "kind": "inline" })
}

/// A tool that counts its calls in its context.
fn tool(calls: u32) -> Value {
    json!({ "kind": "inline", "covers": { "context": { "calls": calls } } })
}

impl Function {
    /// Makes an inline call, and returns its claim if it starts.
    async fn inline(&mut self, id: &str, usd: u32, step: Value, kind: Value) -> Option<Value> {
        self.call(id, json!({ "usd": usd }), with(step, json!({ "uses": "pay" })), kind).await;
        self.start_call(id).await
    }

    async fn start_call(&self, id: &str) -> Option<Value> {
        let request = json!({ "start": [id] });
        self.task.report(&self.claim, "sync", request).await["claims"].get(0).cloned()
    }

    /// Runs an idempotent inline call, and returns its key.
    async fn run_inline(&mut self, id: &str, usd: u32, kind: Value, outcome: Value) -> Value {
        let claim = self.inline(id, usd, idempotent(), kind).await.expect("it is not held");
        self.task.complete(&claim, outcome).await;
        claim["effect"]["key"].clone()
    }

    async fn assert_inline_is_held(&mut self, id: &str, kind: Value) {
        assert_eq!(self.inline(id, 5, idempotent(), kind).await, None);
        assert_eq!(self.task.status(id).await, "effect_changed");
    }

    /// Runs a claimed call as the SDKs run a declared irreversible effect.
    async fn send_declared(&self, claim: &Value) -> Value {
        let (task, intent) = (&self.task, json!({ "class": "irreversible" }));
        let instruction = task.report(claim, "effects/main.handler", intent).await["do"].take();
        if instruction == "send" {
            task.report(claim, "effects/main.handler/receipt", json!({ "receipt": "paid" })).await;
        }
        if instruction != "ended" {
            task.complete(claim, json!({})).await;
        }
        instruction
    }

    async fn pay_inline(&mut self, id: &str, kind: Value) -> Value {
        let claim = self.inline(id, 5, json!({ "effect": "irreversible" }), kind).await;
        match claim {
            Some(claim) => self.send_declared(&claim).await,
            None => json!("ended"),
        }
    }
}

#[tokio::test]
async fn the_retry_of_a_closure_or_of_a_tool_with_another_context_is_held() {
    for (first, second) in [(tool(0), tool(2)), (closure(), closure())] {
        for (is_next_turn, answer) in
            [(false, "keep"), (false, "send_also"), (true, "keep"), (true, "send_also")]
        {
            let mut turn = Function::first_turn().await;
            let key = turn.run_inline("a", 5, first.clone(), timeout()).await;
            if is_next_turn {
                turn.finish().await;
                turn = Function::turn(&turn.task).await;
            }
            turn.assert_inline_is_held("b", second.clone()).await;
            assert_eq!(turn.task.get("steps/b").await["hold"]["effect"]["key"], key);
            turn.task.answer("own", "b", answer).await;
            let claim = turn.start_call("b").await.expect("an operator has decided");
            assert_eq!(claim["effect"]["key"] == key, answer == "keep");
            turn.task.complete(&claim, json!({})).await;
            assert_ne!(turn.run_inline("c", 5, second.clone(), json!({})).await, key);
            turn.finish().await;
        }
    }
}

#[tokio::test]
async fn another_context_is_also_held_after_an_operator_has_confirmed_the_call() {
    for (is_next_turn, is_held_first) in
        [(false, false), (false, true), (true, false), (true, true)]
    {
        let mut turn = Function::first_turn().await;
        let first = turn.task.clone();
        let happened = json!({ "answer": "happened", "receipt": "credited" });
        turn.run_inline("a", 5, tool(0), timeout()).await;
        if !is_held_first {
            first.ok("own", "steps/a/answers", happened.clone()).await;
        }
        if is_next_turn {
            turn.finish().await;
            turn = Function::turn(&first).await;
        }
        turn.run_inline("other", 6, tool(1), json!({})).await;
        turn.assert_inline_is_held("b", tool(2)).await;
        if is_held_first {
            first.ok("own", "steps/a/answers", happened).await;
        }
        turn.task.answer("own", "b", "keep").await;
        assert_eq!(turn.task.get("steps/b").await["output"], "credited");
        turn.run_inline("c", 5, tool(3), json!({})).await;
        turn.finish().await;
    }
}

#[tokio::test]
async fn a_rewound_tool_reuses_its_receipt_only_with_the_same_context() {
    let mut function = Function::begin().await;
    assert_eq!(function.pay_inline("pay", tool(10)).await, "send");
    let mut function = function.restart().await;
    assert_eq!(function.pay_inline("pay", tool(10)).await, "kept");
    let mut function = function.restart().await;
    assert_eq!(function.pay_inline("pay", tool(25)).await, "ended");
    let hold = function.task.get("steps/pay").await["hold"]["message"].to_string();
    assert!(hold.contains(r#"calls\":10"#) && hold.contains(r#"calls\":25"#), "{hold}");
}

#[tokio::test]
async fn a_rewound_closure_is_held_each_time() {
    for (ids, answer, instruction) in [
        (["pay", "pay"], "keep", "kept"),
        (["moved", "pay"], "keep", "kept"),
        (["pay", "pay"], "send_also", "send"),
    ] {
        let mut function = Function::begin().await;
        assert_eq!(function.pay_inline("pay", closure()).await, "send");
        for id in ids {
            function = function.restart().await;
            assert_eq!(function.pay_inline(id, closure()).await, "ended", "{id} {answer}");
            let hold = function.task.get(&format!("steps/{id}")).await["hold"].to_string();
            assert!(hold.contains("A closure has no stored request"), "{hold}");
            function.task.answer("own", id, answer).await;
            let claim = function.start_call(id).await.expect("an operator has decided");
            assert_eq!(function.send_declared(&claim).await, instruction, "{id} {answer}");
        }
        function.finish().await;
    }
}

#[tokio::test]
async fn a_rewound_idempotent_closure_is_not_resent_under_its_key() {
    let mut function = Function::begin().await;
    function.run_inline("a", 5, closure(), json!({ "output": "credited" })).await;
    let mut function = function.restart().await;
    function.assert_inline_is_held("a", closure()).await;
    function.task.answer("own", "a", "keep").await;
    assert_eq!(function.task.get("steps/a").await["output"], "credited");
    function.finish().await;
}

#[tokio::test]
async fn a_closure_waits_for_an_abandoned_one_with_its_name() {
    let mut function = Function::begin().await;
    function.inline("first", 5, idempotent(), closure()).await.unwrap();
    function.abandon("first").await;
    let mut again = with(call("again", 1, json!({ "usd": 5 })), closure());
    again["step"] = with(again["step"].take(), idempotent());
    again["step"]["uses"] = json!("pay");
    function.task.make(&function.claim, again).await;
    assert_eq!(function.start_call("again").await, None);
    let hold = function.task.get("steps/again").await["hold"]["message"].to_string();
    assert!(hold.contains("/first` to end"), "{hold}");
}

#[tokio::test]
async fn a_decision_about_a_rewound_closure_covers_its_later_calls() {
    for answer in ["keep", "send_also"] {
        let mut function = Function::begin().await;
        function.pay_inline("pay", closure()).await;
        let mut function = function.restart().await;
        assert_eq!(function.pay_inline("pay", closure()).await, "ended");
        function.task.answer("own", "pay", answer).await;
        function.send_declared(&function.start_call("pay").await.unwrap()).await;
        assert_eq!(function.pay_inline("next", closure()).await, "send", "{answer}");
        function.finish().await;
    }
}
