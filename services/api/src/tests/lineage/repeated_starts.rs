//! A turn or child task starts a detached task and does not return, so the code starts it again.
//! Whichever of the two reaches a payment first sends it.

use serde_json::{Value, json};
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::{Command, TimerKind};

use super::Function;

use super::turns::timeout;

impl Function {
    pub(super) async fn detach(&mut self) -> Self {
        let main = json!({ "id": "main", "uses": "other", "function": true, "on_failure": "fail" });
        let plan = json!({ "steps": [main] });
        self.start_task("refund", json!({ "order": 1 }), "none", plan, json!({})).await;
        Self::claim(&self.task).await
    }

    async fn retry(&self) -> Self {
        self.task.rewind(json!({ "to": "main" })).await;
        Self::claim(&self.task).await
    }

    /// Stops a turn, and returns the next one.
    async fn interrupt(&mut self, number: u64) -> Self {
        self.suspend().await;
        self.stop_turn(number).await;
        self.clean_up("cancelled").await;
        Self::turn(&self.task).await
    }

    /// Fires the timer of a waiting call as soon as it is due.
    pub(super) async fn recheck(&self, id: &str) {
        assert_eq!(self.task.status(id).await, "cancelled_call");
        let (task, step) = (self.task.id(), StepId::new(id).ok());
        let fire = Command::FireTimer { step, kind: TimerKind::Hold, why: None };
        let engine = self.task.world.api.engine();
        while !engine
            .execute(&task, fire.clone(), Principal::system(), vec![])
            .await
            .unwrap()
            .changed
        {
            engine.clock().sleep(std::time::Duration::from_millis(50)).await;
        }
    }

    /// Records the intent of a payment of 5, and returns its claim.
    pub(super) async fn start_payment(&mut self) -> Value {
        self.call("pay", json!({ "usd": 5 }), json!({}), json!({})).await;
        let claim = self.task.claim("pay").await;
        let intent = json!({ "class": "irreversible", "request": { "usd": 5 } });
        assert_eq!(self.task.report(&claim, "effects/pay", intent).await["do"], "send");
        claim
    }

    pub(super) async fn finish_payment(&self, claim: &Value) {
        self.task.report(claim, "effects/pay/receipt", json!({ "receipt": 5 })).await;
        self.task.complete(claim, json!({})).await;
    }

    /// Expects a payment to wait while `first` sends it, and then to take its receipt.
    pub(super) async fn assert_payment_follows(&mut self, first: &mut Self) {
        let claim = first.start_payment().await;
        assert_eq!(self.pay("pay", 5).await["do"], "ended");
        let explanation = self.task.get("explain").await.to_string();
        assert!(explanation.contains(&first.task.task), "{explanation}");
        first.finish_payment(&claim).await;
        self.recheck("pay").await;
        assert_eq!(self.task.pay("pay", 5).await["receipt"], 5);
    }

    async fn pay_and_finish(&mut self) {
        assert_eq!(self.pay("pay", 5).await["do"], "send");
        self.finish().await;
    }
}

/// Returns a detached task that has yet to pay, and the turn after the stopped one that started it.
pub(super) async fn abandoned_task() -> (Function, Function) {
    let mut first = Function::first_turn().await;
    let earlier = first.detach().await;
    (earlier, first.interrupt(1).await)
}

#[tokio::test]
async fn the_second_task_waits_for_the_first_and_does_not_repeat_its_payment() {
    for is_saved in [true, false] {
        let mut first = Function::first_turn().await;
        let mut earlier = first.detach().await;
        let mut second = if is_saved {
            first.interrupt(1).await
        } else {
            first.stop_without_saving(1).await;
            Function::turn(&first.task).await
        };
        let mut again = second.detach().await;
        second.finish().await;
        again.assert_payment_follows(&mut earlier).await;
        earlier.finish().await;
        again.finish().await;
        Function::turn(&first.task).await.detach().await.pay_and_finish().await;
    }
}

#[tokio::test]
async fn a_payment_before_the_second_start_is_reused_once() {
    for is_before_next_turn in [true, false] {
        let mut first = Function::first_turn().await;
        let mut earlier = first.detach().await.continue_as_new(json!({})).await;
        if is_before_next_turn {
            earlier.pay_and_finish().await;
        }
        let mut second = first.interrupt(1).await;
        if !is_before_next_turn {
            earlier.pay_and_finish().await;
        }
        let mut again = second.detach().await;
        again.assert_payment_is_reused(5).await;
        assert_eq!(again.pay("more", 5).await["do"], "send");
        assert_eq!(second.pay("more", 5).await["do"], "send");
    }
}

#[tokio::test]
async fn a_child_task_takes_the_payment_that_an_identical_one_has_not() {
    let (mut earlier, mut second) = abandoned_task().await;
    second.child("refund", json!({ "order": 1 }), "all").await.finish().await;
    let mut again = second.child("again", json!({ "order": 1 }), "all").await;
    again.assert_payment_follows(&mut earlier).await;
}

#[tokio::test]
async fn other_tasks_and_steps_without_effects_do_not_wait() {
    let (_earlier, mut second) = abandoned_task().await;
    second.child("other", json!({ "order": 2 }), "none").await.pay_and_finish().await;
    let mut again = second.detach().await;
    assert!(again.spend("look", 0.0).await);
    again.finish().await;
}

#[tokio::test]
async fn the_second_task_pays_if_the_first_has_not() {
    let (mut earlier, mut second) = abandoned_task().await;
    let mut again = second.detach().await;
    earlier.assert_payment_follows(&mut again).await;
}

#[tokio::test]
async fn the_second_task_takes_the_key_of_a_failed_call() {
    let (mut earlier, mut second) = abandoned_task().await;
    let mut again = second.detach().await;
    let claim = earlier.begin_credit("credit", json!({})).await;
    again.assert_retry_waits().await;
    earlier.task.complete(&claim, timeout()).await;
    earlier.finish().await;
    again.recheck("again").await;
    assert_eq!(again.task.run("again", json!({})).await["effect"]["key"], claim["effect"]["key"]);
}

#[tokio::test]
async fn the_child_task_of_its_successor_waits_too() {
    let (mut earlier, mut second) = abandoned_task().await;
    let mut again = second.detach().await.continue_as_new(json!({})).await;
    again.child("payer", json!({}), "all").await.assert_payment_follows(&mut earlier).await;
}

#[tokio::test]
async fn a_third_task_waits_for_the_first_although_the_second_has_ended() {
    let (mut earlier, mut second) = abandoned_task().await;
    second.detach().await.finish().await;
    let mut third = second.interrupt(2).await.detach().await;
    third.assert_payment_follows(&mut earlier).await;
}

#[tokio::test]
async fn the_replacement_of_the_second_task_waits_too() {
    let (mut earlier, mut second) = abandoned_task().await;
    second.mark("start").await;
    second.detach().await.finish().await;
    second.finish().await;
    let mut replacement = second.restart().await.detach().await;
    replacement.assert_payment_follows(&mut earlier).await;
}

#[tokio::test]
async fn the_retry_of_a_failed_child_task_does_not_repeat_its_detached_payment() {
    let mut parent = Function::begin().await;
    let mut first = parent.agent("first").await;
    let mut earlier = first.detach().await;
    first.fail().await;
    let mut again = parent.agent("second").await.detach().await;
    again.assert_payment_follows(&mut earlier).await;
}

#[tokio::test]
async fn a_direct_call_reuses_the_late_payment_of_an_abandoned_task_once() {
    for has_ended in [true, false] {
        let (mut earlier, mut second) = abandoned_task().await;
        let mut earlier = earlier.continue_as_new(json!({})).await;
        assert_eq!(earlier.pay("pay", 5).await["do"], "send");
        if has_ended {
            earlier.finish().await;
        }
        assert_eq!(second.pay("other", 6).await["do"], "send");
        second.assert_payment_is_reused(5).await;
        second.finish().await;
        Function::turn(&second.task).await.pay_and_finish().await;
    }
}

#[tokio::test]
async fn an_abandoned_task_reuses_the_payment_of_a_direct_call() {
    for is_in_child in [true, false] {
        let (mut earlier, mut second) = abandoned_task().await;
        if is_in_child {
            earlier = earlier.agent("payer").await;
        }
        second.agent("direct").await.pay_and_finish().await;
        assert_eq!(earlier.pay("other", 6).await["do"], "send");
        earlier.assert_payment_is_reused(5).await;
        assert_eq!(earlier.pay("more", 5).await["do"], "send");
    }
}

#[tokio::test]
async fn idempotent_calls_are_reused_in_both_directions() {
    for is_direct_first in [true, false] {
        let (mut first, mut second) = abandoned_task().await;
        if is_direct_first {
            std::mem::swap(&mut first, &mut second);
        }
        first.credit_succeeds("credit", 5).await;
        second.reuse_credit().await;
    }
}

#[tokio::test]
async fn a_call_waits_while_the_identical_one_is_still_running() {
    for is_direct_first in [true, false] {
        let (mut first, mut second) = abandoned_task().await;
        if is_direct_first {
            std::mem::swap(&mut first, &mut second);
        }
        let claim = first.begin_credit("credit", json!({})).await;
        second.assert_retry_waits().await;
        first.task.complete(&claim, timeout()).await;
        second.recheck("again").await;
        assert_eq!(second.task.claim("again").await["effect"]["key"], claim["effect"]["key"]);
    }
}

#[tokio::test]
async fn the_rerun_of_the_failed_first_task_does_not_repeat_the_payment_of_the_second() {
    for is_rewound in [true, false] {
        let (mut earlier, mut second) = abandoned_task().await;
        earlier.mark("start").await;
        earlier.fail().await;
        let mut again = second.detach().await;
        again.child("payer", json!({}), "all").await.pay_and_finish().await;
        let mut rerun = if is_rewound { earlier.restart().await } else { earlier.retry().await };
        rerun.assert_payment_is_reused(5).await;
    }
}

#[tokio::test]
async fn the_second_task_does_not_repeat_the_payment_of_the_retried_first() {
    let (earlier, mut second) = abandoned_task().await;
    earlier.fail().await;
    let mut again = second.detach().await;
    assert_eq!(again.pay("other", 6).await["do"], "send");
    earlier.retry().await.pay_and_finish().await;
    again.assert_payment_is_reused(5).await;
}

#[tokio::test]
async fn an_abandoned_task_that_starts_itself_again_does_not_wait_for_itself() {
    let mut parent = Function::begin().await;
    parent.credit_fails("credit", 1).await;
    let mut first = parent.agent("first").await;
    let mut earlier = first.detach().await;
    first.fail().await;
    assert_eq!(earlier.pay("pay", 5).await["do"], "send");
    assert_eq!(earlier.pay("more", 5).await["do"], "send");
    let mut again = earlier.detach().await;
    assert_eq!(again.pay("pay", 5).await["do"], "send");
}

#[tokio::test]
async fn a_fallback_repeats_none_of_many_detached_payments() {
    const PAYMENTS: u32 = 20;
    for are_identical in [false, true] {
        let amounts = (1..=PAYMENTS).map(|number| (number, if are_identical { 5 } else { number }));
        let mut parent = Function::begin().await;
        let mut keys = Vec::new();
        for (id, instruction) in [("first", "send"), ("fallback", "kept")] {
            let mut agent = parent.agent(id).await;
            for (number, usd) in amounts.clone() {
                let mut payer = agent.child(&format!("payer-{number}"), json!({}), "none").await;
                assert_eq!(payer.pay("pay", usd).await["do"], instruction, "{number}");
                keys.push(payer.task.get("effects").await["effects"][0]["key"].take());
                payer.finish().await;
            }
            match id {
                "first" => agent.fail().await,
                _ => agent.finish().await,
            }
        }
        let (sent, reused) = keys.split_at(PAYMENTS as usize);
        assert_eq!(sent, reused);
        assert_eq!(parent.pay("more", 5).await["do"], "send");
        parent.finish().await;
    }
}
