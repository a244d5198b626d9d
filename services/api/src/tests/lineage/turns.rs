//! The side effects that a stopped or failed turn leaves to the later turns of its conversation.

use serde_json::{Value, json};

use super::{Function, Scenario, call, with};
use crate::tests::scenario::step;

impl Function {
    pub(super) async fn first_turn() -> Self {
        let scenario = Scenario::start(json!([step("a", &[])])).await;
        scenario.run("a", json!({})).await;
        Self::turn(&scenario).await
    }

    /// Sends a message, and runs its turn until that has read the state.
    pub(super) async fn turn(any: &Scenario) -> Self {
        let options =
            json!({ "conversation": {}, "wait_for_handlers": true, "on_failure": "fail" });
        let message = json!({ "message": 1, "options": options });
        any.ok("own", "/v1/conversations/other/messages?key=k", message).await;
        Self::next_turn(any).await
    }

    /// Runs the turn of a stored message until it has read the state.
    pub(super) async fn next_turn(any: &Scenario) -> Self {
        let mut turn = Self::claim(any).await;
        let state = with(call("state", 0, Value::Null), json!({ "kind": "state" }));
        let request = json!({ "cleanup": [], "calls": [state] });
        turn.task.report(&turn.claim, "sync", request).await;
        turn.seen = 1;
        turn
    }

    /// Records the intent of a payment, and returns its claim.
    async fn begin_payment(&mut self, usd: u32) -> Value {
        self.call("pay", json!({ "usd": usd }), json!({}), json!({})).await;
        self.await_last().await;
        let claim = self.task.claim("pay").await;
        let intent = json!({ "class": "irreversible", "request": { "usd": usd },
            "window_ms": 1, "request_timeout_ms": 1 });
        assert_eq!(self.task.report(&claim, "effects/pay", intent).await["do"], "send");
        claim
    }

    pub(super) async fn leave_payment_uncertain(&mut self, usd: u32) {
        let claim = self.begin_payment(usd).await;
        self.task.complete(&claim, timeout()).await;
        assert_eq!(self.task.status("pay").await, "uncertain_effect");
    }

    pub(super) async fn stop_turn(&self, number: u64) {
        let stop = json!({ "turn": number });
        self.task.ok("own", "/v1/conversations/other/stop?key=k", stop).await;
    }

    pub(super) async fn clean_up(&self, state: &str) {
        self.task.idle().await;
        let claim = self.task.claim("main~cleanup-1").await;
        self.save_state(&claim, "main~cleanup-1.save").await;
        self.task.complete(&claim, json!({})).await;
        self.task.assert_state(state).await;
    }

    /// Saves the state `["saved"]` in an attempt of the function or of its cleanup step.
    pub(super) async fn save_state(&self, claim: &Value, id: &str) {
        let journal = format!("steps/{}/journal", claim["step"].as_str().unwrap());
        let seen = self.task.get(&journal).await["length"].as_u64().unwrap() as usize;
        let save = with(call(id, seen, json!({ "value": ["saved"] })), json!({ "kind": "save" }));
        let request = json!({ "from": seen, "cleanup": [], "calls": [save] });
        self.task.report(claim, "sync", request).await;
    }

    /// Expects a payment to take the receipt of an earlier one.
    pub(super) async fn assert_payment_is_reused(&mut self, usd: u32) {
        let told = self.pay("pay", usd).await;
        assert_eq!([&told["do"], &told["receipt"]], [&json!("kept"), &json!(usd)]);
    }

    pub(super) async fn assert_payment_is_held(&mut self, usd: u32) {
        assert_eq!(self.pay("pay", usd).await["do"], "ended");
        assert_eq!(self.task.status("pay").await, "effect_changed");
    }
}

pub(super) fn timeout() -> Value {
    json!({ "status": "failed", "class": "timeout", "message": "no response" })
}

pub(super) fn failure() -> Value {
    json!({ "status": "failed", "class": "permanent", "message": "uncaught" })
}

/// Returns a turn that was stopped with an uncertain payment of 5.
async fn stopped_turn() -> Function {
    let mut turn = Function::first_turn().await;
    turn.leave_payment_uncertain(5).await;
    turn.stop_turn(1).await;
    turn.clean_up("cancelled").await;
    turn
}

#[tokio::test]
async fn an_uncertain_payment_holds_an_identical_one_until_a_decision() {
    for (answer, instruction) in [("keep", "kept"), ("send_also", "send")] {
        let stopped = stopped_turn().await;
        Function::turn(&stopped.task).await.finish().await;
        let mut third = Function::turn(&stopped.task).await;
        assert_eq!(third.pay("other", 6).await["do"], "send");
        third.assert_payment_is_held(5).await;
        let hold = third.task.get("steps/pay").await["hold"]["message"].to_string();
        assert!(hold.contains(&format!("`{}/pay` may have sent", stopped.task.task)), "{hold}");
        third.task.answer("own", "pay", answer).await;
        assert_eq!(third.task.pay("pay", 5).await["do"], instruction);
        third.finish().await;
        assert_eq!(Function::turn(&stopped.task).await.pay("pay", 5).await["do"], "send");
    }
}

#[tokio::test]
async fn a_repeat_gets_the_receipt_that_an_operator_gave_to_the_stopped_turn() {
    for is_held_first in [true, false] {
        let stopped = stopped_turn().await;
        let mut second = Function::turn(&stopped.task).await;
        if is_held_first {
            second.assert_payment_is_held(5).await;
        }
        let answer = json!({ "answer": "happened", "receipt": "re_1" });
        stopped.task.ok("own", "steps/pay/answers", answer).await;
        let told = if is_held_first {
            second.task.answer("own", "pay", "keep").await;
            second.task.pay("pay", 5).await
        } else {
            second.pay("pay", 5).await
        };
        assert_eq!(told["receipt"], "re_1");
        second.finish().await;
    }
}

#[tokio::test]
async fn keep_is_refused_once_the_payment_is_known_not_to_have_happened() {
    let stopped = stopped_turn().await;
    let mut second = Function::turn(&stopped.task).await;
    second.assert_payment_is_held(5).await;
    super::uncertain::rule_out(&stopped.task).await;
    let why = second.task.get("explain").await["why"]["text"].to_string();
    assert!(why.contains("did not happen") && !why.contains("may have been sent"), "{why}");
    let refusal = second.task.try_answer("own", "pay", json!({ "answer": "keep" })).await.json();
    assert!(refusal["detail"].to_string().contains("did not happen"), "{refusal}");
    second.task.answer("own", "pay", "send_also").await;
    assert_eq!(second.task.pay("pay", 5).await["do"], "send");
}

#[tokio::test]
async fn stopping_the_held_turn_does_not_release_the_payment() {
    let mut second = Function::turn(&stopped_turn().await.task).await;
    second.assert_payment_is_held(5).await;
    second.stop_turn(2).await;
    second.end_attempt().await;
    second.clean_up("cancelled").await;
    Function::turn(&second.task).await.assert_payment_is_held(5).await;
}

#[tokio::test]
async fn an_uncertain_payment_holds_that_of_a_later_child_task() {
    let mut second = Function::turn(&stopped_turn().await.task).await;
    second.child("agent", json!({}), "all").await.assert_payment_is_held(5).await;
}

#[tokio::test]
async fn a_receipt_that_a_cancellation_withholds_from_the_code_goes_to_its_repeat() {
    let mut first = Function::first_turn().await;
    let claim = first.begin_payment(5).await;
    first.task.report(&claim, "effects/pay/receipt", json!({ "receipt": 5 })).await;
    first.task.ok("own", "stop", json!({})).await;
    first.task.complete(&claim, json!({})).await;
    first.clean_up("cancelled").await;
    let mut second = Function::turn(&first.task).await;
    second.assert_payment_is_reused(5).await;
}

#[tokio::test]
async fn the_payment_of_an_unfinished_child_task_is_reused() {
    let mut first = Function::first_turn().await;
    let mut child = first.child("agent", json!({}), "all").await;
    first.await_last().await;
    child.pay("pay", 5).await;
    child.suspend().await;
    first.stop_turn(1).await;
    first.clean_up("cancelled").await;
    let mut second = Function::turn(&first.task).await;
    second.child("agent", json!({}), "all").await.assert_payment_is_reused(5).await;
}

#[tokio::test]
async fn a_later_turn_can_start_a_child_task_that_was_cancelled() {
    let mut first = Function::first_turn().await;
    let mut child = first.child("agent", json!({}), "all").await;
    child.suspend().await;
    child.task.ok("own", "stop", json!({})).await;
    child.task.assert_state("cancelled").await;
    first.task.complete(&first.claim, failure()).await;
    first.clean_up("failed").await;
    Function::turn(&first.task).await.child("agent", json!({}), "all").await.finish().await;
}

#[tokio::test]
async fn a_payment_that_finishes_during_a_stop_is_reused_only_by_an_identical_one() {
    let mut first = Function::first_turn().await;
    let claim = first.begin_payment(5).await;
    first.stop_turn(1).await;
    first.task.report(&claim, "effects/pay/receipt", json!({ "receipt": 5 })).await;
    first.task.complete(&claim, json!({})).await;
    first.clean_up("cancelled").await;
    let mut second = Function::turn(&first.task).await;
    assert_eq!(second.pay("other", 6).await["do"], "send");
    second.assert_payment_is_reused(5).await;
}

#[tokio::test]
async fn a_rewound_turn_is_held_before_it_changes_the_payment_of_a_later_one() {
    let mut first = Function::first_turn().await;
    first.mark("start").await;
    first.finish().await;
    let mut second = Function::turn(&first.task).await;
    assert_eq!(second.pay("pay", 5).await["do"], "send");
    second.finish().await;
    first.restart().await.assert_payment_is_held(6).await;
}

#[tokio::test]
async fn a_rewind_lets_the_payment_of_a_later_turn_finish() {
    let mut first = Function::first_turn().await;
    first.mark("start").await;
    first.finish().await;
    let mut second = Function::turn(&first.task).await;
    let claim = second.begin_payment(5).await;
    first.task.rewind(json!({ "to": "start" })).await;
    second.task.assert_state("cancelling").await;
    assert_eq!(second.task.report(&claim, "heartbeat", json!({})).await["stop"], false);
    second.task.report(&claim, "effects/pay/receipt", json!({ "receipt": 5 })).await;
    second.task.complete(&claim, json!({})).await;
    assert_eq!(second.task.status("pay").await, "succeeded");
}

#[tokio::test]
async fn a_tool_that_has_kept_an_uncertain_payment_makes_it_part_of_the_live_run() {
    let mut first = Function::first_turn().await;
    let intent = json!({ "class": "irreversible", "request": { "usd": 5 } });
    let tool = json!({ "uses": "other" });
    first.call("pay", json!({ "usd": 5 }), tool.clone(), json!({})).await;
    first.await_last().await;
    let claim = first.task.claim("pay").await;
    first.task.report(&claim, "effects/pay", intent.clone()).await;
    first.task.complete(&claim, timeout()).await;
    first.stop_turn(1).await;
    first.clean_up("cancelled").await;
    let mut second = Function::turn(&first.task).await;
    second.call("tool", json!({ "usd": 5 }), tool.clone(), json!({ "kind": "inline" })).await;
    for instruction in ["ended", "kept"] {
        let synced = second.task.report(&second.claim, "sync", json!({ "start": ["tool"] })).await;
        let claim = &synced["claims"][0];
        assert_eq!(
            second.task.report(claim, "effects/pay", intent.clone()).await["do"],
            instruction
        );
        if instruction == "ended" {
            second.task.answer("own", "tool", "keep").await;
        } else {
            second.task.complete(claim, json!({})).await;
        }
    }
    assert_eq!(second.pay_with("pay", 5, tool).await["do"], "send");
}

#[tokio::test]
async fn the_inbox_lists_an_uncertain_payment_after_its_task_has_ended() {
    let task = stopped_turn().await.task;
    let read = async |who, path| task.send(who, "GET", path, Value::Null).await.json();
    let inbox = read("own", "/v1/inbox").await;
    let [item] = &inbox["items"].as_array().unwrap()[..] else { panic!("{inbox}") };
    let hold = &item["hold"];
    assert_eq!(json!([item["task"], hold["step"]]), json!([task.task, "pay"]));
    assert_eq!((&hold["reason"], hold.get("digest")), (&json!("uncertain_effect"), None));
    let answers = hold["answers"].as_array().unwrap().iter().map(|it| &it["answer"]);
    assert_eq!(json!(Vec::from_iter(answers)), json!(["happened", "not_happened"]));
    assert_eq!(read("own", "/v1/inbox?waiting=approval").await["items"], json!([]));
    assert_eq!(read("own", "/v1/tasks?waiting=uncertain_effect").await["tasks"], json!([]));

    task.ok("own", "steps/pay/answers", json!({ "answer": "happened", "receipt": 5 })).await;
    assert_eq!(read("own", "/v1/inbox").await["items"], json!([]));
    task.assert_state("cancelled").await;
}

#[tokio::test]
async fn not_happened_names_no_waiting_time_once_the_handler_has_raised() {
    let mut function = Function::begin().await;
    function.call("pay", json!({}), json!({}), json!({})).await;
    let claim = function.task.claim("pay").await;
    function.task.report(&claim, "effects/pay", json!({ "class": "irreversible" })).await;
    let raised = json!({ "outcome": failure(), "error": { "type": "ConnectError" } });
    function.task.report(&claim, "complete", raised).await;
    let listed = function.task.get("effects").await;
    let answer = &listed["effects"][0]["answers"][1];
    assert_eq!(answer["answer"], "not_happened");
    assert!(!answer["effect"].to_string().contains("accepted after"), "{answer}");
    function.task.answer("own", "pay", "not_happened").await;
}

#[tokio::test]
async fn a_turn_above_the_budget_is_told_what_its_conversation_has_spent() {
    let any = Scenario::start(json!([step("a", &[])])).await;
    any.run("a", json!({})).await;
    let options = json!({ "conversation": { "budget": { "usd": 3 } }, "wait_for_handlers": true });
    let message = json!({ "message": 1, "options": options });
    any.ok("own", "/v1/conversations/other/messages?key=k", message).await;
    let mut turn = Function::next_turn(&any).await;
    assert!(turn.spend("first", 2.0).await);
    assert!(!turn.spend("second", 2.0).await);
    let explanation = turn.task.get("explain").await.to_string();
    assert!(explanation.contains("its conversation, which has spent 2 of 3"), "{explanation}");
}
