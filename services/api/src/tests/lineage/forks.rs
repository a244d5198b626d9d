//! A fork of a task that has run a step again knows the effects of both runs.

use serde_json::{Value, json};

use super::Function;

impl Function {
    /// Returns the request for a fork from the latest checkpoint.
    pub(super) async fn checkpoint(&self) -> Value {
        let listed = self.task.get("checkpoints").await;
        let all = listed["checkpoints"].as_array().unwrap().iter();
        json!({ "from": all.filter_map(|it| it["sequence"].as_u64()).max().unwrap().to_string() })
    }

    /// Runs a step whose payment the provider refuses.
    pub(super) async fn fail_payment(&self, id: &str, usd: u32) {
        let claim = self.task.claim(id).await;
        let intent = json!({ "class": "irreversible", "request": { "usd": usd } });
        assert_eq!(self.task.report(&claim, "effects/pay", intent).await["do"], "send");
        self.task.report(&claim, "effects/pay/not-landed", json!({ "how": "refused" })).await;
        self.task.complete(&claim, failure()).await;
    }
}

fn failure() -> Value {
    json!({ "status": "failed", "class": "permanent", "message": "refused" })
}

/// Pays 5, and is rewound to pay 6 from the same step. Returns the checkpoint between them too.
pub(super) async fn paying_again(is_refused: bool) -> (Function, Value) {
    let mut first = Function::begin().await;
    first.pay("pay", 5).await;
    let checkpoint = first.checkpoint().await;
    let mut again = first.restart().await;
    again.pay("pay", 6).await;
    again.task.answer("own", "pay", "send_also").await;
    match is_refused {
        true => again.fail_payment("pay", 6).await,
        false => assert_eq!(again.task.pay("pay", 6).await["do"], "send"),
    }
    (again, checkpoint)
}

#[tokio::test]
async fn a_rewound_fork_reuses_the_payment_behind_a_kept_result() {
    for (is_refused, id) in [(true, "pay"), (true, "moved"), (false, "pay"), (false, "moved")] {
        let (source, checkpoint) = paying_again(is_refused).await;
        let mut fork = Function::claim(&source.task.fork(checkpoint).await).await.restart().await;
        assert_eq!(fork.pay(id, 5).await["receipt"], 5, "{is_refused} {id}");
        assert_eq!(fork.pay("later", 6).await["do"], if is_refused { "send" } else { "kept" });
        fork.finish().await;
    }
}

#[tokio::test]
async fn a_kept_result_does_not_share_its_receipt_with_a_second_payment() {
    let (source, checkpoint) = paying_again(true).await;
    let mut fork = Function::claim(&source.task.fork(checkpoint).await).await;
    assert_eq!(fork.pay("twin", 5).await["do"], "send");
    fork.finish().await;
}

#[tokio::test]
async fn a_refused_payment_of_a_fork_does_not_clear_one_of_its_source() {
    let (source, _) = paying_again(true).await;
    let mut fork = Function::claim(&source.task.fork(json!({ "from": "0" })).await).await;
    // The source has decided about its payment of 5, so this one is not held.
    fork.call("pay", json!({ "usd": 7 }), json!({}), json!({})).await;
    fork.fail_payment("pay", 7).await;
    assert_eq!(fork.pay("moved", 5).await["receipt"], 5);
    fork.finish().await;
}

#[tokio::test]
async fn a_refused_payment_does_not_clear_one_that_another_handler_made_under_its_id() {
    let mut source = Function::begin().await;
    source.pay("pay", 5).await;
    let mut fork = Function::claim(&source.task.fork(json!({ "from": "0" })).await).await;
    fork.call("pay", json!({}), json!({ "uses": "other" }), json!({})).await;
    fork.fail_payment("pay", 7).await;
    assert_eq!(fork.pay("moved", 5).await["receipt"], 5);
    fork.finish().await;
}

#[tokio::test]
async fn the_retry_of_a_kept_failure_is_held_by_a_later_uncertain_payment() {
    let mut source = Function::begin().await;
    source.call("pay", json!({ "usd": 5 }), json!({}), json!({})).await;
    source.task.run("pay", failure()).await;
    let checkpoint = source.checkpoint().await;
    let mut source = source.fail_and_retry().await;
    source.call("pay", json!({ "usd": 5 }), json!({}), json!({})).await;
    let claim = source.task.claim("pay").await;
    let intent = json!({ "class": "irreversible", "request": { "usd": 5 } });
    source.task.report(&claim, "effects/pay", intent).await;
    source.task.complete(&claim, failure()).await;

    let fork = Function::claim(&source.task.fork(checkpoint).await).await;
    let mut fork = fork.fail_and_retry().await;
    assert_eq!(fork.pay("pay", 5).await["do"], "ended");
    let message = fork.task.get("steps/pay").await["hold"]["message"].to_string();
    assert!(message.contains("may have sent"), "{message}");
}

#[tokio::test]
async fn the_forks_of_a_later_generation_cannot_be_forked_with_a_new_plan() {
    let mut first = Function::begin().await;
    first.pay("pay", 5).await;
    let second = first.continue_as_new(json!({})).await;
    second.finish().await;
    let fork = second.task.fork(json!({})).await;
    let steps = json!([{ "id": "main", "uses": "other", "function": true }]);
    let request = json!({ "from": "0", "plan": { "kind": "test", "steps": steps } });
    assert_eq!(first.task.send("own", "DELETE", "", Value::Null).await.status, 200);
    for task in [fork.fork(json!({})).await, fork] {
        let refusal = task.send("own", "POST", "forks", request.clone()).await.json();
        assert!(refusal["detail"].to_string().contains("earlier generations"), "{refusal}");
    }
}

#[tokio::test]
async fn the_undo_preview_of_a_fork_says_that_only_the_payments_of_its_source_remain() {
    for sender in ["fork", "child", "successor"] {
        let mut source = Function::begin().await;
        let checkpoint = source.checkpoint().await;
        source.pay_refundable("old", 5).await;
        let mut fork = Function::claim(&source.task.fork(checkpoint).await).await;
        fork.pay_refundable("copy", 5).await;
        if sender == "fork" {
            fork.pay_refundable("pay", 6).await;
        } else {
            let mut payer = match sender {
                "child" => fork.child("order", json!({}), "all").await,
                _ => fork.continue_as_new(json!({})).await,
            };
            payer.pay_refundable("pay", 6).await;
            payer.finish().await;
        }
        let mut fork = fork.restart().await;
        assert_eq!(fork.pay("moved", 6).await["do"], "kept", "{sender}");
        let plan = fork.task.get("stop-plan?mode=undo").await;
        let steps = |fate: &str| {
            let items = plan["items"].as_array().unwrap().iter().filter(|it| it["fate"] == fate);
            Vec::from_iter(items.filter_map(|it| it["step"].as_str()?.rsplit('/').next()))
        };
        assert_eq!([steps("stays"), steps("undone")], [["copy"], ["pay"]], "{sender}: {plan}");
    }
}
