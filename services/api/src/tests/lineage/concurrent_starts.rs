//! A forgotten detached task and later code start the same request at once, or in two processes.

use serde_json::{Value, json};
use standfast_domain::ids::{Principal, StepId, WorkerId};
use standfast_domain::plan::EffectClass;
use standfast_domain::rules::{Command, Intent};
use standfast_domain::state::record::{ClaimRequestId, Key};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Span;
use standfast_engine::dispatch::claims::{CLAIM_DURATION, StepClaimRequest};

use super::Function;
use super::failed_calls::idempotent;
use super::repeated_starts::forgotten_task;

impl Function {
    /// Calls `credit` without starting it, and returns a request to claim it.
    async fn queue_credit(&mut self) -> StepClaimRequest {
        self.call("credit", json!({ "usd": 5 }), idempotent(), json!({})).await;
        StepClaimRequest {
            task: self.task.id(),
            step: StepId::new("credit").unwrap(),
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
    let intent = Box::new(Intent {
        name: "pay".to_owned(),
        class: EffectClass::Irreversible,
        request: None,
        request_sha256: String::new(),
        window: Span::from_secs(60),
        request_timeout: Span::from_secs(60),
        target: None,
        says: None,
    });
    second.commit_only(Command::RecordIntent { at: attempt(&claim), intent }).await;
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
