//! A turn or child task starts a detached task and does not return, so the code starts it again.

use serde_json::json;
use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::{Command, TimerKind};

use super::Function;
use super::failed_calls::idempotent;
use super::turns::timeout;

impl Function {
    async fn detach(&mut self) -> Self {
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

    /// Lets up to two checks pass for a waiting call, and returns its status.
    async fn recheck(&self, id: &str) -> String {
        let mut checks = 0;
        while checks < 2 && self.task.status(id).await == "cancelled_call" {
            let (task, step) = (self.task.id(), StepId::new(id).ok());
            let fire = Command::FireTimer { step, kind: TimerKind::Hold, why: None };
            let engine = self.task.world.api.engine();
            let fired = engine.execute(&task, fire, Principal::system(), Vec::new()).await;
            checks += u32::from(fired.unwrap().changed);
            self.task.idle().await;
        }
        self.task.status(id).await
    }

    async fn assert_payment_waits(&mut self) {
        assert_eq!(self.pay("pay", 5).await["do"], "ended");
        assert_eq!(self.recheck("pay").await, "cancelled_call");
    }

    async fn pay_and_finish(&mut self) {
        assert_eq!(self.pay("pay", 5).await["do"], "send");
        self.finish().await;
    }

    /// Expects the waiting payment to need a decision now, and keeps the earlier receipt.
    async fn keep_payment(&self) {
        self.recheck("pay").await;
        assert_eq!(self.task.pay("pay", 5).await["do"], "ended");
        assert_eq!(self.task.status("pay").await, "effect_changed");
        self.keep_receipt().await;
    }

    async fn repeat_and_keep_payment(&mut self) {
        self.assert_payment_is_held(5).await;
        self.keep_receipt().await;
    }

    pub(super) async fn keep_receipt(&self) {
        self.task.answer("own", "pay", "keep").await;
        assert_eq!(self.task.pay("pay", 5).await["receipt"], 5);
    }
}

/// Returns a detached task that has yet to pay, and the turn after the stopped one that started it.
pub(super) async fn forgotten_task() -> (Function, Function) {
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
        again.assert_payment_waits().await;
        let explanation = again.task.get("explain").await.to_string();
        assert!(explanation.contains(earlier.task.id().as_str()), "{explanation}");
        second.finish().await;
        earlier.pay_and_finish().await;
        again.keep_payment().await;
        again.finish().await;
        Function::turn(&first.task).await.detach().await.pay_and_finish().await;
    }
}

#[tokio::test]
async fn a_payment_before_the_second_start_is_held_once() {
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
        assert_eq!(again.pay("pay", 5).await["do"], "ended");
        again.keep_payment().await;
        assert_eq!(again.pay("more", 5).await["do"], "send");
        assert_eq!(second.pay("more", 5).await["do"], "send");
    }
}

#[tokio::test]
async fn an_identical_child_task_waits_each_time_that_it_is_called() {
    let (mut earlier, mut second) = forgotten_task().await;
    second.child("refund", json!({ "order": 1 }), "all").await.finish().await;
    let mut again = second.child("again", json!({ "order": 1 }), "all").await;
    again.assert_payment_waits().await;
    earlier.pay_and_finish().await;
    again.keep_payment().await;
}

#[tokio::test]
async fn other_tasks_and_steps_without_effects_do_not_wait() {
    let (_earlier, mut second) = forgotten_task().await;
    second.child("other", json!({ "order": 2 }), "none").await.pay_and_finish().await;
    let mut again = second.detach().await;
    assert!(again.spend("look", 0.0).await);
    again.finish().await;
}

#[tokio::test]
async fn the_second_task_pays_if_the_first_has_not() {
    let (earlier, mut second) = forgotten_task().await;
    let mut again = second.detach().await;
    again.assert_payment_waits().await;
    earlier.finish().await;
    again.recheck("pay").await;
    assert_eq!(again.task.pay("pay", 5).await["do"], "send");
}

#[tokio::test]
async fn the_second_task_takes_the_key_of_a_failed_call() {
    let (mut earlier, mut second) = forgotten_task().await;
    let mut again = second.detach().await;
    again.assert_retry_waits().await;
    let key = earlier.credit("credit", 5, timeout()).await;
    earlier.finish().await;
    again.recheck("again").await;
    assert_eq!(again.task.run("again", json!({})).await["effect"]["key"], key);
}

#[tokio::test]
async fn its_successor_and_its_child_task_wait_too() {
    let (mut earlier, mut second) = forgotten_task().await;
    let mut again = second.detach().await.continue_as_new(json!({})).await;
    again.start_task("payer", json!({}), "all", json!({}), json!({})).await;
    assert_eq!(again.recheck("payer").await, "cancelled_call");
    earlier.pay_and_finish().await;
    again.recheck("payer").await;
    Function::claim(&again.task).await.assert_payment_is_held(5).await;
}

#[tokio::test]
async fn a_third_task_waits_for_the_first_although_the_second_has_ended() {
    let (mut earlier, mut second) = forgotten_task().await;
    second.detach().await.finish().await;
    let mut third = second.interrupt(2).await.detach().await;
    third.assert_payment_waits().await;
    earlier.pay_and_finish().await;
    third.keep_payment().await;
}

#[tokio::test]
async fn the_replacement_of_the_second_task_waits_too() {
    let (mut earlier, mut second) = forgotten_task().await;
    second.mark("start").await;
    second.detach().await.finish().await;
    second.finish().await;
    let mut replacement = second.restart().await.detach().await;
    replacement.assert_payment_waits().await;
    earlier.pay_and_finish().await;
    replacement.keep_payment().await;
}

#[tokio::test]
async fn the_retry_of_a_failed_child_task_does_not_repeat_its_detached_payment() {
    let mut parent = Function::begin().await;
    let mut first = parent.agent("first").await;
    let mut earlier = first.detach().await;
    first.fail().await;
    let mut again = parent.agent("second").await.detach().await;
    again.assert_payment_waits().await;
    earlier.pay_and_finish().await;
    again.keep_payment().await;
}

#[tokio::test]
async fn a_direct_call_is_held_once_after_the_late_payment_of_a_forgotten_task() {
    for has_ended in [true, false] {
        let (mut earlier, mut second) = forgotten_task().await;
        let mut earlier = earlier.continue_as_new(json!({})).await;
        assert_eq!(earlier.pay("pay", 5).await["do"], "send");
        if has_ended {
            earlier.finish().await;
        }
        assert_eq!(second.pay("other", 6).await["do"], "send");
        second.repeat_and_keep_payment().await;
        second.finish().await;
        Function::turn(&second.task).await.pay_and_finish().await;
    }
}

#[tokio::test]
async fn a_forgotten_task_is_held_after_a_direct_call() {
    for is_in_child in [true, false] {
        let (mut earlier, mut second) = forgotten_task().await;
        if is_in_child {
            earlier = earlier.agent("payer").await;
        }
        second.agent("direct").await.pay_and_finish().await;
        assert_eq!(earlier.pay("other", 6).await["do"], "send");
        earlier.repeat_and_keep_payment().await;
        assert_eq!(earlier.pay("more", 5).await["do"], "send");
    }
}

#[tokio::test]
async fn idempotent_calls_are_held_in_both_directions() {
    for is_direct_first in [true, false] {
        let (mut first, mut second) = forgotten_task().await;
        if is_direct_first {
            std::mem::swap(&mut first, &mut second);
        }
        first.credit_succeeds("credit", 5).await;
        second.keep_credit().await;
    }
}

#[tokio::test]
async fn a_call_is_held_while_the_identical_one_is_still_running() {
    for is_direct_first in [true, false] {
        let (mut first, mut second) = forgotten_task().await;
        if is_direct_first {
            std::mem::swap(&mut first, &mut second);
        }
        first.call("credit", json!({ "usd": 5 }), idempotent(), json!({})).await;
        let claim = first.task.claim("credit").await;
        second.assert_credit_is_held("credit", json!({})).await;
        second.task.answer("own", "credit", "keep").await;
        assert_eq!(second.task.claim("credit").await["effect"]["key"], claim["effect"]["key"]);
    }
}

#[tokio::test]
async fn the_rerun_of_the_failed_first_task_does_not_repeat_the_payment_of_the_second() {
    for is_rewound in [true, false] {
        let (mut earlier, mut second) = forgotten_task().await;
        earlier.mark("start").await;
        earlier.fail().await;
        let mut again = second.detach().await;
        again.task.idle().await;
        again.start_task("payer", json!({}), "all", json!({}), json!({})).await;
        again.recheck("payer").await;
        Function::claim(&again.task).await.pay_and_finish().await;
        let mut rerun = if is_rewound { earlier.restart().await } else { earlier.retry().await };
        rerun.repeat_and_keep_payment().await;
    }
}

#[tokio::test]
async fn the_second_task_does_not_repeat_the_payment_of_the_retried_first() {
    let (earlier, mut second) = forgotten_task().await;
    earlier.fail().await;
    let mut again = second.detach().await;
    again.pay("other", 6).await;
    again.recheck("other").await;
    again.task.pay("other", 6).await;
    earlier.retry().await.pay_and_finish().await;
    again.assert_payment_is_held(5).await;
}

#[tokio::test]
async fn a_forgotten_task_that_starts_itself_again_does_not_wait_for_itself() {
    let mut parent = Function::begin().await;
    parent.credit_fails("credit", 1).await;
    let mut first = parent.agent("first").await;
    let mut earlier = first.detach().await;
    first.fail().await;
    assert_eq!(earlier.pay("pay", 5).await["do"], "send");
    assert_eq!(earlier.pay("more", 5).await["do"], "send");
    let mut again = earlier.detach().await;
    assert_eq!(again.pay("pay", 5).await["do"], "ended");
    again.recheck("pay").await;
    assert_eq!(again.task.pay("pay", 5).await["do"], "send");
}
