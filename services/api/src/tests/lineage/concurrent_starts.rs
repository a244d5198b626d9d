//! A forgotten detached task and later code start the same request at once, or in two processes.

use std::sync::Arc;

use serde_json::{Value, json};
use standfast_domain::ids::{Principal, StepId, WorkerId};
use standfast_domain::plan::EffectClass;
use standfast_domain::rules::{Command, Intent, TimerKind};
use standfast_domain::state::record::{ClaimRequestId, Key};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Span;
use standfast_engine::dispatch::claims::{CLAIM_DURATION, StepClaimRequest};

use super::failed_calls::idempotent;
use super::repeated_starts::forgotten_task;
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
        let (permit, connected) = (None, None);
        self.commit_only(Command::ClaimStep {
            step,
            attempt,
            worker,
            length,
            handlers,
            request,
            permit,
            connected,
        })
        .await;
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

    /// Makes an idempotent call whose first claim is stored, but whose key is not listed.
    async fn claim_unlisted(&mut self) {
        self.call_again(idempotent()).await;
        self.commit_claim(&self.claim_request("again")).await;
    }

    async fn assert_keep_returns_the_credit(&self) {
        assert_eq!(self.task.status("credit").await, "effect_changed");
        self.task.answer("own", "credit", "keep").await;
        assert_eq!(self.task.get("steps/credit").await["output"], "credited");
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
async fn a_process_with_a_cached_view_sees_the_key_that_another_has_listed() {
    let (mut earlier, mut second) = forgotten_task().await;
    let outdated = StepClaimRequest { attempt: Some(9), ..earlier.queue_credit().await };
    let request = second.queue_credit().await;
    // The rejection leaves all the records that a claim reads in the cache.
    earlier.task.world.api.claims().claim(&outdated).await.unwrap_err();
    let other = second.task.world.second_api().await;
    other.api.claims().claim(&request).await.unwrap();
    assert!(earlier.task.claims_nothing().await);
    assert_eq!(earlier.task.status("credit").await, "effect_changed");
}

#[tokio::test]
async fn an_intent_gives_way_to_one_that_was_stored_before_its_key_was_listed() {
    let (mut earlier, mut second) = forgotten_task().await;
    second.call("pay", json!({ "usd": 5 }), json!({}), json!({})).await;
    let claim = second.task.claim("pay").await;
    second.commit_intent(&claim, EffectClass::Irreversible, Span::from_secs(60)).await;
    assert_eq!(earlier.pay("pay", 5).await["do"], "send");
    let intent = json!({ "class": "irreversible", "request": { "usd": 5 } });
    assert_eq!(second.task.report(&claim, "effects/pay", intent).await["do"], "ended");
    assert_eq!(second.task.status("pay").await, "effect_changed");
    second.keep_receipt().await;
    assert_eq!(earlier.pay("more", 5).await["do"], "send");
}

#[tokio::test]
async fn a_claim_gives_way_to_one_that_was_stored_before_its_key_was_listed() {
    let (mut earlier, mut second) = forgotten_task().await;
    let id = ClaimRequestId { id: "first".to_owned(), indexed: false };
    let request = StepClaimRequest { request: Some(id), ..second.queue_credit().await };
    second.commit_claim(&request).await;
    earlier.credit_succeeds("credit", 5).await;
    second.task.world.api.claims().claim(&request).await.unwrap_err();
    second.assert_keep_returns_the_credit().await;
}

#[tokio::test]
async fn a_function_continues_after_a_call_that_it_starts_has_given_way() {
    let (mut earlier, mut second) = forgotten_task().await;
    let id = ClaimRequestId { id: format!("main/{}", second.claim["attempt"]), indexed: false };
    let request = StepClaimRequest { request: Some(id), ..second.queue_credit().await };
    second.commit_claim(&request).await;
    earlier.credit_succeeds("credit", 5).await;
    let synced = second.task.report(&second.claim, "sync", json!({ "start": ["credit"] })).await;
    assert_eq!(synced["status"], "running");
    assert!(synced["claims"].as_array().is_none_or(Vec::is_empty), "{synced}");
    second.assert_keep_returns_the_credit().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_one_of_two_simultaneous_claims_runs() {
    for _ in 0..10 {
        let (mut earlier, mut second) = forgotten_task().await;
        let (one, two) = (earlier.queue_credit().await, second.queue_credit().await);
        let (api, other) = (&earlier.task.world.api, second.task.world.second_api().await);
        let (one, two) = tokio::join!(api.claims().claim(&one), other.api.claims().claim(&two));
        assert_ne!(one.is_ok(), two.is_ok());
        let held = if one.is_ok() { second } else { earlier };
        assert_eq!(held.task.status("credit").await, "effect_changed");
    }
}

#[tokio::test]
async fn a_child_task_or_successor_that_is_being_created_gets_the_key() {
    for is_child in [true, false] {
        let (mut earlier, mut second) = forgotten_task().await;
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
        tokio::join!(start, claim).0.assert_credit_is_held("credit", json!({})).await;
    }
}

#[tokio::test]
async fn a_retry_is_held_if_the_first_attempt_was_lost_before_its_key_was_listed() {
    let (mut earlier, mut second) = forgotten_task().await;
    second.claim_unlisted().await;
    earlier.credit_succeeds("credit", 5).await;
    second.lose_attempt().await;
    assert!(second.task.claims_nothing().await);
    assert_eq!(second.task.status("again").await, "effect_changed");
    second.task.answer("own", "again", "keep").await;
    assert_eq!(second.task.get("steps/again").await["output"], "credited");
    second.credit_succeeds("more", 5).await;
    second.finish().await;
}

#[tokio::test]
async fn a_held_retry_sends_under_the_key_that_the_operator_chooses() {
    for answer in ["keep", "send_also"] {
        let (mut earlier, mut second) = forgotten_task().await;
        second.claim_unlisted().await;
        let key = earlier.credit_fails("credit", 5).await;
        second.lose_attempt().await;
        assert!(second.task.claims_nothing().await);
        second.task.answer("own", "again", answer).await;
        let claim = second.task.run("again", json!({ "output": "credited" })).await;
        assert_eq!(claim["effect"]["key"] == key, answer == "keep");
        second.finish().await;
    }
}

#[tokio::test]
async fn a_retry_gives_way_if_it_is_also_overtaken_before_its_key_is_listed() {
    let (mut earlier, mut second) = forgotten_task().await;
    second.claim_unlisted().await;
    second.lose_attempt().await;
    let id = ClaimRequestId { id: "second".to_owned(), indexed: false };
    let request = StepClaimRequest { request: Some(id), ..second.claim_request("again") };
    second.commit_claim(&request).await;
    earlier.credit_succeeds("credit", 5).await;
    second.task.world.api.claims().claim(&request).await.unwrap_err();
    assert_eq!(second.task.status("again").await, "effect_changed");
}

#[tokio::test]
async fn a_retry_runs_if_its_key_has_held_the_forgotten_task() {
    for answer in ["keep", "send_also"] {
        let (mut earlier, mut second) = forgotten_task().await;
        second.call_again(idempotent()).await;
        let key = second.task.claim("again").await["effect"]["key"].clone();
        earlier.assert_credit_is_held("credit", json!({})).await;
        earlier.task.answer("own", "credit", answer).await;
        earlier.task.run("credit", json!({ "output": "credited" })).await;
        earlier.credit_succeeds("more", 5).await;
        second.lose_attempt().await;
        assert_eq!(second.task.claim("again").await["effect"]["key"], key);
    }
}

#[tokio::test]
async fn an_intent_is_held_if_the_first_one_was_lost_before_its_key_was_listed() {
    for class in [EffectClass::Idempotent, EffectClass::Checkable] {
        let (mut earlier, mut second) = forgotten_task().await;
        let intent = json!({ "class": class, "request": { "usd": 5 } });
        second.call_again(json!({})).await;
        let claim = second.task.claim("again").await;
        second.commit_intent(&claim, class, Span::from_millis(1)).await;
        let store = second.task.world.api.engine().store();
        let settled = store.now().await.unwrap().after(Span::from_millis(3));
        while store.now().await.unwrap() < settled {} // a check must wait for the request to end
        assert_eq!(earlier.pay("pay", 5).await["do"], "send");
        second.lose_attempt().await;
        let claim = second.task.claim("again").await;
        if class == EffectClass::Checkable {
            let task = &second.task;
            assert_eq!(task.report(&claim, "effects/pay", intent.clone()).await["do"], "check");
            task.report(&claim, "effects/pay/not-landed", json!({ "how": "checked" })).await;
        }
        assert_eq!(second.task.report(&claim, "effects/pay", intent).await["do"], "ended");
        assert_eq!(second.task.status("again").await, "effect_changed");
    }
}

#[tokio::test]
async fn a_retry_lists_its_key_before_it_stores_its_intent() {
    let (mut earlier, mut second) = forgotten_task().await;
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
    let (retry, forgotten) = tokio::join!(second.task.report(&claim, "effects/pay", intent), pay);
    assert_eq!([&retry["do"], &forgotten["do"]], ["send", "ended"]);
}
