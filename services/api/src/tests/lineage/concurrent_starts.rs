//! An abandoned detached task and later code start the same request at once, or in two processes.
//! The commit that stores a claim or an intent also enters it in the ledger, so the first one wins.

use std::sync::Arc;

use serde_json::{Value, json};
use standfast_domain::ids::{Principal, StepId, WorkerId};
use standfast_domain::plan::EffectClass;
use standfast_domain::rules::ClaimStep;
use standfast_domain::rules::{Command, Intent, TimerKind};
use standfast_domain::state::record::{ClaimRequestId, Key};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Span;
use standfast_engine::dispatch::claims::{CLAIM_DURATION, StepClaimRequest};

use super::failed_calls::idempotent;
use super::repeated_starts::abandoned_task;
use super::turns::timeout;
use super::{Function, with};

impl Function {
    /// Calls `credit` without starting it, and returns a request to claim it.
    async fn queue_credit(&mut self) -> StepClaimRequest {
        self.call("credit", json!({ "usd": 5 }), idempotent(), json!({})).await;
        self.claim_request("credit")
    }

    fn claim_request(&self, step: &str) -> StepClaimRequest {
        StepClaimRequest {
            task: self.task.id(),
            step: StepId::new(step).unwrap(),
            attempt: None,
            worker: WorkerId::new("w").unwrap(),
            principal: Principal::new("user:worker").unwrap(),
            length: CLAIM_DURATION,
            handlers: None,
            request: None,
        }
    }

    /// Commits a command of the worker, as if its request had then stalled.
    async fn commit_only(&self, command: Command) {
        let (engine, worker) = (self.task.world.api.engine(), Principal::new("user:worker"));
        let done = engine.execute(&self.task.id(), command, worker.unwrap(), Vec::new()).await;
        assert!(done.unwrap().changed);
    }

    async fn commit_claim(&self, claim: &StepClaimRequest) {
        let StepClaimRequest { step, attempt, worker, length, handlers, request, .. } =
            claim.clone();
        let claim =
            ClaimStep { attempt, handlers, request, ..ClaimStep::new(step, worker, length) };
        self.commit_only(Command::ClaimStep(claim)).await;
    }

    async fn commit_intent(&self, claim: &Value, class: EffectClass, window: Span) {
        let intent = Box::new(Intent {
            name: "pay".to_owned(),
            class,
            request: None,
            request_sha256: String::new(),
            window,
            request_timeout: window,
            target: None,
            says: None,
        });
        self.commit_only(Command::RecordIntent { at: attempt(claim), intent }).await;
    }

    /// Calls `again`, which may be retried.
    async fn call_again(&mut self, step: Value) {
        self.call("again", json!({ "usd": 5 }), with(step, json!({ "retry": 3 })), json!({})).await;
    }

    /// Ends the first attempt of `again` without an outcome, and skips the backoff.
    async fn lose_attempt(&self) {
        let claim = json!({ "task": self.task.id(), "step": "again", "attempt": 1, "epoch": 1 });
        self.task.complete(&claim, timeout()).await;
        self.end_wait("retrying", TimerKind::Retry).await;
    }

    /// Makes an idempotent call whose first claim is stored, but never reaches its worker.
    async fn stall_claim(&mut self) {
        self.call_again(idempotent()).await;
        self.commit_claim(&self.claim_request("again")).await;
    }

    async fn assert_credit_waits(&mut self) {
        self.queue_credit().await;
        assert!(self.task.claims_nothing().await);
        assert_eq!(self.task.status("credit").await, "cancelled_call");
    }
}

fn attempt(claim: &Value) -> Attempt {
    let number = |field: &str| u32::try_from(claim[field].as_u64().unwrap()).unwrap();
    Attempt {
        step: StepId::new(claim["step"].as_str().unwrap()).unwrap(),
        attempt: number("attempt"),
        epoch: number("epoch"),
        worker: WorkerId::new("w").unwrap(),
    }
}

#[tokio::test]
async fn a_process_with_a_cached_view_sees_the_claim_of_another() {
    let (mut earlier, mut second) = abandoned_task().await;
    let outdated = StepClaimRequest { attempt: Some(9), ..earlier.queue_credit().await };
    let request = second.queue_credit().await;
    // The rejection leaves all the records that a claim reads in the cache.
    earlier.task.world.api.claims().claim(&outdated).await.unwrap_err();
    let other = second.task.world.second_api().await;
    other.api.claims().claim(&request).await.unwrap();
    assert!(earlier.task.claims_nothing().await);
    assert_eq!(earlier.task.status("credit").await, "cancelled_call");
}

#[tokio::test]
async fn a_stored_intent_wins_although_its_response_has_stalled() {
    let (mut earlier, mut second) = abandoned_task().await;
    second.call("pay", json!({ "usd": 5 }), json!({}), json!({})).await;
    let claim = second.task.claim("pay").await;
    second.commit_intent(&claim, EffectClass::Irreversible, Span::from_secs(60)).await;
    assert_eq!(earlier.pay("pay", 5).await["do"], "ended");
    let intent = json!({ "class": "irreversible", "request": { "usd": 5 } });
    assert_eq!(second.task.report(&claim, "effects/pay", intent).await["do"], "send");
    second.finish_payment(&claim).await;
    earlier.recheck("pay").await;
    assert_eq!(earlier.task.pay("pay", 5).await["receipt"], 5);
    assert_eq!(earlier.pay("more", 5).await["do"], "send");
}

#[tokio::test]
async fn a_stored_claim_wins_although_its_response_has_stalled() {
    let (mut earlier, mut second) = abandoned_task().await;
    let id = ClaimRequestId { id: "first".to_owned(), indexed: false };
    let request = StepClaimRequest { request: Some(id), ..second.queue_credit().await };
    second.commit_claim(&request).await;
    earlier.assert_credit_waits().await;
    second.task.world.api.claims().claim(&request).await.unwrap();
}

#[tokio::test]
async fn a_function_continues_after_a_call_that_it_starts_has_taken_a_receipt() {
    let (mut earlier, mut second) = abandoned_task().await;
    let request = earlier.queue_credit().await;
    second.queue_credit().await;
    earlier.commit_claim(&request).await;
    let claim = json!({ "task": earlier.task.id(), "step": "credit", "attempt": 1, "epoch": 1 });
    earlier.task.complete(&claim, json!({ "output": "credited" })).await;
    let synced = second.task.report(&second.claim, "sync", json!({ "start": ["credit"] })).await;
    assert_eq!(synced["status"], "running");
    assert!(synced["claims"].as_array().is_none_or(Vec::is_empty), "{synced}");
    assert_eq!(second.task.get("steps/credit").await["output"], "credited");
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_one_of_two_simultaneous_claims_runs() {
    for _ in 0..10 {
        let (mut earlier, mut second) = abandoned_task().await;
        let (one, two) = (earlier.queue_credit().await, second.queue_credit().await);
        let (api, other) = (&earlier.task.world.api, second.task.world.second_api().await);
        let (one, two) = tokio::join!(api.claims().claim(&one), other.api.claims().claim(&two));
        assert_ne!(one.is_ok(), two.is_ok());
        let held = if one.is_ok() { second } else { earlier };
        assert_eq!(held.task.status("credit").await, "cancelled_call");
    }
}

#[tokio::test]
async fn a_child_task_or_successor_that_is_being_created_sees_the_claim() {
    for is_child in [true, false] {
        let (mut earlier, mut second) = abandoned_task().await;
        let request = second.queue_credit().await;
        let other = second.task.world.second_api().await;
        let id = ClaimRequestId { id: "first".to_owned(), indexed: false };
        let request = StepClaimRequest { request: Some(id), ..request };
        second.commit_claim(&request).await;
        let creation = other.store.pause_before(Key::Meta.field());
        let start = async {
            match is_child {
                true => earlier.agent("payer").await,
                false => earlier.continue_as_new(json!({})).await,
            }
        };
        let claim = async {
            creation.wait().await;
            other.api.claims().claim(&request).await.unwrap();
            creation.wait().await;
        };
        tokio::join!(start, claim).0.assert_credit_waits().await;
    }
}

#[tokio::test]
async fn a_call_keeps_its_key_through_lost_attempts_while_the_other_waits() {
    let (mut earlier, mut second) = abandoned_task().await;
    second.stall_claim().await;
    earlier.assert_credit_waits().await;
    second.lose_attempt().await;
    earlier.recheck("credit").await;
    assert_eq!(earlier.task.status("credit").await, "cancelled_call");
    let claim = second.task.run("again", json!({ "output": "credited" })).await;
    assert_eq!(claim["effect"]["key"], format!("{}/again/main/1", second.task.task));
    earlier.recheck("credit").await;
    assert!(earlier.task.claims_nothing().await);
    assert_eq!(earlier.task.get("steps/credit").await["output"], "credited");
    assert_ne!(second.credit_succeeds("more", 5).await, claim["effect"]["key"]);
    second.finish().await;
}

#[tokio::test]
async fn a_call_between_two_attempts_delays_the_other() {
    let (mut earlier, mut second) = abandoned_task().await;
    second.stall_claim().await;
    second.lose_attempt().await;
    let id = ClaimRequestId { id: "second".to_owned(), indexed: false };
    let request = StepClaimRequest { request: Some(id), ..second.claim_request("again") };
    let other = earlier.queue_credit().await;
    earlier.task.world.api.claims().claim(&other).await.unwrap_err();
    assert_eq!(earlier.task.status("credit").await, "cancelled_call");
    second.task.world.api.claims().claim(&request).await.unwrap();
}

#[tokio::test]
async fn an_intent_whose_attempt_was_lost_is_resent_while_the_other_waits() {
    for class in [EffectClass::Idempotent, EffectClass::Checkable] {
        let (mut earlier, mut second) = abandoned_task().await;
        let intent = json!({ "class": class, "request": { "usd": 5 } });
        second.call_again(json!({})).await;
        let claim = second.task.claim("again").await;
        second.commit_intent(&claim, class, Span::from_millis(1)).await;
        let store = second.task.world.api.engine().store();
        let settled = store.now().await.unwrap().after(Span::from_millis(3));
        while store.now().await.unwrap() < settled {} // a check must wait for the request to end
        assert_eq!(earlier.pay("pay", 5).await["do"], "ended");
        second.lose_attempt().await;
        let claim = second.task.claim("again").await;
        if class == EffectClass::Checkable {
            let task = &second.task;
            assert_eq!(task.report(&claim, "effects/pay", intent.clone()).await["do"], "check");
            task.report(&claim, "effects/pay/not-landed", json!({ "how": "checked" })).await;
        }
        assert_eq!(second.task.report(&claim, "effects/pay", intent).await["do"], "send");
        assert_eq!(earlier.task.status("pay").await, "cancelled_call");
    }
}

#[tokio::test]
async fn a_retry_that_is_storing_its_intent_delays_the_other() {
    let (mut earlier, mut second) = abandoned_task().await;
    second.call_again(json!({})).await;
    let claim = second.task.claim("again").await;
    second.commit_intent(&claim, EffectClass::Idempotent, Span::from_millis(1)).await;
    second.lose_attempt().await;
    let claim = second.task.claim("again").await;
    second.task.world = Arc::new(second.task.world.second_api().await);
    let effects = Key::Effects(StepId::new("again").unwrap());
    let commit = second.task.world.store.pause_before(effects.field());
    let intent = json!({ "class": "idempotent", "request": { "usd": 5 } });
    let pay = async {
        commit.wait().await;
        let instruction = earlier.pay("pay", 5).await;
        commit.wait().await;
        instruction
    };
    let (retry, abandoned) = tokio::join!(second.task.report(&claim, "effects/pay", intent), pay);
    assert_eq!([&retry["do"], &abandoned["do"]], ["send", "ended"]);
}
